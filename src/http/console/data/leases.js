// The locks that are held, and the leases that the caller may use.

import { h } from "../base/dom.js";
import { duration, visibleName, visibleText } from "../base/format.js";
import { badge, card, empty, input, pager, submitting, table } from "../base/parts.js";
import { href } from "../base/route.js";
import { reading } from "./reads.js";
import { listLeases, listLocks } from "./store.js";

const LOCKS = {
  Name: ["wide wraps", ({ name }) => h("strong", visibleName(name))],
  "Holder's text": ["wide wraps", ({ value }) => visibleText(value)],
  "Fencing token": ["number xl wide", ({ token }) => token],
  Waiting: ["number m", ({ waiting }) => waiting],
};

const LEASES = {
  Id: ["wide wraps", ({ id, token }) => [h("code", id), token && ` of ${visibleName(token)}`]],
  "Ends unless renewed": ["number xl wide", (lease) => `in ${duration(lease.expires_in_ms / 1000)}`],
};

function records({ result, note, failure, cursor, load }, columns, keyOf) {
  const { items = [], next } = result ?? {};
  return [
    items.length ? table(columns, items, keyOf) : empty(note ?? (next ? "None so far." : "None.")),
    (cursor || next || failure) &&
      h("footer", failure && badge("warn", `Not updated. ${failure}`), pager(cursor, next, load)),
  ];
}

export function leasesView({ prefix = "" }) {
  const onsubmit = submitting((fields) => location.assign(href("leases", fields)));
  const search = h("form", { role: "search", onsubmit },
    input({ type: "search", name: "prefix", value: prefix, placeholder: "Prefix, Enter", "aria-label": "Prefix" }));
  return [
    card("Locks", search, records(reading(listLocks, prefix), LOCKS, (lock) => lock.name)),
    card("Leases", null, records(reading(listLeases), LEASES)),
  ];
}
