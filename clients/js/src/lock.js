// A lock with a lease of its own, and the campaign for it.

import * as checks from "./checks.js";
import { jsonOf } from "./connection.js";
import {
  BatchFailed,
  Conflict,
  Gone,
  LeaseLost,
  Locked,
  LockLost,
  QuoringError,
  Refused,
  Unauthorized,
} from "./errors.js";
import { FIRST_PAUSE_MS, isPassing, MAX_PAUSE_MS } from "./failures.js";
import { checkTtl, Keeper } from "./lease.js";
import { ops } from "./ops.js";
import { now, onAbort } from "./time.js";
import { transact } from "./transact.js";
import { itemsAndOptions, txn } from "./transactions.js";
import { encode } from "./values.js";
import { untilChanged } from "./waiting.js";

/** @typedef {import("./view.js").View} View */
/** @typedef {import("../types.js").LockOptions} LockOptions */

const MAX_LOCK_TEXT_BYTES = 4096;
/** The pause before a lock is observed again after a refusal. */
const REFUSED_PAUSE_MS = 2000;
/** A contender far back in the queue polls rarely, because each poll is a write that delays the handovers. */
const POLL_MS_PER_PLACE = 100;
const MAX_STACK_FRAMES = 200;

/** @type {(name: string) => string} */
export const lockPath = (name) => `/locks/${checks.tail(name, "the name of a lock")}`;

/** @type {(error: any) => any[]} Returns the errors for which an error stands. */
function leavesOf(error) {
  if (error instanceof AggregateError && error.errors.length) return error.errors.flatMap(leavesOf);
  if (error?.name === "SuppressedError") return [error.error, error.suppressed].flatMap(leavesOf);
  if (error?.name === "AbortError" && error.cause instanceof QuoringError) return [error.cause];
  if (!(error instanceof BatchFailed)) return [error];
  return error.results.filter((result) => result instanceof QuoringError && result.status !== 424);
}

export class HeldLock {
  isReleased = false;
  #view;
  #keeper;

  /**
   * @param {View} view
   * @param {string} name
   * @param {bigint} token
   * @param {Keeper} keeper
   */
  constructor(view, name, token, keeper) {
    this.name = name;
    this.token = token;
    keeper.soleLock = lockPath(name);
    // A copy of the lock's members has the lease too, and so does a proxy, which has no private members.
    const get = Object.getOwnPropertyDescriptor(HeldLock.prototype, "lease")?.get?.bind(this);
    const member = { enumerable: true, configurable: true };
    Object.defineProperty(this, "lease", {
      ...member,
      get,
      set(value) {
        Object.defineProperty(this, "lease", { ...member, value, writable: true });
      },
    });
    this.#view = view;
    this.#keeper = keeper;
    this.#observe();
  }

  get lease() {
    this.#keeper.soleLock = undefined;
    return this.#keeper.id;
  }

  get signal() {
    return this.#keeper.signal;
  }

  get lost() {
    return this.signal.aborted;
  }

  /** @param {unknown[]} args */
  async txn(...args) {
    return this.#fenced(this.#view, ...itemsAndOptions(args));
  }

  /** @type {import("../types.js").HeldLock["transact"]} */
  async transact(work, options = {}) {
    if (this.lost) throw this.signal.reason;
    return transact(this.#view, work, options, (...call) => this.#fenced(...call));
  }

  /** @type {typeof txn} */
  async #fenced(view, items, options) {
    // A repeat must reach the cluster, which alone knows the answer to the first call.
    if (this.lost && options.idempotencyKey === undefined) throw this.signal.reason;
    const fence = ops.ifLock(this.name, this.#keeper.id, this.token);
    try {
      return await txn(view, [...items, fence], options);
    } catch (error) {
      if (!(error instanceof Conflict) || error.failed !== fence) throw error;
      this.#keeper.end();
      throw this.signal.reason;
    }
  }

  /** The name under which the lock's function stands in a stack trace. */
  get #frame() {
    return `holding_${this.#keeper.id.replace(/\W/g, "_")}_`;
  }

  /**
   * Runs a function, and keeps the lock until `release`, even if its client is closed before.
   * @type {<T>(work: (held: HeldLock) => T | Promise<T>) => Promise<T>}
   */
  use(work) {
    this.#keeper.isInUse = true;
    this.#view.connection.locks.set(this.name, this);
    return { [this.#frame]: async () => await work(this) }[this.#frame]();
  }

  /**
   * Whether the lock's function awaits the code that asks. The stack traces of V8 follow the chain of `await`.
   * `AsyncLocalStorage` would slow down every promise, and would also count work that the function has merely begun.
   */
  get awaitsCaller() {
    const [limit, format] = [Reflect.get(Error, "stackTraceLimit"), Reflect.get(Error, "prepareStackTrace")];
    // A host's own format, such as one for source maps, may leave out the word "async".
    Reflect.set(Error, "prepareStackTrace", undefined);
    Reflect.set(Error, "stackTraceLimit", MAX_STACK_FRAMES);
    const { stack } = new Error();
    Reflect.set(Error, "stackTraceLimit", limit);
    Reflect.set(Error, "prepareStackTrace", format);
    return !this.lost && new RegExp(`at async \\S*${this.#frame}`).test(`${stack}`);
  }

  /**
   * Returns whether a loss or an outage explains all of an error. Any other part must reach the application.
   * @type {(error: unknown) => Promise<boolean>}
   */
  async isEndOfTerm(error) {
    const rest = leavesOf(error).filter((leaf) => !isPassing(leaf) && !(leaf instanceof LockLost));
    if (this.isReleased || !rest.length) return !rest.length;
    // A write may learn of the loss before the lock does. But it may also speak of another lease.
    if (!this.lost && rest.some((leaf) => leaf instanceof LeaseLost)) await this.#keeper.verify();
    return this.lost && rest.every((leaf) => leaf instanceof QuoringError || leaf?.name === "AbortError");
  }

  /** Gives the lock up as lost. It is free at `release`, or after its TTL. */
  resign() {
    this.#keeper.end();
  }

  release() {
    const { locks } = this.#view.connection;
    if (locks.get(this.name) === this) locks.delete(this.name);
    [this.isReleased, this.#keeper.isInUse] = [true, false];
    return this.#keeper.close();
  }

  /** Notices if another client breaks the lock. */
  async #observe() {
    const [{ connection }, { signal }] = [this.#view, this];
    for (let hasWarned = false; !signal.aborted && !connection.isClosed; hasWarned = true) {
      try {
        await untilChanged(connection, lockPath(this.name), this.token, signal);
        this.#keeper.end();
      } catch (error) {
        // The locks of a token end with its revocation.
        if (error instanceof Unauthorized || signal.aborted || connection.isClosed) return this.#keeper.end();
        if (!hasWarned) connection.warn(`cannot see whether the lock "${this.name}" is taken away: ${error}`);
        await connection.pauseUntil(now() + REFUSED_PAUSE_MS, signal);
      }
    }
  }
}

checks.refuseSurplus(HeldLock.prototype, { transact: 2 });

/**
 * Waits for a lock in the order of arrival. A lease that ends in the queue is replaced.
 * @type {(view: View, name: string, options: LockOptions) => Promise<HeldLock>}
 */
export async function acquire(view, name, { value = "", ttl = "10s", wait, signal }) {
  const [{ connection }, path, ttlMs] = [view, lockPath(name), checkTtl(ttl)];
  const body = encode(checks.text(value, "the value of a lock", MAX_LOCK_TEXT_BYTES));
  const waitMs = wait === undefined ? Infinity : checks.milliseconds(wait, "wait", 0);
  const since = now();
  const until = since + waitMs;
  /** @type {Keeper | undefined} */
  let keeper;
  try {
    for (let pollMs = 0; ; ) {
      const began = now();
      try {
        if (!keeper || keeper.ended.aborted) {
          keeper?.forget();
          keeper = await Keeper.create(connection, ttlMs, signal);
        }
        // The caller's `await` is in place only after this function's first one.
        const own = waitMs === Infinity ? connection.locks.get(name) : undefined;
        if (own && (!signal || signal === own.signal) && own.awaitsCaller) {
          throw new Error(`this function already holds the lock "${name}", and would wait for itself`);
        }
        // A repeat with the same lease changes nothing, so the request needs no key.
        const request = { method: "PUT", path, query: { lease: keeper.id }, body, signal, pollMs };
        const answer = await (waitMs ? connection.endure(request, since, until) : connection.call(request));
        const { token, ahead = 0 } = jsonOf(answer);
        pollMs = ahead * POLL_MS_PER_PLACE;
        const loss = () => new LockLost(`the lock "${name}" with the token ${token} is not held any more`);
        if (token !== undefined && keeper.rely(loss)) return new HeldLock(view, name, BigInt(token), keeper);
      } catch (error) {
        if (signal?.aborted) throw error;
        // A 409 says that somebody has removed the lease from the queue.
        const goesOn = isPassing(error) || (keeper && error instanceof Refused);
        if (error instanceof Gone) keeper?.end();
        else if (!goesOn || !connection.hasAnswered || now() >= until) throw error;
        else await connection.pauseUntil(began + MAX_PAUSE_MS, signal);
      }
      if (now() >= until) throw new Locked(`the lock "${name}" was not granted within ${waitMs} ms`);
      await connection.pauseUntil(began + FIRST_PAUSE_MS, signal);
    }
  } catch (error) {
    // During an outage a revocation takes long, and a caller that has aborted wants no wait.
    const closed = keeper?.close();
    if (!signal?.aborted) await closed;
    throw error;
  }
}

/**
 * Runs work with a lock, and releases the lock. Throws `LockLost` if the work has returned after a loss.
 * @type {<T>(held: HeldLock, work: (held: HeldLock) => T | Promise<T>) => Promise<T>}
 */
export async function holding(held, work) {
  try {
    const result = await held.use(work);
    if (held.lost && !held.isReleased) throw held.signal.reason;
    return result;
  } catch (error) {
    // Node's own waits wrap the reason of their signal.
    const isWrapped = error instanceof Error && error.name === "AbortError" && error.cause instanceof LockLost;
    throw isWrapped ? error.cause : error;
  } finally {
    await held.release();
  }
}

/**
 * @template T
 * @param {View} view
 * @param {string} name
 * @param {LockOptions} options
 * @param {(held: HeldLock) => T | Promise<T>} lead
 * @returns {Promise<T>}
 */
export async function campaign(view, name, options, lead) {
  const { signal } = options;
  for (;;) {
    const held = await acquire(view, name, options);
    const began = now();
    // `lead` hears of the campaign's end as it does of a loss. The lock stays until `lead` has ended.
    const undo = onAbort(signal, () => held.resign());
    try {
      const result = await held.use(lead);
      if (held.lost && !held.isReleased) throw held.signal.reason;
      return result;
    } catch (error) {
      if (!(await held.isEndOfTerm(error))) throw error;
      view.connection.checkOpen(signal);
      view.connection.warn(`the lead of "${name}" is over, and the client campaigns again: ${error}`);
    } finally {
      undo();
      await held.release();
    }
    await view.connection.pauseUntil(began + MAX_PAUSE_MS, signal);
  }
}
