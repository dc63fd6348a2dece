// A lock with a lease of its own, and the campaign for it.

import * as checks from "./checks.js";
import { jsonOf } from "./connection.js";
import { Conflict, Gone, Locked, LockLost, Refused, Unauthorized } from "./errors.js";
import { FIRST_PAUSE_MS, isPassing, MAX_PAUSE_MS } from "./failures.js";
import { checkTtl, Keeper } from "./lease.js";
import { ops } from "./ops.js";
import { now, onAbort } from "./time.js";
import { itemsAndOptions, txn } from "./transactions.js";
import { encode } from "./values.js";
import { untilChanged } from "./waiting.js";

/** @typedef {import("./view.js").View} View */
/** @typedef {import("../types.js").LockOptions} LockOptions */

const MAX_LOCK_TEXT_BYTES = 4096;
/** The pause before a lock is observed again after a refusal. */
const REFUSED_PAUSE_MS = 2000;

/** @type {(name: string) => string} */
export const lockPath = (name) => `/locks/${checks.tail(name, "the name of a lock")}`;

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
    this.lease = keeper.id;
    this.#view = view;
    this.#keeper = keeper;
    this.#observe();
  }

  get signal() {
    return this.#keeper.signal;
  }

  get lost() {
    return this.signal.aborted;
  }

  /** @param {unknown[]} args */
  async txn(...args) {
    const [items, options] = itemsAndOptions(args);
    // A repeat must reach the cluster, which alone knows the answer to the first call.
    if (this.lost && options.idempotencyKey === undefined) throw this.signal.reason;
    const fence = ops.ifLock(this.name, this.lease, this.token);
    try {
      return await txn(this.#view, [...items, fence], options);
    } catch (error) {
      if (!(error instanceof Conflict) || error.failed !== fence) throw error;
      this.#keeper.end();
      throw this.signal.reason;
    }
  }

  /** Keeps the lock until `release`, even if its client is closed before. */
  use() {
    this.#keeper.isInUse = true;
  }

  /** Gives the lock up as lost. It is free at `release`, or after its TTL. */
  resign() {
    this.#keeper.end();
  }

  release() {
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

/**
 * Waits for a lock in the order of arrival. A lease that ends in the queue is replaced.
 * @type {(view: View, name: string, options: LockOptions) => Promise<HeldLock>}
 */
export async function acquire(view, name, { value = "", ttl = "10s", wait, signal }) {
  const [{ connection }, path, ttlMs] = [view, lockPath(name), checkTtl(ttl)];
  const body = encode(checks.text(value, "the value of a lock", MAX_LOCK_TEXT_BYTES));
  const waitMs = wait === undefined ? Infinity : checks.milliseconds(wait, "wait", 0);
  const until = now() + waitMs;
  /** @type {Keeper | undefined} */
  let keeper;
  try {
    for (;;) {
      const began = now();
      try {
        if (!keeper || keeper.ended.aborted) {
          keeper?.forget();
          keeper = await Keeper.create(connection, ttlMs, signal);
        }
        // A repeat with the same lease changes nothing, so the request needs no key.
        const request = { method: "PUT", path, query: { lease: keeper.id }, body, signal };
        const { token } = jsonOf(await (waitMs ? connection.endure(request, until) : connection.call(request)));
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
  held.use();
  try {
    const result = await work(held);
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
      return await holding(held, lead);
    } catch (error) {
      view.connection.checkOpen(signal);
      if (!(error instanceof LockLost) && !isPassing(error)) throw error;
      view.connection.warn(`the lead of "${name}" is over, and the client campaigns again: ${error}`);
    } finally {
      undo();
    }
    await view.connection.pauseUntil(began + MAX_PAUSE_MS, signal);
  }
}
