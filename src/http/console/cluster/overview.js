// The first view: the totals, the ring, what is happening, the hottest shards and the workers.

import { h } from "../base/dom.js";
import { number, size, time } from "../base/format.js";
import { badge, card, empty, facts } from "../base/parts.js";
import { href } from "../base/route.js";
import { backupProgress } from "./backups.js";
import { live, workerName } from "./live.js";
import { workerTable } from "./nodes.js";
import { describeMove, isDown, shardState } from "./reading.js";
import { ring } from "./ring.js";
import { shardTable, sorted } from "./shards.js";

const HOTTEST_SHARDS = 8;
const MAX_LEGEND_WORKERS = 7;

function totals(cluster) {
  const { shards, workers, coordinators: { members, silent } } = cluster;
  const part = (items, isWell) => [items.filter(isWell).length, h("small", ` of ${items.length}`)];
  const sum = (name) => shards.reduce((sum, shard) => (shard[name] == null ? sum : sum + shard[name]), null);
  return h("div.totals", facts({
    "Shards serving": part(shards, (shard) => shardState(shard, cluster)[0] !== "bad"),
    Workers: part(workers.filter((worker) => worker.joined), (worker) => worker.active),
    Coordinators: part(Object.keys(members), (id) => !silent.includes(Number(id))),
    "Reads/s": number(sum("reads_per_second")),
    "Writes/s": number(sum("writes_per_second")),
    "Flushed data": size(sum("bytes")),
  }));
}

function moveProgress({ shard, sent_bytes, behind }, shards) {
  if (!sent_bytes) return behind > 0 && `${number(behind)} ${behind === 1 ? "entry" : "entries"} behind`;
  return `${size(sent_bytes)} of about ${size(shards.find(({ id }) => id === shard).bytes)}`;
}

function activity({ moves, backups, shards, workers }) {
  const ongoing = (text, progress, level = "busy") =>
    h("li", h("time", "now"), badge(level, text), h("small", progress));
  const lines = [
    ...workers.filter(isDown).map(({ id, addr }) => ongoing(`Worker ${id} does not answer`, addr, "bad")),
    ...moves.map((move) => ongoing(describeMove(move, shards), moveProgress(move, shards))),
    ...backups.map((job) => ongoing(`Backup to ${job.to}`, backupProgress(job))),
    ...live.events.map(({ id, at, level, text }) => h("li", { key: id }, h("time", time(at)), badge(level, text))),
  ];
  return h("div.activity", { role: "log", tabindex: 0, "aria-label": "Events" },
    lines.length ? h("ul", lines) : empty("Elections, moves and splits appear here as they happen."));
}

const risks = (warnings) => card("Single points of failure", null,
  warnings.map(({ detail, remedy }) => h("p.notice.warn", `${detail}. To mend this, ${remedy}.`)));

export function overview(cluster) {
  const joined = cluster.workers.filter((worker) => worker.joined);
  const legend = joined.length > MAX_LEGEND_WORKERS ? "Colours repeat: point at an arc." :
    joined.map(({ id }) => workerName(id));
  return [
    totals(cluster),
    h("div.pair",
      card("Ring", h("small", "leader outside, followers inside"), ring(cluster), h("p.legend", legend)),
      card("Activity", h("small", "seen by this page, UTC"), activity(cluster))),
    cluster.warnings?.length > 0 && risks(cluster.warnings),
    card("Hottest shards", h("a", { href: href("shards") }, "All shards"),
      shardTable(cluster, sorted(cluster.shards).slice(0, HOTTEST_SHARDS))),
    card("Workers", h("a", { href: href("nodes") }, "All nodes"),
      workerTable(cluster, cluster.workers.filter((worker) => worker.joined || worker.active))),
  ];
}
