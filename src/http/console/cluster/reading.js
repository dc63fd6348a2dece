// What responses of `GET /cluster` mean: health, copies and moves. Pure.

import { count, number, sentence } from "../base/format.js";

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

/** The findings about a worker that leave its copies behind although it is active, each with their state. */
const DISK_STATES = { "disk-full": "disk full", "disk-stalled": "disk hangs" };

/** For each state of the cluster, such a state by the id of each worker that has one. */
const badDisks = new WeakMap();

function diskState(voters, cluster) {
  if (!badDisks.has(cluster)) {
    const faults = (cluster.findings ?? []).filter(({ kind }) => kind in DISK_STATES);
    const stateAt = (addr) => DISK_STATES[faults.find(({ nodes }) => nodes.includes(addr))?.kind];
    badDisks.set(cluster, new Map(cluster.workers.map(({ id, addr }) => [id, stateAt(addr)])));
  }
  return voters.map((id) => badDisks.get(cluster).get(id)).find(Boolean);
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
  const disk = diskState(voters, cluster);
  if (disk) return ["warn", disk];
  if (alive < voters.length) return ["warn", "copy down"];
  const cells = indexedCells(shard, cluster);
  return cells === undefined ? ["good", "healthy"] : ["busy", `indexing ${number(cells)}`];
}

/** The level of each severity of findings and events. */
export const LEVELS = { critical: "bad", warning: "warn", notice: "idle" };

export const isRisk = ({ kind }) => kind.endsWith("-at-risk");
const isOfZone = ({ kind }) => kind === "zone-at-risk";

/** Returns the level of the whole cluster, and sentences that begin with the worst. The node's findings decide. */
export function health(cluster, findings) {
  const [worst] = findings;
  if (worst?.severity === "critical" || (worst && !cluster?.shards.length)) {
    return [LEVELS[worst.severity], sentence(worst.detail)];
  }
  if (!cluster) return ["idle", "Connecting…"];
  const { shards, workers, coordinators, pending } = cluster;
  const warnings = findings.filter(({ severity }) => severity === "warning");
  const changing = shards.filter((shard) => shardState(shard, cluster)[0] === "busy").length;
  const counts = [
    [workers.filter(isDown).length, "worker", "down"],
    [coordinators.silent.length, "coordinator", "silent"],
    [changing, "shard", "changing"],
    [pending.workers, "more worker", "needed for full replication"],
  ].filter(([amount]) => amount).map(([amount, noun, state]) => `${count(amount, noun)} ${state}`).join(", ");
  const cause = warnings.find((finding) => !isRisk(finding));
  const risks = warnings.filter(isRisk);
  const isElecting = findings.some(({ kind }) => kind === "shards-unavailable");
  const sentences = [
    isElecting ? "An election is under way." : "Every shard serves.",
    counts && `${counts}.`,
    cause && sentence(cause.detail),
    risks.length > 0 && `It would not survive the loss of ${risks.every(isOfZone) ? "a zone" : "a single node"}.`,
  ];
  return [warnings.length ? "warn" : changing || isElecting ? "busy" : "good", sentences.filter(Boolean).join(" ")];
}

export function describeMove({ shard, adding, removing, into }, shards) {
  if (isMerge({ into }, shards)) return `Shard ${shard} is merging into shard ${into}`;
  if (into) return `Shard ${shard} is splitting off shard ${into}`;
  const [from, to] = [removing.join(", "), adding.join(", ")];
  return `Shard ${shard} is moving${from && ` off ${from}`}${to && ` to ${to}`}`;
}
