// What each node uses of its machine. The nodes tell that themselves, so it needs no coordinators.

import { h } from "../base/dom.js";
import { duration, size } from "../base/format.js";
import { badge, card, table } from "../base/parts.js";
import { findings, fresh, live, pageOf, workerName } from "./live.js";
import { isRisk, LEVELS } from "./reading.js";
import { byZone, coordinatorZone } from "./zones.js";

const STATES = { ready: "good", running: "idle", unready: "warn", down: "bad", unreachable: "bad" };

/** The kinds of findings that are about groups, and name nodes only as their members. */
const OF_GROUPS = ["shards-unavailable", "no-coordinator-leader", "shards-under-replicated", "zone-silent"];

/** A node that is ready shows its worst finding, such as a full disk. */
function state({ addr, state }) {
  const isOwn = (it) => it.nodes[0] === addr && it.severity !== "notice" && !isRisk(it) && !OF_GROUPS.includes(it.kind);
  const finding = STATES[state] !== "bad" && findings().find(isOwn);
  return finding ? badge(LEVELS[finding.severity], finding.kind.replaceAll("-", " ")) : badge(STATES[state], state);
}

const gauge = (used, all, text) => h("label", all > 0 && h("progress", { max: all, value: used }), h("small", text));
const measured = (show) => ({ vitals }) => (vitals ? show(vitals) : "–");

const COLUMNS = {
  Node: ["wide wraps", ({ node, worker, coordinates, addr }) => [
    h("strong", worker ? workerName(worker) : coordinates && `coordinator ${node} `),
    h("a", { href: pageOf({ addr }), title: addr }, addr),
  ]],
  State: ["xl", state],
  Version: ["l wraps", measured(({ version, commit }) =>
    h("span", { title: commit }, version, commit && h("small", ` ${commit}`)))],
  Uptime: ["number s", measured(({ uptime_ms }) => duration(uptime_ms / 1000))],
  CPU: ["xl", measured(({ millicores, processors }) =>
    gauge(millicores, 1000 * processors, `${(millicores / 1000).toFixed(2)} of ${processors} cores`))],
  Memory: ["xl wraps", measured(({ memory_bytes, memory_limit_bytes }) =>
    gauge(memory_bytes, memory_limit_bytes, `${size(memory_bytes)} of ${size(memory_limit_bytes)}`))],
  Disk: ["xxl wide", measured(({ disk_bytes, room_bytes }) => (disk_bytes === null ? "none" :
    gauge(disk_bytes - room_bytes, disk_bytes, `${size(room_bytes)} of ${size(disk_bytes)} left`)))],
};

/** Without the `cluster`, the machines are not grouped. */
export function machines(cluster) {
  const zones = new Map(cluster?.workers.map(({ node, zone }) => [node, zone]));
  const groups = byZone(cluster, ({ node }) => zones.get(node) ?? coordinatorZone(cluster, node));
  return live.diagnosis &&
    fresh(card("Machines", null, table(COLUMNS, live.diagnosis.nodes, ({ node }) => node, groups)));
}
