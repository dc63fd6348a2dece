// A lease that renews itself, and tells when it is lost.
//
// The cluster counts a TTL from the arrival of a renewal. The client counts it from the sending, less a margin for the
// cluster's clocks, so it gives the lease up first. For example, a renewal of 10 s is sent at 0 s and arrives at 3 s.
// If no other one succeeds, the client reports the loss at 9.8 s, and the cluster ends the lease at 13 s.

import * as checks from "./checks.js";
import { jsonOf } from "./connection.js";
import { LeaseLost, QuoringError, Unauthorized } from "./errors.js";
import { MAX_PAUSE_MS } from "./failures.js";
import { now } from "./time.js";

/** @typedef {import("./connection.js").Connection} Connection */

const RENEWALS_PER_TTL = 3;
/** The most by which a node's wrong clock shortens a lease. */
const CLOCK_MARGIN_MS = 200;
/** After an outage, a lease has 15 s at most, so no attempt at a renewal, and no pause, may be longer than this. */
const MAX_RENEWAL_MS = 5000;
const MIN_REVOCATION_MS = 3000;
/** The time for releasing a lock ahead of its lease. The revocation frees the lock in any case. */
const RELEASE_MS = 1000;

/** @type {(ttl: unknown) => number} */
export const checkTtl = (ttl) => checks.milliseconds(ttl, "ttl", 1000, 24 * 3_600_000);

/** @type {(lease: string) => string} */
export const leasePath = (lease) => `/leases/${checks.segment(lease, "the id of a lease")}`;

/**
 * Returns the id of a new lease, and when it was asked for. Without an idempotency key, any shard that is up can take
 * the lease. An unused lease expires.
 * @type {(connection: Connection, ttlMs: number, signal?: AbortSignal) => Promise<[string, number]>}
 */
export async function grant(connection, ttlMs, signal) {
  const answer = await connection.call({ method: "POST", path: "/leases", query: { ttl: `${ttlMs}ms` }, signal });
  return [jsonOf(answer).id, answer.sent];
}

/**
 * A repeat does no harm, and a key would leave a record in the shard for each renewal.
 * @type {(lease: string, ttlMs: number) => import("./connection.js").Request}
 */
export const renewal = (lease, ttlMs) => ({
  method: "PATCH",
  path: leasePath(lease),
  query: { ttl: `${ttlMs}ms` },
  lane: "renewal",
});

/** @type {(error: unknown) => boolean} */
const isNotFound = (error) => error instanceof QuoringError && error.kind === "not-found";

/** Renews a lease in the background. */
export class Keeper {
  /** Whether renewals end at a loss. Others wait for a lock, so a holder that has lost it must not keep it. */
  #givesUp = false;
  /** Whether a function of the application runs under the lease's lock. Its end releases the lock. */
  isInUse = false;
  /** @type {string | undefined} The path of the lease's lock, until the application learns the id. */
  soleLock;
  #loss = new AbortController();
  /** @type {() => Error} */
  #describeLoss = () => new LeaseLost(`the lease ${this.id} has ended, or was not renewed in time`);
  #end = new AbortController();
  #isRevoked = false;
  /** @type {number | undefined} */
  #timer;
  #renewedAt = 0;
  #connection;

  /**
   * @param {Connection} connection
   * @param {number} ttlMs
   * @param {[string, number]} granted
   */
  constructor(connection, ttlMs, [id, sent]) {
    this.id = id;
    this.ttlMs = ttlMs;
    this.#connection = connection;
    connection.resources.add(this);
    this.#noteRenewal(sent);
    this.#run();
  }

  /** @type {(connection: Connection, ttlMs: number, signal?: AbortSignal) => Promise<Keeper>} */
  static async create(connection, ttlMs, signal) {
    const keeper = new Keeper(connection, ttlMs, await grant(connection, ttlMs, signal));
    if (connection.isClosed) await keeper.close();
    connection.checkOpen();
    return keeper;
  }

  get msLeft() {
    return this.#renewedAt + this.ttlMs - CLOCK_MARGIN_MS - now();
  }

  /** Is aborted once the lease is of no further use: it is over, or is being revoked. */
  get ended() {
    return this.#end.signal;
  }

  /** Is aborted at the loss. A timer may be late, so the clock is asked, too. */
  get signal() {
    if (this.msLeft <= 0) this.#lose();
    return this.#loss.signal;
  }

  #lose() {
    if (!this.#loss.signal.aborted) this.#loss.abort(this.#describeLoss());
    if (this.#givesUp) this.#end.abort();
  }

  /**
   * Returns whether the lease is safe now, and if so, makes the next loss final. An earlier lapse does not count,
   * because a lease never comes back to life.
   * @param {() => Error} describeLoss
   */
  rely(describeLoss) {
    if (this.ended.aborted || this.msLeft <= 0) return false;
    [this.#loss, this.#describeLoss, this.#givesUp] = [new AbortController(), describeLoss, true];
    return true;
  }

  end() {
    clearTimeout(this.#timer);
    this.#end.abort();
    this.#lose();
  }

  /** @param {number} sent */
  #noteRenewal(sent) {
    this.#renewedAt = sent;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#lose(), this.msLeft);
  }

  async #run() {
    const [connection, signal, intervalMs] = [this.#connection, this.ended, this.ttlMs / RENEWALS_PER_TTL];
    const patienceMs = Math.min(intervalMs, connection.timeoutMs / 2, MAX_RENEWAL_MS);
    const request = { ...renewal(this.id, this.ttlMs), signal, patienceMs, timeoutMs: 3 * patienceMs };
    for (let [due, hasWarned] = [this.#renewedAt + intervalMs, false]; ; ) {
      await connection.pauseUntil(due, signal);
      try {
        const { sent } = await connection.call(request);
        // A loss must be noted before the renewal hides it.
        if (this.msLeft <= 0) this.#lose();
        if (signal.aborted) return this.end();
        this.#noteRenewal(sent);
        [due, hasWarned] = [sent + intervalMs, false];
      } catch (error) {
        if (signal.aborted || connection.isClosed || isNotFound(error)) return this.end();
        // The leases of a token end with its revocation.
        if (error instanceof Unauthorized) this.#lose();
        if (!hasWarned) connection.warn(`the lease ${this.id} was not renewed, and the client keeps trying: ${error}`);
        [due, hasWarned] = [now() + Math.min(intervalMs / 4, MAX_PAUSE_MS), true];
      }
    }
  }

  /** Ends the lease unless the cluster confirms it now. */
  async verify() {
    await this.#connection.call({ ...renewal(this.id, this.ttlMs), signal: this.ended }).catch(() => this.end());
  }

  async revoke() {
    const [connection, lock] = [this.#connection, this.signal.aborted ? undefined : this.soleLock];
    this.end();
    if (this.#isRevoked) return;
    // The next holder need not wait for the revocation, unless cells must vanish with the lock.
    if (lock && !connection.isClosed) {
      const release = { method: "DELETE", path: lock, query: { lease: this.id } };
      const releaseMs = Math.min(RELEASE_MS, connection.timeoutMs / 2);
      await connection.call({ ...release, timeoutMs: releaseMs, lane: "revocation" }).catch(() => {});
    }
    // The lease ends by itself after its TTL, so a longer attempt would gain nothing.
    const timeoutMs = Math.min(connection.timeoutMs, Math.max(this.ttlMs, MIN_REVOCATION_MS));
    const request = { method: "DELETE", path: leasePath(this.id), timeoutMs };
    await connection.call({ ...request, lane: "revocation" }).catch((error) => {
      if (!isNotFound(error)) throw error;
    });
    this.forget();
  }

  forget() {
    this.#isRevoked = true;
    this.#connection.resources.delete(this);
  }

  /** Revokes the lease if the cluster can be reached. Otherwise the lease expires. */
  async close() {
    if (this.isInUse) return this.end();
    await this.revoke().catch(() => this.forget());
  }
}

export class Lease {
  #keeper;

  /** @param {Keeper} keeper */
  constructor(keeper) {
    this.id = keeper.id;
    this.#keeper = keeper;
  }

  get signal() {
    return this.#keeper.signal;
  }

  get lost() {
    return this.signal.aborted;
  }

  revoke() {
    return this.#keeper.revoke();
  }
}
