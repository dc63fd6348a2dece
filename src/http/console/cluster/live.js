// The latest known state of the cluster, and how its nodes are shown.

import { identify, may, now, request, session } from "../base/api.js";
import { h } from "../base/dom.js";
import { isDown } from "./reading.js";

const MAX_EVENTS = 200;
/** An older diagnosis is not shown as the present one. */
const DIAGNOSIS_STALE_MS = 10_000;
/** The most shards whose history `GET /cluster/load` returns. */
const MAX_HISTORIES = 1000;
/** A node answers within 6.5 s by default. */
const POLL_TIMEOUT_MS = 8000;
/** Number of the classes `c0`… in theme.css. */
const COLOURS = 7;

/**
 * `cluster` is as of `at`, and stays while there is a `problem`. `diagnosis` and `events` need no coordinators.
 * `events` has the newest first.
 */
export const live = { cluster: null, at: null, problem: null, diagnosis: null, events: [], history: null };

let workers = new Map();
const colours = new Map();
let diagnosedAt = null;
let historyDueAt = 0;

export const poll = (path) => request("GET", path, { timeoutMs: POLL_TIMEOUT_MS });

export async function refreshCluster() {
  try {
    if (session.state === "unknown") await identify();
    if (may("read")) accept(await poll("/cluster"));
    live.problem = null;
  } catch (problem) {
    live.problem = problem;
    // The token has lost the right. Each further attempt would be a line in the audit log.
    if (problem.status === 403) session.state = "unknown";
  }
}

/** Failures leave the last result; `refreshCluster` reports them. */
export async function refreshDiagnosis() {
  const diagnosis = await poll("/cluster/diagnosis").catch(() => null);
  diagnosedAt = diagnosis && now();
  live.diagnosis = diagnosis ?? live.diagnosis;
}

export async function refreshEvents() {
  live.events = (await poll(`/cluster/events?limit=${MAX_EVENTS}`).catch(() => null))?.events.reverse() ?? live.events;
}

export const isDiagnosed = () => diagnosedAt !== null && now() - diagnosedAt < DIAGNOSIS_STALE_MS;
export const findings = () => live.diagnosis?.findings ?? [];

/** Keeps the colours of parts that need no coordinators, while the rest of the view is grey. */
export const fresh = (...parts) => h("div.contents", { class: isDiagnosed() && "fresh" }, parts);

function accept(cluster) {
  Object.assign(live, { cluster, at: now() });
  workers = new Map(cluster.workers.map((worker) => [worker.id, worker]));
  assignColours();
}

/** A worker keeps its colour when others come and go. A new one gets the rarest. */
function assignColours() {
  const uses = Array(COLOURS).fill(0);
  colours.forEach((index, id) => (workers.has(id) ? uses[index]++ : colours.delete(id)));
  for (const { id, joined } of workers.values()) {
    if (!joined || colours.has(id)) continue;
    colours.set(id, uses.indexOf(Math.min(...uses)));
    uses[colours.get(id)]++;
  }
}

/** Fetches the history of the `hottest` shards, once per sample. */
export async function refreshHistory(hottest) {
  if (performance.now() < historyDueAt) return;
  // Without it the sparklines are empty; `refreshCluster` reports an outage.
  live.history = await poll(`/cluster/load?limit=${Math.min(hottest, MAX_HISTORIES)}`).catch(() => null);
  historyDueAt = performance.now() + (live.history?.interval_ms ?? POLL_TIMEOUT_MS);
}

/** Returns the class of a worker's colour. */
export const colour = (id) => (colours.has(id) ? `c${colours.get(id)}` : "");
export const isWorkerDown = (id) => workers.has(id) && isDown(workers.get(id));
export const workerName = (id, note) =>
  h("span.worker", h("span.dot", { class: colour(id) }), id, note && h("small", ` ${note}`));

/** The advertised address of the node that served the page; the sign-in page does not tell it. */
const ownAddr = document.querySelector("[data-addr]")?.dataset.addr;

export const pageOf = ({ addr }) =>
  `${live.cluster?.urls?.[addr] ?? (addr === ownAddr ? location.origin : `${location.protocol}//${addr}`)}/`;

export const coordinatorsOf = ({ coordinators: { members } }) =>
  Object.entries(members).map(([id, addr]) => ({ id: Number(id), addr }));
