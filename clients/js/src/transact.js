// Runs a function as a transaction, and again after each conflict.

import * as checks from "./checks.js";
import { Conflict, LockLost, QuoringError, Unavailable } from "./errors.js";
import { isPassing } from "./failures.js";
import { Condition } from "./ops.js";
import { Rivalry } from "./rivalry.js";
import { Run } from "./run.js";
import { Source } from "./source.js";
import { now } from "./time.js";
import { txn } from "./transactions.js";
import { View } from "./view.js";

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
 * @param {Run} run
 * @param {Rivalry} rivalry
 * @param {(tx: import("../types.js").Transaction) => T | Promise<T>} work
 * @param {typeof txn | undefined} fenced
 * @returns {Promise<{ result: T } | { error: unknown }>}
 */
async function attempt(view, run, rivalry, work, fenced) {
  const send = fenced ?? txn;
  const outcome = await run.perform((tx) => rivalry.turn.run(() => work(tx)), view.signal);
  if (run.reads.conflict) throw run.reads.conflict;
  const conditions = run.reads.conditions();
  const validate = async () => (fenced || conditions.length) && send(view, conditions, {});
  if ("error" in outcome || !outcome.writes.length) {
    // One request reads at one instant. A lock that is still held was held at that instant, too.
    if (run.source.answers > 1) await validate();
    else await fenced?.(view, [], {});
    return outcome;
  }
  await rivalry.beforeCommit(run);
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
  const rivalry = new Rivalry(view, options.timeout === undefined);
  const source = new Source(rivalry);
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
          await rivalry.afterConflict(error, run);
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
    rivalry.turn.end(isServed);
  }
  const runs = rivalry.conflicts;
  const text = `the transaction still had a conflict at its deadline, after ${runs} runs in ${view.timeoutMs} ms`;
  throw Object.assign(new Conflict(`${text}: ${conflict?.message}`, { cause: conflict }), conflict);
}
