// What responses of `GET /cluster` mean: health, copies, and the events between two of them. Pure.

import { count, number } from "../base/format.js";

export const heat = (shard) => (shard.reads_per_second ?? 0) + (shard.writes_per_second ?? 0);
export const isDown = (worker) => worker.joined && !worker.active;

/** Returns every copy of a shard, with a `state` unless it votes as planned. */
export function copies({ replicas, voters, learners, leaving }) {
  const state = (id) => (!voters || voters.includes(id) ? "" : learners.includes(id) ? "catching up" : "planned");
  const gone = (leaving ?? []).map((id) => ({ id, state: "leaving" }));
  return [...replicas.map((id) => ({ id, state: state(id) })), ...gone];
}

/** The new shard of a split is in the map from the start; that of a merge only at its end. */
const isMerge = ({ into }, shards) => into && !shards.some(({ id }) => id === into);

/** The ids of the active workers in each list: thousands of shards ask for them. */
const activeIds = new WeakMap();

/** For each state of the cluster, the cells indexed so far by the shards that cannot list by their index yet. */
const indexing = new WeakMap();

function indexedCells({ id }, cluster) {
  if (!indexing.has(cluster)) {
    const unfinished = (cluster.index ?? []).filter(({ state }) => state === "off" || state === "building");
    indexing.set(cluster, new Map(unfinished.map(({ shard, cells_done }) => [shard, cells_done])));
  }
  return indexing.get(cluster).get(id);
}

/** Returns the level and the name of a shard's state. */
export function shardState(shard, cluster) {
  const { moves, workers, shards } = cluster;
  const move = moves.find((move) => move.shard === shard.id || move.into === shard.id);
  const voters = shard.voters ?? shard.replicas;
  if (!activeIds.has(workers)) activeIds.set(workers, new Set(workers.filter((w) => w.active).map((w) => w.id)));
  const alive = voters.filter((id) => activeIds.get(workers).has(id)).length;
  if (2 * alive <= voters.length) return ["bad", "no majority"];
  if (!shard.leader && move?.into !== shard.id) return ["bad", "no leader"];
  if (move?.into) return ["busy", isMerge(move, shards) ? "merging" : "splitting"];
  if (move) return ["busy", "moving"];
  if (alive < voters.length) return ["warn", "copy down"];
  const cells = indexedCells(shard, cluster);
  return cells === undefined ? ["good", "healthy"] : ["busy", `indexing ${number(cells)}`];
}

/** Returns the level of the whole cluster, and a sentence that begins with the worst. */
export function health(cluster) {
  const { shards, workers, coordinators, pending, warnings = [] } = cluster;
  if (!shards.length) return ["warn", "There are no shards yet: start a worker."];
  const levels = shards.map((shard) => shardState(shard, cluster)[0]);
  const findings = [
    ["bad", levels.filter((level) => level === "bad").length, "shard", "not serving"],
    ["warn", workers.filter(isDown).length, "worker", "down"],
    ["warn", coordinators.silent.length, "coordinator", "silent"],
    ["warn", workers.filter((worker) => worker.clock_off_ms != null).length, "clock", "wrong"],
    ["busy", levels.filter((level) => level === "busy").length, "shard", "changing"],
    ["good", pending.workers, "more worker", "needed for full replication"],
  ].filter(([, amount]) => amount);
  const worst = findings[0]?.[0] ?? "good";
  const isAtRisk = worst !== "bad" && warnings.length > 0;
  const level = isAtRisk ? "warn" : worst;
  const text = findings.map(([, amount, noun, state]) => `${count(amount, noun)} ${state}`).join(", ");
  const risk = isAtRisk && "It would not survive the loss of a single node.";
  return [level, [level !== "bad" && "Every shard serves.", text && `${text}.`, risk].filter(Boolean).join(" ")];
}

export function describeMove({ shard, adding, removing, into }, shards) {
  if (isMerge({ into }, shards)) return `Shard ${shard} is merging into shard ${into}`;
  if (into) return `Shard ${shard} is splitting off shard ${into}`;
  const [from, to] = [removing.join(", "), adding.join(", ")];
  return `Shard ${shard} is moving${from && ` off ${from}`}${to && ` to ${to}`}`;
}

/** Yields the id, the old and the new state of each item of two lists. */
function* pairs(before, after) {
  const [old, fresh] = [before, after].map((items) => new Map(items.map((item) => [item.id, item])));
  for (const id of new Set([...old.keys(), ...fresh.keys()])) yield [id, old.get(id), fresh.get(id)];
}

/** Positions stay strings: they have 64 bits, and their fixed width makes them sort. */
const shardAt = ({ shards }, position) => shards.findLast((shard) => shard.start <= position);

function* shardEvents(before, after) {
  for (const [id, old, shard] of pairs(before.shards, after.shards)) {
    if (!shard) {
      const heir = shardAt(after, old.start);
      const isLarger = heir && (heir.start !== old.start || heir.end !== old.end);
      if (isLarger) yield ["good", `Shard ${id} was merged into shard ${heir.id}`, heir.id];
    } else if (!old) {
      const parent = shardAt(before, shard.start);
      if (parent?.start < shard.start) yield ["good", `Shard ${id} was split off shard ${parent.id}`, id];
    } else {
      // A new leader of the coordinators has no reports yet, which is no news about the shard.
      if (old.term == null || shard.term == null) continue;
      if (old.leader && !shard.leader) yield ["bad", `Shard ${id} lost its leader ${old.leader}`, id];
      if (shard.leader && (old.leader !== shard.leader || old.term !== shard.term)) {
        yield ["good", `Shard ${id} elected ${shard.leader} in term ${shard.term}`, id];
      }
      if (old.voters && shard.voters && String(old.voters) !== String(shard.voters)) {
        yield ["good", `Shard ${id} is now on ${shard.voters.join(", ")}`, id];
      }
    }
  }
}

function* workerEvents(before, after) {
  for (const [id, old, worker] of pairs(before.workers, after.workers)) {
    if (!worker) yield ["idle", `Worker ${id} was removed`];
    else if (!worker.joined) continue;
    else if (!old?.joined) yield ["good", `Worker ${id} joined`];
    else if (old.active && !worker.active) yield ["bad", `Worker ${id} is down`];
    else if (!old.active && worker.active) yield ["good", `Worker ${id} is back`];
    else if (!old.draining && worker.draining) yield ["busy", `Worker ${id} is draining`];
    else if (old.draining && !worker.draining) yield ["good", `Worker ${id} takes shards again`];
  }
}

function* coordinatorEvents({ coordinators: before }, { coordinators: after }) {
  const list = ({ members, silent }) => Object.keys(members).map((id) => ({ id, silent: silent.includes(+id) }));
  for (const [id, old, member] of pairs(list(before), list(after))) {
    if (!member) yield ["idle", `Coordinator ${id} was removed`];
    else if (!old) yield ["good", `Coordinator ${id} was added`];
    else if (!old.silent && member.silent) yield ["bad", `Coordinator ${id} is silent`];
    else if (old.silent && !member.silent) yield ["good", `Coordinator ${id} answers`];
  }
  if (before.term !== after.term) yield ["good", `Coordinator ${after.leader} was elected in term ${after.term}`];
}

/** Returns what has happened between two states. Events of nodes come first, as they explain the others. */
export function events(before, after) {
  const all = [coordinatorEvents, workerEvents, shardEvents].flatMap((find) => [...find(before, after)]);
  return all.map(([level, text, shard]) => ({ level, text, shard }));
}
