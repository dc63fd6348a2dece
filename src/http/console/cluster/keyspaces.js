// The keyspaces of etcd's API, with their sizes, revisions and load.

import { h } from "../base/dom.js";
import { count, number, size } from "../base/format.js";
import { badge, card, empty, input, table } from "../base/parts.js";
import { href } from "../base/route.js";
import { live, poll, workerName } from "./live.js";

const MAX_SHOWN_KEYSPACES = 200;
/** A list asks every shard, so a large cluster is asked less often. */
const PAUSE_MS_PER_SHARD = 10;
/** An older list gives no present rate. */
const MAX_RATE_MS = 60_000;
/** The shares of a quota at which the findings begin. */
const [NEARLY_FULL, FULL] = [0.8, 0.95];

let listing = { note: "Loading…", at: -Infinity };

export async function refreshKeyspaces() {
  const at = performance.now();
  const elapsedMs = at - listing.at;
  if (elapsedMs < PAUSE_MS_PER_SHARD * live.cluster.shards.length) return;
  const earlier = new Map(listing.keyspaces?.map(({ name, writes }) => [name, writes]));
  listing = { at, ...await poll("/cluster/keyspaces").catch((problem) => ({ note: problem.message })) };
  for (const keyspace of listing.keyspaces ?? []) {
    const writes = keyspace.writes - earlier.get(keyspace.name);
    if (writes >= 0 && elapsedMs < MAX_RATE_MS) keyspace.rate = (1000 * writes) / elapsedMs;
  }
}

function state({ state, size_bytes: used, quota_bytes: quota }) {
  if (state !== "open") return badge("busy", state);
  if (used > FULL * quota) return badge("bad", "full");
  return used > NEARLY_FULL * quota ? badge("warn", "nearly full") : badge("good", state);
}

const COLUMNS = {
  Keyspace: ["wide wraps", ({ name }) => h("strong", name)],
  State: ["l", state],
  Size: ["xl", ({ size_bytes: value, quota_bytes: max }) =>
    h("label", h("progress", { max, value }), h("small", `${size(value)} of ${size(max)}`))],
  Keys: ["number s", ({ keys }) => number(keys)],
  Revision: ["number xl", (it) => h("span", { title: `compacted to ${it.compacted_revision}` }, it.revision)],
  "Writes/s": ["number s", ({ rate }) => number(rate)],
  Shard: ["number s", ({ shard }) => h("a", { href: href("shards", { find: shard }) }, shard)],
  Leader: ["xl", ({ leader }) => leader && workerName(leader)],
};

export function keyspacesView(_cluster, { find = "" }) {
  const { keyspaces = [], unavailable_shards: silent = [], note } = listing;
  const found = keyspaces.filter(({ name }) => name.includes(find));
  const shown = found.slice(0, MAX_SHOWN_KEYSPACES);
  const search = input({
    type: "search", value: find, placeholder: "Name", "aria-label": "Find keyspaces",
    oninput: ({ target }) => location.replace(href("keyspaces", { find: target.value })),
  });
  const gap = `${count(silent.length, "shard")} did not answer, so keyspaces may be missing.`;
  const none = find ? "No keyspace matches." : "To create a keyspace, run quoring keyspace create";
  return card("Keyspaces", search,
    silent.length > 0 && h("p.summary", badge("warn", gap)),
    shown.length ? table(COLUMNS, shown, ({ name }) => name) : empty(note ?? none),
    found.length > shown.length && h("footer", h("span.muted", `The first ${shown.length} of ${found.length}`)));
}
