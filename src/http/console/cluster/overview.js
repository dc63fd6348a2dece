// The first view: the findings, the totals, the ring, the events, the charts, the zones, hot shards and workers.

import { now } from "../base/api.js";
import { h } from "../base/dom.js";
import { moment, number, size, time, visibleText } from "../base/format.js";
import { badge, card, empty, facts } from "../base/parts.js";
import { href } from "../base/route.js";
import { backupFact, backupProgress } from "./backups.js";
import { charts } from "./charts.js";
import { otherFindings, urgentFindings } from "./findings.js";
import { findings, fresh, isDiagnosed, live, workerName } from "./live.js";
import { machines } from "./machines.js";
import { workerTable } from "./nodes.js";
import { LEVELS, describeMove, shardState } from "./reading.js";
import { ring } from "./ring.js";
import { shardTable, sorted } from "./shards.js";
import { zonesCard } from "./zones.js";

const HOTTEST_SHARDS = 8;
const MAX_MOVES_SHOWN = 20;
const MAX_LEGEND_WORKERS = 7;

function totals(cluster) {
  const { shards, workers, coordinators: { members, silent } } = cluster;
  const part = (items, isWell) => [items.filter(isWell).length, h("small", ` of ${items.length}`)];
  const sum = (name) => shards.reduce((sum, shard) => (shard[name] == null ? sum : sum + shard[name]), null);
  // The coordinators know only the heartbeats, which lag, and say nothing of a fenced worker.
  const lost = new Set(findings().filter(({ kind }) => kind === "shards-unavailable").flatMap((it) => it.shards));
  const serves = (shard) => (isDiagnosed() ? !lost.has(shard.id) : shardState(shard, cluster)[0] !== "bad");
  return h("div.totals", facts({
    "Shards serving": part(shards, serves),
    Workers: part(workers.filter((worker) => worker.joined), (worker) => worker.active),
    Coordinators: part(Object.keys(members), (id) => !silent.includes(Number(id))),
    "Reads/s": number(sum("reads_per_second")),
    "Writes/s": number(sum("writes_per_second")),
    "Flushed data": size(sum("bytes")),
    ...backupFact(),
  }));
}

function moveProgress({ shard, sent_bytes, behind }, shards) {
  if (!sent_bytes) return behind > 0 && `${number(behind)} ${behind === 1 ? "entry" : "entries"} behind`;
  return `${size(sent_bytes)} of about ${size(shards.find(({ id }) => id === shard).bytes)}`;
}

function event({ id, time: at, severity, text, by }) {
  const isToday = at.slice(0, 10) === new Date(now()).toISOString().slice(0, 10);
  return h("li", { key: id },
    h("time", { title: moment(at) }, isToday ? time(at) : `${at.slice(5, 10)} ${at.slice(11, 16)}`),
    badge(LEVELS[severity], visibleText(text)),
    by && h("small", `by ${by}`));
}

function activity(cluster) {
  const { moves = [], backups = [], shards } = cluster ?? {};
  const ongoing = (text, progress) => h("li", h("time", "now"), badge("busy", text), h("small", progress));
  const lines = [
    ...moves.slice(0, MAX_MOVES_SHOWN).map((move) => ongoing(describeMove(move, shards), moveProgress(move, shards))),
    ...(moves.length > MAX_MOVES_SHOWN ? [ongoing(`${moves.length - MAX_MOVES_SHOWN} more shards are moving`)] : []),
    ...backups.map((job) => ongoing(`Backup to ${job.to}`, backupProgress(job))),
    ...live.events.map(event),
  ];
  return fresh(card("Activity", h("small", "UTC; quoring events has more"),
    h("div.activity", { role: "log", tabindex: 0, "aria-label": "Events" },
      lines.length ? h("ul", lines) : empty("No events are known yet."))));
}

/** Without the `cluster`, it shows what the nodes tell without their coordinators. */
export function overview(cluster) {
  if (!cluster) {
    return [urgentFindings(), machines(), h("div.pair.single", activity()), fresh(charts()), otherFindings()];
  }
  const joined = cluster.workers.filter((worker) => worker.joined);
  const legend = joined.length > MAX_LEGEND_WORKERS ? "Colours repeat: point at an arc." :
    joined.map(({ id }) => workerName(id));
  return [
    urgentFindings(),
    totals(cluster),
    h("div.pair",
      card("Ring", h("small", "leader outside, followers inside"), ring(cluster), h("p.legend", legend)),
      activity(cluster)),
    fresh(charts()),
    zonesCard(cluster),
    otherFindings(),
    card("Hottest shards", h("a", { href: href("shards") }, "All shards"),
      shardTable(cluster, sorted(cluster.shards).slice(0, HOTTEST_SHARDS))),
    card("Workers", h("a", { href: href("nodes") }, "All nodes"),
      workerTable(cluster, cluster.workers.filter((worker) => worker.joined || worker.active))),
  ];
}
