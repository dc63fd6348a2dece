// The workers and the coordinators, and the orders about them.

import { may } from "../base/api.js";
import { h } from "../base/dom.js";
import { duration, number, size } from "../base/format.js";
import { badge, card, empty, field, table } from "../base/parts.js";
import { coordinatorsOf, live, pageOf, workerName } from "./live.js";
import { machines } from "./machines.js";
import { order } from "./plan.js";
import { heat } from "./reading.js";
import { byZone, coordinatorZone, roundTripsCard, zonesCard } from "./zones.js";

/** Ids that have only pinged come last. */
const MAX_WORKERS_SHOWN = 1000;

const link = (node) => node.addr && h("a", { href: pageOf(node), title: node.addr }, node.addr);

function workerState({ id, joined, active, draining, holds, last_ping, clock_off_ms }, { shards }) {
  if (!joined) return badge("idle", active ? "pings only" : "stopped pinging");
  if (!active) return badge("bad", "down", last_ping && ` for ${duration((live.at - Date.parse(last_ping)) / 1000)}`);
  if (clock_off_ms != null) return badge("warn", `clock ${duration(Math.abs(clock_off_ms) / 1000)} off`);
  if (!draining) return badge("good", "active");
  const isNeeded = holds > 0 || shards.some((shard) => shard.leaving?.includes(id));
  return isNeeded ? badge("busy", "draining") : badge("idle", "drained");
}

export function workerTable(cluster, workers, moreColumns) {
  const sum = (amount) => cluster.shards.reduce((sum, shard) => sum + amount(shard), 0);
  if (!workers.length) return empty("There is no worker. Start one with quoring worker.");
  const hidden = workers.length - MAX_WORKERS_SHOWN;
  const groups = byZone(cluster, ({ zone }) => zone);
  return [table({
    Worker: ["wraps", ({ id }) => h("strong", { title: id }, workerName(id))],
    State: ["xl", (worker) => workerState(worker, cluster)],
    Address: ["wide wraps", link],
    ...(!groups && { Zone: ["m wraps", ({ zone }) => zone ?? "–"] }),
    Leads: ["number s", ({ leads }) => leads],
    Holds: ["number s", ({ holds }) => holds],
    "Requests/s": ["number m", ({ id }) => number(sum((shard) => (shard.leader === id ? heat(shard) : 0)))],
    Flushed: ["number m", ({ id }) => size(sum((shard) => (shard.voters?.includes(id) ? shard.bytes : 0)))],
    ...moreColumns,
  }, workers.toSorted((a, b) => b.joined - a.joined).slice(0, MAX_WORKERS_SHOWN), ({ id }) => id, groups),
  hidden > 0 && empty(`${hidden} more are in GET /cluster.`)];
}

const orders = (buttons) => may("operate") && { Plan: ["actions", buttons] };

const workerActions = ({ id, joined, draining }) => [
  draining
    ? order("Undrain", `worker ${id}`, () => ({ undrain: [id] }))
    : order("Drain", `worker ${id}`, () => ({ drain: [id] }), { disabled: !joined }),
  order("Remove", `worker ${id}`, () => ({ remove: [id] })),
];

function coordinators(cluster) {
  const { leader, term, silent, learners, changes, members } = cluster.coordinators;
  const leaving = changes.filter(({ node }) => !members[node]).map(({ node }) => ({ id: node }));
  const state = ({ id }) => {
    const change = changes.find(({ node }) => node === id);
    if (silent.includes(id)) return badge("bad", "silent");
    if (!change) return badge("good", "active");
    return badge("busy", change.change, change.behind > 0 && `, ${number(change.behind)} behind`);
  };
  const role = ({ id }) => (id === leader ? `leader, term ${term}` : learners.includes(id) ? "learner" : "follower");
  const remove = ({ id, addr }) =>
    order("Remove", `coordinator ${id}`, () => ({ remove_coordinators: [String(id)] }), { disabled: !addr });
  const question = field("Address", { name: "addr", required: true, placeholder: "HOST:PORT" },
    "Start it first, on an empty directory: quoring coordinator PORT --join");
  const add = order("Add", "a coordinator", ({ addr }) => ({ add_coordinators: [addr.trim()] }), { question });
  const groups = byZone(cluster, ({ id }) => coordinatorZone(cluster, id));
  return card("Coordinators", add, table({
    Coordinator: ["", ({ id }) => h("strong", id)],
    State: ["xl", state],
    Address: ["wide wraps", link],
    Role: ["rest", role],
    ...orders(remove),
  }, [...coordinatorsOf(cluster), ...leaving], ({ id }) => id, groups));
}

export const nodesView = (cluster) => [
  zonesCard(cluster),
  roundTripsCard(cluster),
  machines(cluster),
  cluster && card("Workers", null, workerTable(cluster, cluster.workers, orders(workerActions))),
  cluster && coordinators(cluster),
];
