// The shards, hottest first, with their load and lag.

import { h } from "../base/dom.js";
import { number, size } from "../base/format.js";
import { badge, button, card, empty, input, table } from "../base/parts.js";
import { href } from "../base/route.js";
import { isWorkerDown, live, refreshHistory, workerName } from "./live.js";
import { order } from "./plan.js";
import { copies, heat, shardState } from "./reading.js";
import { sparkline } from "./sparkline.js";

const PAGE_SHARDS = 50;
/** The least tops of the sparklines: requests a second, and log entries. */
const [LOAD_FLOOR, LAG_FLOOR] = [10, 100];
const SORTS = {
  Hottest: heat,
  "Most lag": (shard) => shard.lag ?? 0,
  Largest: (shard) => shard.bytes ?? 0,
  "Ring order": () => 0,
};

/** The place of each shard when they were last sorted. */
let places = new Map();
/** The rank by heat of the coldest shard on the screen. */
let coldestShown = 0;

/** Ranks change between two requests, so a page more is fetched. */
export const refreshShards = () => refreshHistory(coldestShown + PAGE_SHARDS);

/** Rows keep their places under the pointer and the focus, so that a click hits the shard that was meant. */
export function sorted(shards, weight = heat) {
  // On a touch screen, `:hover` stays after a tap.
  const isPointedAt = !matchMedia("(pointer: coarse)").matches && document.querySelector(".shards tbody:hover");
  const isHeld = isPointedAt || document.querySelector(".shards tbody :focus-visible");
  const place = (shard) => places.get(shard.id) ?? places.size;
  const result = shards.toSorted((a, b) => (isHeld ? place(a) - place(b) : weight(b) - weight(a)));
  places = new Map(result.map((shard, index) => [shard.id, index]));
  return result;
}

const historyOf = ({ id }) => live.history?.shards.find((shard) => shard.id === id);

function load(shard) {
  const { reads_per_second: reads = [], writes_per_second: writes } = historyOf(shard) ?? {};
  const sums = reads.map((read, index) => (read == null ? null : read + writes[index]));
  return sparkline("Requests per second", sums, live.history?.interval_ms, LOAD_FLOOR);
}

const lag = (shard) => [
  sparkline("Entries behind", historyOf(shard)?.lag ?? [], live.history?.interval_ms, LAG_FLOOR),
  h("span", number(shard.lag)),
];

function replicas(shard) {
  const leads = ({ id }) => id === shard.leader;
  // The line may be cut short: a second one would move the rows below it.
  const title = copies(shard).map(({ id, state }) => `${id} ${state}`).join("\n");
  return copies(shard).sort((a, b) => leads(b) - leads(a)).map((copy) =>
    h(leads(copy) ? "strong" : "span", { title }, workerName(copy.id, isWorkerDown(copy.id) ? "down" : copy.state)));
}

export function shardTable(cluster, shards, moreColumns) {
  coldestShown = cluster.shards.toSorted((a, b) => heat(b) - heat(a)).findLastIndex((one) => shards.includes(one));
  const details = ({ start, end, term, applied }) => `${start} to ${end}, term ${term}, applied ${applied}`;
  return h("div.shards", table({
    Shard: ["xs", (shard) => h("strong", { title: details(shard) }, shard.id)],
    State: ["l", (shard) => badge(...shardState(shard, cluster))],
    "Leader, followers": ["wide", replicas],
    "Load, 10 min": ["l", load],
    "Reads/s": ["number s", (shard) => number(shard.reads_per_second)],
    "Writes/s": ["number s", (shard) => number(shard.writes_per_second)],
    "Lag, 10 min": ["l trend", lag],
    Flushed: ["number m", (shard) => size(shard.bytes)],
    ...moreColumns,
  }, shards));
}

export function shardsView(cluster, params) {
  const { find = "" } = params;
  const sort = Object.hasOwn(SORTS, params.sort) ? params.sort : "Hottest";
  const go = (changes) => location.replace(href("shards", { ...params, page: 0, ...changes }));
  const matches = (shard) => /^\d+$/.test(find)
    ? shard.id === Number(find)
    : [shardState(shard, cluster)[1], ...copies(shard).map(({ id }) => id)].some((word) => word.includes(find));
  const found = sorted(cluster.shards, SORTS[sort]).filter(matches);
  const pages = Math.ceil(found.length / PAGE_SHARDS);
  const page = Math.max(0, Math.min(parseInt(params.page) || 0, pages - 1));
  const actions = ({ id }) => [
    order("Split", `shard ${id}`, () => ({ split: [id] })),
    order("Merge", `shard ${id} with the next`, () => ({ merge: [id] }), {
      disabled: id === cluster.shards.at(-1).id,
    }),
  ];
  const tools = [
    input({
      type: "search", value: find, placeholder: "Shard, worker or state", "aria-label": "Find shards",
      oninput: ({ target }) => go({ find: target.value }),
    }),
    h("div.choice", Object.keys(SORTS).map((name) =>
      button(name, () => go({ sort: name }), { "aria-pressed": String(name === sort) }))),
  ];
  const shown = found.slice(page * PAGE_SHARDS, (page + 1) * PAGE_SHARDS);
  return card("Shards", tools,
    shown.length ? shardTable(cluster, shown, { Plan: ["actions", actions] }) : empty("No shard matches."),
    pages > 1 && h("footer",
      h("span.muted", `Page ${page + 1} of ${pages}`),
      button("Previous", () => go({ page: page - 1 }), { disabled: page === 0 }),
      button("Next", () => go({ page: page + 1 }), { disabled: page === pages - 1 })));
}
