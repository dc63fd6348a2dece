// The ring: each shard is an arc in its leader's colour, with a thin arc inside for each other copy.

import { now } from "../base/api.js";
import { h } from "../base/dom.js";
import { count } from "../base/format.js";
import { href } from "../base/route.js";
import { colour, isWorkerDown, live } from "./live.js";
import { copies, shardState } from "./reading.js";

/** With more shards, the arcs of the other copies would be noise. */
const MAX_DETAILED_SHARDS = 64;
/** How long an event marks its shard. */
const MARK_MS = 5000;
/** Radii, in a picture that is 340 wide. */
const [MARK, LEADER, COPY, COPY_STEP] = [162, 140, 118, 8];

const turns = (position) => parseInt(position, 16) / 2 ** 64;
const point = (turn, radius) =>
  [Math.sin(2 * Math.PI * turn), -Math.cos(2 * Math.PI * turn)].map((unit) => (unit * radius).toFixed(2));

function arc(shard, cluster, marked) {
  const [start, end] = [turns(shard.start), turns(shard.end) || 1];
  const isDetailed = cluster.shards.length <= MAX_DETAILED_SHARDS;
  const gap = isDetailed ? Math.min(0.002, (end - start) / 4) : 0;
  const [from, middle, to] = [start + gap, (start + end) / 2, end - gap];
  const path = (r, classes) => h("path", {
    class: classes,
    d: `M${point(from, r)}${[middle, to].map((turn) => `A${r},${r} 0 0 1 ${point(turn, r)}`).join("")}`,
  });
  const [level, state] = shardState(shard, cluster);
  const others = isDetailed ? copies(shard).filter(({ id }) => id !== shard.leader) : [];
  const mark = { busy: "mark changing", bad: "mark bad" }[level] ?? (marked.has(shard.id) && "mark");
  const [x, y] = point(middle, LEADER);
  // The keyboard reaches every shard by the table.
  return h("a", { key: shard.id, href: href("shards", { find: shard.id }), tabindex: -1 },
    h("title", `Shard ${shard.id}: ${state}${shard.leader ? `, led by ${shard.leader}` : ""}`),
    path(LEADER, level === "bad" ? "leader bad" : `leader ${colour(shard.leader)}`),
    mark && path(MARK, mark),
    end - start > 0.025 && level !== "bad" && h("text.label", { x, y }, shard.id),
    others.map(({ id, state }, lane) =>
      path(COPY - lane * COPY_STEP, `copy ${colour(id)} ${state ? "changing" : isWorkerDown(id) ? "down" : ""}`)));
}

export function ring(cluster) {
  const isRecent = ({ time }) => now() - Date.parse(time) < MARK_MS;
  const marked = new Set(live.events.filter(isRecent).flatMap(({ shards }) => shards));
  const all = cluster.shards.length;
  return h("svg.ring", { viewBox: "-170 -170 340 340", role: "img", "aria-label": count(all, "shard") },
    cluster.shards.map((shard) => arc(shard, cluster, marked)),
    h("text.count", { key: "count", y: -8 }, all),
    h("text.unit", { key: "unit", y: 22 }, all === 1 ? "shard" : "shards"));
}
