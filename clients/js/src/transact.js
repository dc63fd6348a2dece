// Runs a function as a transaction, and again after each conflict.

import * as checks from "./checks.js";
import { Conflict, LockLost, QuoringError, Unavailable } from "./errors.js";
import { isPassing } from "./failures.js";
import { Condition } from "./ops.js";
import { subjectOf } from "./reads.js";
import { Run } from "./run.js";
import { Source } from "./source.js";
import { now } from "./time.js";
import { txn } from "./transactions.js";
import { Turn } from "./turns.js";
import { View } from "./view.js";

const MIN_RUN_MS = 4;
const MAX_BACKOFF_RUNS = 32;
const MAX_BACKOFF_MS = 500;
/** Within this time, a call's backoff shrinks to two runs, so the calls that have lost for longest try most often. */
const AGING_MS = 4000;
/** A turn lasts this long, and three runs more. */
const TURN_MS = 100;
/** A commit that began with less time would often end in doubt. */
const MIN_REQUEST_MS = 2000;

/** A view whose requests are linearizable, and share one deadline and one signal. */
class TimedView extends View {
  /**
   * @param {View} view
   * @param {number} timeoutMs
   * @param {AbortSignal | undefined} signal
   */
  constructor({ connection, session }, timeoutMs, signal) {
    super(connection, undefined, session);
    this.timeoutMs = timeoutMs;
    this.deadline = now() + timeoutMs;
    this.signal = signal;
  }

  /** @type {View["send"]} */
  async send(request) {
    const leftMs = this.deadline - now();
    if (leftMs <= 0) throw new Unavailable(`the transaction has not ended within its timeout of ${this.timeoutMs} ms`);
    return super.send(Object.assign(request, { signal: this.signal, timeoutMs: Math.max(leftMs, MIN_REQUEST_MS) }));
  }
}

/** Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others. */
class Rivalry {
  conflicts = 0;
  began = now();
  #fastestMs = Infinity;
  #losses = 0;
  #losingSince = Infinity;
  #hasYielded = false;

  /** @param {Turn} turn */
  constructor(turn) {
    this.turn = turn;
  }

  /** @param {Run} run Ends a first run that would spoil a rival's turn, or fail after that rival's commit. */
  claim(run) {
    if (this.conflicts) return;
    const contested = run.reads.changedBy(run.written);
    // The commit is not timed yet, and takes about twice as long as a read.
    if (this.turn.ask(contested.map(subjectOf), TURN_MS + 6 * (now() - this.began))) return;
    this.#hasYielded = true;
    throw Object.assign(new Conflict("another function is changing what this one has read"), { failed: contested[0] });
  }

  /** @type {(conflict: Conflict, run: Run) => number} Asks for the next turn, and returns the pause at its start. */
  noteConflict({ failed }, { reads, written }) {
    if (++this.conflicts === 1 && (this.#hasYielded || !written.length)) return 0;
    this.#losingSince = Math.min(this.#losingSince, now());
    this.#fastestMs = Math.max(MIN_RUN_MS, Math.min(this.#fastestMs, now() - this.began));
    const [runMs, youth] = [this.#fastestMs, 1 - (now() - this.#losingSince) / AGING_MS];
    const longestMs = Math.min(runMs * Math.min(2 ** ++this.#losses, MAX_BACKOFF_RUNS), MAX_BACKOFF_MS) * youth;
    const [pauseMs, contested] = [Math.random() * Math.max(2 * runMs, longestMs), reads.changedBy(written)];
    // One change of a key that many functions only read does not make them rivals.
    if (this.conflicts > 1 && failed instanceof Condition) contested.push(failed);
    // A call that has to wait has lost to a rival in this client.
    return this.turn.ask(contested.map(subjectOf), pauseMs + TURN_MS + 3 * runMs) ? pauseMs : 0;
  }
}

/**
 * Commits a run, or validates its reads. It throws `Conflict` only if the function must run again.
 * @template T
 * @param {TimedView} view
 * @param {Run} run
 * @param {Rivalry} rivalry
 * @param {(tx: import("../types.js").Transaction) => T | Promise<T>} work
 * @param {typeof txn | undefined} fenced
 * @returns {Promise<{ result: T } | { error: unknown }>}
 */
async function attempt(view, run, rivalry, work, fenced) {
  const send = fenced ?? txn;
  const outcome = await run.perform(work, view.signal);
  if (run.reads.conflict) throw run.reads.conflict;
  const conditions = run.reads.conditions();
  const validate = async () => (fenced || conditions.length) && send(view, conditions, {});
  if ("error" in outcome || !outcome.writes.length) {
    // One request reads at one instant. A lock that is still held was held at that instant, too.
    if (run.source.answers > 1) await validate();
    else await fenced?.(view, [], {});
    return outcome;
  }
  rivalry.claim(run);
  try {
    await send(view, [...conditions, ...outcome.writes], {});
    return outcome;
  } catch (error) {
    const isOfCondition = error instanceof QuoringError && error.failed instanceof Condition;
    if (isOfCondition || isPassing(error) || error instanceof LockLost) throw error;
    // Nothing was applied. The refused write may have come from an inconsistent view.
    await validate();
    return { error };
  }
}

/**
 * @template T
 * @param {View} base
 * @param {(tx: import("../types.js").Transaction) => T | Promise<T>} work
 * @param {import("../types.js").TransactOptions} options
 * @param {typeof txn} [fenced] Sends a transaction with the condition of a lock.
 * @returns {Promise<T>}
 */
export async function transact(base, work, options, fenced) {
  checks.callback(work, "the transaction");
  const { connection } = base;
  const { timeout = connection.timeoutMs, signal } = checks.options(options, ["timeout", "signal"]);
  const view = new TimedView(base, checks.milliseconds(timeout, "timeout", 1, 2 ** 30), signal);
  const [source, rivalry] = [new Source(view), new Rivalry(new Turn(connection))];
  /** @type {Conflict | undefined} */
  let conflict;
  let [isServed, hadWrites] = [false, false];
  try {
    do {
      connection.checkOpen(signal);
      rivalry.began = now();
      const run = new Run(source);
      let outcome;
      try {
        if (conflict) await source.beginAgain(hadWrites);
        outcome = await attempt(view, run, rivalry, work, fenced);
      } catch (error) {
        if (!signal?.aborted && error instanceof Conflict) {
          [conflict, hadWrites] = [error, run.written.length > 0];
          const pauseMs = rivalry.noteConflict(error, run);
          view.deadline = await rivalry.turn.wait(view.deadline, options.timeout ? 0 : view.timeoutMs, signal);
          await connection.pauseUntil(Math.min(now() + pauseMs, view.deadline), signal);
          continue;
        }
        outcome = { error };
      }
      isServed = "result" in outcome || !(signal?.aborted || isPassing(outcome.error));
      if ("result" in outcome) return outcome.result;
      // If conflicts have used the time up, they are the cause.
      if (!(conflict && outcome.error instanceof Unavailable && now() >= view.deadline)) throw outcome.error;
    } while (now() < view.deadline || signal?.aborted);
  } finally {
    rivalry.turn.leave(isServed);
  }
  const runs = rivalry.conflicts;
  const text = `the transaction still had a conflict at its deadline, after ${runs} runs in ${view.timeoutMs} ms`;
  throw Object.assign(new Conflict(`${text}: ${conflict?.message}`, { cause: conflict }), conflict);
}
