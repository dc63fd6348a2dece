// Runs a function as a transaction, and again after each conflict.

import * as checks from "./checks.js";
import { Conflict, LockLost, QuoringError, Unavailable } from "./errors.js";
import { isPassing, MAX_PAUSE_MS } from "./failures.js";
import { Condition } from "./ops.js";
import { Run } from "./run.js";
import { now } from "./time.js";
import { txn } from "./transactions.js";
import { View } from "./view.js";

const FIRST_PAUSE_MS = 4;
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

/**
 * Commits a run, or validates its reads. It throws `Conflict` only if the function must run again.
 * @template T
 * @param {TimedView} view
 * @param {(tx: import("../types.js").Transaction) => T | Promise<T>} work
 * @param {typeof txn | undefined} fenced
 * @returns {Promise<{ result: T } | { error: unknown }>}
 */
async function attempt(view, work, fenced) {
  const [run, send] = [new Run(view), fenced ?? txn];
  const outcome = await run.perform(work, view.signal);
  if (run.reads.conflict) throw run.reads.conflict;
  const conditions = run.reads.conditions();
  const validate = async () => (fenced || conditions.length) && send(view, conditions, {});
  if ("error" in outcome || !outcome.writes.length) {
    if (fenced || run.reads.requests > 1) await validate();
    return outcome;
  }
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
  /** @type {Conflict | undefined} */
  let conflict;
  for (let runs = 1; ; runs++) {
    connection.checkOpen(signal);
    const began = now();
    const outcome = await attempt(view, work, fenced).catch((error) => {
      if (signal?.aborted || !(error instanceof Conflict)) return { error };
      conflict = error;
      return null;
    });
    if (outcome && "result" in outcome) return outcome.result;
    // If conflicts have used the time up, they are the cause.
    if (outcome && !(conflict && outcome.error instanceof Unavailable && now() >= view.deadline)) throw outcome.error;
    // A pause that is much shorter than a run would not separate the rivals.
    const pauseMs = Math.min(Math.max(FIRST_PAUSE_MS, now() - began) * 2 ** (runs - 1), MAX_PAUSE_MS) * Math.random();
    await connection.pauseUntil(Math.min(now() + pauseMs, view.deadline), signal);
    if (now() >= view.deadline && !signal?.aborted) {
      const text = `the transaction still had a conflict at its deadline, after ${runs} runs in ${view.timeoutMs} ms`;
      throw Object.assign(new Conflict(`${text}: ${conflict?.message}`, { cause: conflict }), conflict);
    }
  }
}
