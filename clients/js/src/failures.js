// Reads a failed attempt: which error it is, whether it may have been applied, and what may mend it.

import * as errors from "./errors.js";
import { now } from "./time.js";
import { decode, parse } from "./values.js";

/** @typedef {import("./nodes.js").Node} Node */
/** @typedef {import("./values.js").Members} Members */
/**
 * @typedef {object} Answer
 * @property {number} status
 * @property {Headers} headers
 * @property {Uint8Array} body
 * @property {number} sent When the attempt began that got this answer.
 * @property {(cause: Error) => Error} [doubt] For a write: turns an error into that of a write in doubt.
 */
/**
 * What may mend a failure: nothing, only another node, another node or a pause, or only a pause.
 * @typedef {"none" | "avoid" | "rest" | "slow"} Remedy
 */

const PROBLEM_TYPE = "urn:quoring:problem:";
export const OTHER_CLUSTER = "other-cluster";
export const [FIRST_PAUSE_MS, MAX_PAUSE_MS] = [50, 1000];
/** How long other nodes are preferred to one that has failed a probe. */
export const SILENT_PAUSE_MS = 3000;

/** @type {Record<number, typeof errors.QuoringError | undefined>} */
const ERRORS = {
  401: errors.Unauthorized,
  403: errors.Forbidden,
  408: errors.Unavailable,
  409: errors.Refused,
  410: errors.Gone,
  412: errors.Conflict,
  413: errors.TooLarge,
  423: errors.Locked,
  429: errors.Unavailable,
  503: errors.Unavailable,
  504: errors.Unavailable,
};
/** @type {Record<number, Remedy | undefined>} */
const REMEDIES = { 408: "rest", 429: "slow", 502: "rest", 503: "rest", 504: "rest" };

/** A failed attempt. `error` is what the caller gets unless the attempt `isInDoubt`. */
export class Failure {
  /** @type {Members | null} */
  problem = null;
  /** @type {string | null} The session token of the answer. */
  session = null;

  /**
   * @param {errors.QuoringError} error
   * @param {Remedy} remedy
   * @param {boolean} isInDoubt
   */
  constructor(error, remedy, isInDoubt, retryAfterMs = 0) {
    this.error = error;
    this.remedy = remedy;
    this.isInDoubt = isInDoubt;
    this.retryAfterMs = retryAfterMs;
  }
}

/** What `fetch` has thrown in a web page of another origin than the node's. */
export class CrossOriginFailure {
  /**
   * @param {Error} cause
   * @param {string} origin
   * @param {boolean} isRefused Whether the address is known to answer, and to hide its answers from the page.
   */
  constructor(cause, origin, isRefused) {
    this.cause = cause;
    this.origin = origin;
    this.isRefused = isRefused;
  }
}

/** @type {(url: string, failure: CrossOriginFailure) => Failure} */
function ofCrossOrigin(url, { cause, origin, isRefused }) {
  const advice = `the cluster's setting allowed_origins must have this page's origin, ${origin}`;
  const text = isRefused
    ? `${url} answers, but does not let this page read the answer (CORS); ${advice}`
    : `no answer from ${url}: ${cause.message}; if the node is up, ${advice}`;
  return new Failure(new errors.Unavailable(text, { cause }), isRefused ? "avoid" : "rest", true);
}

/**
 * Reads what `fetch` has thrown. Only Node tells why, so in a browser every such request may have been sent.
 * @type {(url: string, thrown: any, brokenBy: string | null) => Failure}
 */
export function ofSilence(url, thrown, brokenBy) {
  if (thrown instanceof CrossOriginFailure) return ofCrossOrigin(url, thrown);
  const cause = thrown?.cause?.errors?.[0] ?? thrown?.cause ?? thrown;
  const code = brokenBy ? "" : `${cause?.code} ${cause?.syscall} ${cause?.message === "bad port" ? "BAD_PORT" : ""}`;
  const isLasting = /CERT|UNABLE_TO_|UNKNOWN_CA|WRONG_VERSION|PACKET_LENGTH|BAD_PORT/.test(code);
  const isSent = !isLasting && !/ connect |getaddrinfo|CONNECT_TIMEOUT/.test(code);
  const text = `${isSent ? "no answer from" : "cannot reach"} ${url}: ${brokenBy ?? cause?.message ?? cause}`;
  if (isLasting) return new Failure(new errors.QuoringError(text, { cause }), "avoid", false);
  return new Failure(new errors.Unavailable(text), "rest", isSent);
}

/** @type {(problem: Members, retryAfterMs?: number) => Failure} */
export function ofProblem(problem, retryAfterMs = 0) {
  const { status, detail, type = "", request_id: requestId = null } = problem;
  // For its caller, an address that leads to another cluster is a node that is down.
  const like = type === PROBLEM_TYPE + OTHER_CLUSTER ? 503 : status;
  const error = new (ERRORS[like] ?? errors.QuoringError)(detail ?? `status ${status}`);
  Object.assign(error, { status, requestId, kind: type.slice(PROBLEM_TYPE.length) });
  const { version } = problem.failed ?? problem;
  if (error instanceof errors.Conflict && version != null) error.version = BigInt(version);
  const remedy = error.kind === "forgotten" ? undefined : REMEDIES[like];
  const failure = new Failure(error, remedy ?? "none", problem.outcome !== "none", retryAfterMs);
  failure.problem = problem;
  return failure;
}

/**
 * Reads the error of a write. An ended lease and a foreign session have one type, so only their texts differ.
 * @param {errors.QuoringError} error
 */
export const isLeaseGone = (error) => error instanceof errors.Gone && !error.message.includes("Quoring-Session");

/**
 * Reads an answer that is no success of Quoring's. A 404 of any other server says nothing about a key.
 * @type {(url: string, answer: Answer) => Failure}
 */
export function ofAnswer(url, answer) {
  const { status, headers, body } = answer;
  const retryAfterMs = 1000 * Number(/^\d{1,6}$/.exec(headers.get("Retry-After") ?? "")?.[0] ?? 0);
  let problem;
  try {
    problem = parse(decode(body));
  } catch {
    // The body is not Quoring's.
  }
  if (status < 400 || !`${problem?.type}`.startsWith(PROBLEM_TYPE)) return ofForeign(url, answer, retryAfterMs);
  const failure = ofProblem({ version: versionIn(answer), ...problem, status }, retryAfterMs);
  failure.session = headers.get("Quoring-Session");
  return failure;
}

/** @type {(url: string, answer: { status: number, body: Uint8Array }, retryAfterMs?: number) => Failure} */
export function ofForeign(url, { status, body }, retryAfterMs = 0) {
  const excerpt = JSON.stringify(decode(body.subarray(0, 400)).trim().slice(0, 100));
  const error = new errors.ForeignAnswer(`${url} does not answer as Quoring does: status ${status}, ${excerpt}`);
  error.status = status;
  // A proxy also answers for itself after it has passed a request on.
  const isInDoubt = status >= 500 || status === 408 || status < 300;
  return new Failure(error, REMEDIES[status] ?? "avoid", isInDoubt, retryAfterMs);
}

/** @type {(answer: Answer) => string | undefined} A proxy that compresses makes the tag weak. */
export const versionIn = ({ headers }) => /^(?:W\/)?"(\d+)"$/.exec(headers.get("ETag") ?? "")?.[1];

/** @type {(error: unknown) => boolean} Whether an outage explains an error. A proxy answers for nodes that are down. */
export const isPassing = (error) =>
  error instanceof errors.Unavailable ||
  error instanceof errors.OutcomeUnknown ||
  (error instanceof errors.ForeignAnswer && REMEDIES[error.status ?? 0] !== undefined);

/** @type {(cause: any, key: string | undefined) => errors.OutcomeUnknown} */
export function unknown(cause, key) {
  const text = `${cause?.message ?? cause} (it is not known whether the write was applied)`;
  const { status = null, kind = null, requestId = null } = cause instanceof errors.QuoringError ? cause : {};
  const error = new errors.OutcomeUnknown(text, { cause });
  return Object.assign(error, { status, kind, requestId, idempotencyKey: key ?? null });
}

/** When each node may be asked again during one call. */
export class Schedule {
  /** @type {Map<Node, number>} */
  #notBefore = new Map();
  #failures = 0;
  #maxRestMs;

  /** @param {number} maxRestMs */
  constructor(maxRestMs) {
    this.#maxRestMs = maxRestMs;
  }

  /**
   * Notes a failure, and returns the node that may be asked soonest, with that time. It may be endless. `rank`
   * decides among equals.
   * @type {(nodes: Node[], failed: Node, failure: Failure, rank?: (node: Node) => number) => [Node, number]}
   */
  next(nodes, failed, { remedy, retryAfterMs }, rank = () => 0) {
    const [at, rounds] = [now(), Math.floor(this.#failures++ / nodes.length)];
    // Clients that have failed together must not return together.
    const pauseMs = retryAfterMs + Math.min(MAX_PAUSE_MS, FIRST_PAUSE_MS * 2 ** rounds) * (0.5 + Math.random() / 2);
    if (remedy === "slow") {
      for (const node of nodes) this.#notBefore.set(node, Math.max(this.#notBefore.get(node) ?? 0, at + pauseMs));
    } else {
      this.#notBefore.set(failed, remedy === "rest" ? at + Math.min(pauseMs, this.#maxRestMs) : Infinity);
    }
    /** @param {Node} node */
    const earliest = (node) => {
      if (node.foreignUntil > at) return Infinity;
      const isSilent = nodes.length > 1 && node.silentAt > node.heardAt;
      return Math.max(this.#notBefore.get(node) ?? 0, isSilent ? node.silentAt + SILENT_PAUSE_MS : 0, at);
    };
    const first = Math.max(nodes.indexOf(failed), 0);
    const inTurn = [...nodes.slice(first), ...nodes.slice(0, first)].sort((one, other) => rank(one) - rank(other));
    const node = inTurn.reduce((best, other) => (earliest(other) < earliest(best) ? other : best));
    return [node, earliest(node)];
  }
}
