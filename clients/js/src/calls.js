// A call of `transact` as its requests see it: its age, its clock, and the runs whose function makes a request.

import { PROBE_DELAY_MS } from "./nodes.js";
import { now } from "./time.js";

/** @typedef {{ servedAt: number }} Queue It tells when the cluster has last served a caller ahead. */
/**
 * On whose behalf a request is made.
 * @typedef {object} Scope
 * @property {Call} call
 * @property {import("./outside.js").OutsideWrites[]} runs The runs that a write would be outside of.
 * @property {boolean} isTransaction Whether the request is one of the call's own transaction.
 */
/** @typedef {{ getStore(): Scope | undefined, run<T>(scope: Scope, work: () => T): T, disable(): void }} Context */

/** A commit across shards takes about as long as this many reads. */
const COMMIT_READS = 3;

/** @type {Context | undefined} Tells which function is running. Browsers have no such thing. */
let context;
let callsWithContext = 0;

/** @param {Context} ofPlatform */
export function setContext(ofPlatform) {
  context = ofPlatform;
}

/** Returns the scope of the function that runs here. Work that a function has started may outlive its call. */
export function currentScope() {
  const scope = context?.getStore();
  return scope?.call.hasEnded ? undefined : scope;
}

/**
 * The clock stops in a queue up to the moment at which the cluster has last served a caller ahead.
 *
 * For example, a call with a timeout of 15 s waits for a minute behind a burst, and has spent nothing. If the cluster
 * stops serving that burst, the call ends 15 s later.
 */
export class Call {
  hasEnded = false;
  /** @type {import("./turns.js").Turn | null} */
  turn = null;
  /** When a request of this call, or of one that it has waited for, was last overdue. */
  overdueAt = -Infinity;
  /** How long its last run has taken. */
  runMs = 0;
  /** How long a request may take beyond the delay of a probe. The first has as long as an attempt. */
  #allowanceMs;
  #began = now();
  #stoppedUntil = this.#began;
  #stoppedMs = 0;
  /** @type {{ queue: Queue, since: number }[]} */
  #waits = [];
  /** @type {number[]} The time that the call had spent when it began each request that is under way. */
  #requests = [];
  #hasContext = false;
  #isPatient;

  /**
   * The caller must `end` the call in any case.
   * @param {number} ms
   * @param {boolean} isPatient
   * @param {Call} [outer] The call whose function makes this one.
   */
  constructor(ms, isPatient, outer) {
    this.ms = ms;
    this.outer = outer;
    /** @type {number} */
    this.age = outer?.age ?? this.#began;
    this.#allowanceMs = ms / 2;
    this.#isPatient = isPatient;
  }

  /** @type {<T>(scope: Scope, work: () => T) => T} Runs the call's function so that its requests find a scope. */
  enter(scope, work) {
    if (!context) return work();
    if (!this.#hasContext) callsWithContext++;
    this.#hasContext = true;
    return context.run(scope, work);
  }

  end() {
    [this.hasEnded, this.outer] = [true, undefined];
    // In Node 20, a context slows every promise of the process.
    if (this.#hasContext && --callsWithContext === 0) context?.disable();
  }

  spent() {
    for (const { queue, since } of this.#waits) {
      const [start, { servedAt }] = [Math.max(since, this.#stoppedUntil), queue];
      if (servedAt > start) [this.#stoppedMs, this.#stoppedUntil] = [this.#stoppedMs + servedAt - start, servedAt];
    }
    return now() - this.#began - this.#stoppedMs;
  }

  left() {
    return this.ms - this.spent();
  }

  /**
   * Stops the clocks of this call and of those around it, and returns what ends the wait. A call with a timeout of its
   * own counts a line.
   * @type {(queue: Queue, isLine?: boolean) => () => void}
   */
  waiting(queue, isLine = false) {
    const wait = { queue, since: now() };
    /** @type {Call[]} */
    const calls = [];
    for (let /** @type {Call | undefined} */ call = this; call; call = call.outer) {
      if (call.#isPatient || !isLine) calls.push(call);
    }
    for (const call of calls) call.#waits.push(wait);
    return () => {
      for (const call of calls) {
        call.spent();
        call.#waits.splice(call.#waits.indexOf(wait), 1);
      }
    };
  }

  /** Notes that a request begins, and returns what notes its end. */
  requesting() {
    const sent = this.spent();
    this.#requests.push(sent);
    return () => {
      this.lastOverdue();
      this.#requests.splice(this.#requests.indexOf(sent), 1);
      this.#allowanceMs = Math.min(this.#allowanceMs, COMMIT_READS * (this.spent() - sent));
    };
  }

  /** Returns `overdueAt`, with the requests that are still under way. */
  lastOverdue() {
    const oldestMs = this.#requests.length ? this.spent() - this.#requests[0] : 0;
    if (oldestMs > PROBE_DELAY_MS + this.#allowanceMs) this.overdueAt = now();
    return this.overdueAt;
  }
}
