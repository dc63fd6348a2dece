// Runs a function as a transaction, and again after each conflict.

import { Call, currentScope } from "./calls.js";
import * as checks from "./checks.js";
import { Conflict, LockLost, QuoringError, Unavailable } from "./errors.js";
import { Failure, isPassing } from "./failures.js";
import { Condition } from "./ops.js";
import { explain, MAX_SPOILED_RUNS, OutsideWrites } from "./outside.js";
import { Rivalry } from "./rivalry.js";
import { Run } from "./run.js";
import { Source } from "./source.js";
import { now } from "./time.js";
import { txn } from "./transactions.js";
import { View } from "./view.js";

/** A commit that began with less time would often end in doubt. */
const MIN_REQUEST_MS = 2000;

/** @type {(call: Call, why?: string) => Unavailable} */
const timedOut = (call, why = "") =>
  new Unavailable(`the transaction has not ended within its timeout of ${call.ms} ms${why}`);

/** A view whose requests are linearizable, and share one clock and one signal. */
class TimedView extends View {
  /** @type {Unavailable | undefined} What its requests throw once the time is over. */
  late;

  /**
   * @param {View} view
   * @param {import("./calls.js").Scope} scope Each request carries it, because a browser has no context.
   * @param {AbortSignal | undefined} signal
   */
  constructor({ connection, session }, scope, signal) {
    super(connection, undefined, session);
    this.scope = scope;
    this.signal = signal;
  }

  /** @type {View["send"]} */
  async send(request) {
    const [{ scope, signal }, { call }] = [this, this.scope];
    const leftMs = call.left();
    if (leftMs <= 0) {
      this.late ??= timedOut(call);
      throw this.late;
    }
    const endRequest = call.requesting();
    try {
      return await super.send(Object.assign(request, { scope, signal, timeoutMs: Math.max(leftMs, MIN_REQUEST_MS) }));
    } catch (thrown) {
      if (!signal?.aborted && isPassing(thrown instanceof Failure ? thrown.error : thrown)) call.overdueAt = now();
      throw thrown;
    } finally {
      endRequest();
    }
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
  if (run.hasMetOutage) return outcome;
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
  const [ms, around] = [checks.milliseconds(timeout, "timeout", 1, 2 ** 30), currentScope()];
  const call = new Call(ms, options.timeout === undefined, around?.call);
  const view = new TimedView(base, { call, runs: around?.runs ?? [], isTransaction: true }, signal);
  const rivalry = new Rivalry(view, call);
  const [source, keys] = [new Source(rivalry), new Set()];
  /** @type {Conflict | undefined} */
  let conflict;
  let [isServed, hadWrites, wroteOutside, spoiledRuns, unseenRuns] = [false, false, false, 0, 0];
  connection.functions++;
  try {
    // All calls of a burst are counted before the first function runs.
    await undefined;
    for (let hasTime = true; hasTime; ) {
      connection.checkOpen(signal);
      const run = new Run(source);
      const outside = new OutsideWrites(run.reads, connection.seeds, keys, spoiledRuns === MAX_SPOILED_RUNS);
      const scope = { call, runs: [...view.scope.runs, outside], isTransaction: false };
      // In Node 20, a context costs a tenth of a transaction. A first run needs one only for the sake of a queue.
      const isSeen = conflict || around || connection.isCrowded || base.session?.turn.isCrowded(connection.functions);
      let outcome;
      rivalry.beginRun(Boolean(isSeen));
      // Without a context, any call that waits may be one that this run has made.
      const endWait = isSeen ? undefined : call.waiting(connection, true);
      try {
        if (conflict) await source.beginAgain(hadWrites, wroteOutside);
        outcome = await attempt(view, run, rivalry, isSeen ? (tx) => call.enter(scope, () => work(tx)) : work, fenced);
      } catch (error) {
        if (!signal?.aborted && error instanceof Conflict) conflict = error;
        else outcome = { error };
      }
      outside.end();
      endWait?.();
      if (outcome) {
        // A function that refuses a sold-out order moves its line on, too.
        isServed = "result" in outcome || !(signal?.aborted || isPassing(outcome.error));
        if ("result" in outcome) return outcome.result;
        if (conflict && view.late && outcome.error === view.late) break;
        throw outcome.error;
      }
      const spoilers = [...outside.spoilers.values()];
      // A first run without a context counts as spoiled if the second one is.
      [spoiledRuns, unseenRuns] = [spoiledRuns + (spoilers.length ? 1 + unseenRuns : 0), isSeen ? 0 : 1];
      // A function may run further functions, so it gets a last run, in which such a commit is refused.
      if (spoilers.length && spoiledRuns >= MAX_SPOILED_RUNS + Number(spoilers.every((it) => it.isTransaction))) {
        isServed = true;
        throw Object.assign(new Conflict(explain(spoilers[0])), { failed: spoilers[0].failed });
      }
      [hadWrites, wroteOutside] = [run.written.length > 0, outside.hasAny];
      hasTime = await rivalry.afterConflict(run);
    }
    connection.checkOpen(signal);
    if (rivalry.hasMetOutage()) {
      throw timedOut(call, ": the cluster was late in answering it, or the functions that it has waited for");
    }
  } finally {
    rivalry.turn.end(isServed);
    call.end();
    connection.functions--;
  }
  const text = `the transaction still had a conflict at its deadline, after ${rivalry.conflicts} runs in ${ms} ms`;
  throw Object.assign(new Conflict(`${text}: ${conflict?.message}`, { cause: conflict }), conflict);
}
