// The keys and the sessions of a Consul datacenter. This view changes nothing.

import { requestConsul } from "../base/api.js";
import { h } from "../base/dom.js";
import { duration, size, visibleName, visibleText } from "../base/format.js";
import { badge, card, empty, facts, input, pager, submitting, table } from "../base/parts.js";
import { href, query } from "../base/route.js";
import { fromBase64, toText } from "./bytes.js";
import { folderOf, foldersTo } from "./folders.js";
import { reading } from "./reads.js";
import { viewer } from "./value.js";

/** Consul's API has no pages, so the view makes its own. */
const PAGE_ITEMS = 200;
/** A value up to this size is simply read again. */
const RELOADED_BYTES = 16 << 10;
const MAX_LOCK_DELAY_SECONDS = 60;

function page(items, from = 0) {
  const end = from + PAGE_ITEMS;
  return { items: items.slice(from, end), next: end < items.length ? end : undefined };
}

/** A browser would take a key such as `..` for a step in the path, so a key goes into the body. */
const operate = (dc, KV) => requestConsul("PUT", `/v1/txn?${query({ dc })}`, [{ KV }]);

/** The entry that was read last. Its value is fetched again only after a change. */
let last = null;

async function readEntry(dc, key) {
  const check = { Verb: "check-index", Key: key, Index: last?.ModifyIndex };
  if (last?.dc === dc && last.Key === key && last.bytes.length > RELOADED_BYTES) {
    if (await operate(dc, check).catch(() => null)) return last;
  }
  const entry = (await operate(dc, { Verb: "get-or-empty", Key: key })).Results[0].KV;
  const bytes = fromBase64(entry.Value ?? "");
  const value = toText(bytes);
  last = { ...entry, dc, bytes, value: value.includes("\uFFFD") ? undefined : value, version: entry.ModifyIndex };
  return last;
}

async function listNames(dc, prefix, from) {
  const asked = /^\.\.?$/.test(prefix) ? "" : encodeURIComponent(prefix);
  const names = (await requestConsul("GET", `/v1/kv/${asked}?${query({ dc, keys: "1", separator: "/" })}`)) ?? [];
  return page(names.filter((name) => name.startsWith(prefix)), from);
}

const listSessions = async (dc, from) => page(await requestConsul("GET", `/v1/session/list?${query({ dc })}`), from);
const listDatacenters = () => requestConsul("GET", "/v1/catalog/datacenters");

const SESSIONS = {
  Id: ["wide wraps", ({ ID }) => h("code", ID)],
  Name: ["wide wraps", ({ Name }) => visibleText(Name)],
  TTL: ["number m wraps", ({ TTL }) => TTL || "none"],
  "Lock delay": ["number m", ({ LockDelay }) => duration(Math.min(LockDelay / 1e9, MAX_LOCK_DELAY_SECONDS))],
  "At its end": ["m", ({ Behavior }) => Behavior],
};

function paged({ result, note, failure, cursor, load }, draw) {
  const { items = [], next } = result ?? {};
  return [
    items.length ? draw(items) : empty(note ?? "None."),
    (cursor || next || failure) &&
      h("footer", failure && badge("warn", `Not updated. ${failure}`), pager(cursor, next, load)),
  ];
}

function names(dc, prefix, chosen) {
  function link(name) {
    const isFolder = name.includes("/", prefix.length);
    const params = isFolder ? { dc, prefix: name } : { dc, prefix, key: name };
    const props = { key: name, class: isFolder && "folder", "aria-current": name === chosen && "true" };
    const label = name.slice(folderOf(prefix).length);
    const text = label ? visibleName(label) : "(the folder's own key)";
    return h("a.name", { ...props, href: href("consul", params) }, text);
  }
  const state = reading(listNames, dc, prefix);
  return paged(state, (items) => h("div.names", { key: state.key + state.cursor }, items.map(link)));
}

function entry(dc, key) {
  if (!key) return empty("Choose a key.");
  const state = reading(readEntry, dc, key);
  const { result, note, failure } = state;
  if (note || !result.ModifyIndex) return empty(note ?? "This key does not exist.");
  const { Flags, CreateIndex, ModifyIndex, LockIndex, Session, bytes } = result;
  const [Key, Size, holder] = [visibleName(key), size(bytes.length), Session ? h("code", Session) : "none"];
  return [
    facts({ Key, Size, Flags, CreateIndex, ModifyIndex, LockIndex, Session: holder }),
    viewer(result, key, state),
    failure && h("footer", badge("warn", `Not updated. ${failure}`)),
  ];
}

export function consulView({ dc: named, prefix = "", key }) {
  const { result: datacenters, note } = reading(listDatacenters);
  if (!datacenters) return card("Consul", null, empty(note));
  const dc = named ?? datacenters[0];
  const choose = ({ target }) => location.assign(href("consul", { dc: target.value }));
  const option = (name) => h("option", { key: name, selected: name === dc }, name);
  const options = [...new Set([...datacenters, dc])].map(option);
  const crumb = ({ label, prefix }) => h("a.name", { href: href("consul", { dc, prefix }) }, visibleName(label));
  const onsubmit = submitting((fields) => location.assign(href("consul", { dc, ...fields })));
  const search = h("form", { key: JSON.stringify([dc, prefix]), role: "search", onsubmit },
    input({ type: "search", name: "prefix", value: prefix, placeholder: "Find by prefix", "aria-label": "Prefix" }));
  return [
    h("div.path",
      h("nav", { "aria-label": "Path" }, [{ label: dc }, ...foldersTo(prefix)].map(crumb)),
      h("div.tools", h("select", { key: dc, "aria-label": "Datacenter", onchange: choose }, options))),
    h("div.pair.datacenter", card("Keys", search, names(dc, prefix, key)), card("Entry", null, entry(dc, key))),
    card("Sessions", null, paged(reading(listSessions, dc), (items) => table(SESSIONS, items, ({ ID }) => ID))),
  ];
}
