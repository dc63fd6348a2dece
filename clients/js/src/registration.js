// A cell that exists for as long as its process does.

import { get, waitFor, write } from "./cells.js";
import * as checks from "./checks.js";
import { Conflict, Forbidden, LeaseLost, Unauthorized } from "./errors.js";
import { MAX_PAUSE_MS } from "./failures.js";
import { Keeper } from "./lease.js";
import { ops } from "./ops.js";
import { now } from "./time.js";
import { View } from "./view.js";

/** @typedef {import("./connection.js").Connection} Connection */
/** @typedef {import("./ops.js").Operation} Operation */

export class Registration {
  /** @type {Keeper | null} The lease that has written the cell. */
  #writtenBy = null;
  /** The version of the cell that was seen last. */
  #version = 0n;
  #isOwn = false;
  #closing = new AbortController();
  #connection;
  #put;
  #keeper;

  /**
   * @param {Connection} connection
   * @param {Operation} put
   * @param {Keeper} keeper
   */
  constructor(connection, put, keeper) {
    this.#connection = connection;
    this.#put = put;
    this.#keeper = keeper;
  }

  /** @type {(connection: Connection, put: Operation, ttlMs: number, signal?: AbortSignal) => Promise<Registration>} */
  static async begin(connection, put, ttlMs, signal) {
    checks.size(put.operand, connection.maxValue);
    const registration = new Registration(connection, put, await Keeper.create(connection, ttlMs, signal));
    connection.resources.add(registration);
    try {
      await registration.#write(undefined, signal);
    } catch (error) {
      await registration.close();
      throw error;
    }
    registration.#run();
    return registration;
  }

  get registered() {
    return this.#isOwn && !this.#keeper.ended.aborted && this.#keeper.msLeft > 0;
  }

  async close() {
    this.#closing.abort();
    this.#connection.resources.delete(this);
    await this.#keeper.close();
  }

  /** @type {(version: bigint | undefined, signal?: AbortSignal) => Promise<void>} */
  async #write(version, signal) {
    const [keeper, { key, operand, contentType }] = [this.#keeper, this.#put];
    const put = ops.put(key, operand, { version, contentType, lease: keeper.id });
    const result = await write(new View(this.#connection), put, { signal });
    [this.#version, this.#writtenBy, this.#isOwn] = [result?.version ?? 0n, keeper, true];
  }

  async #run() {
    const [connection, { signal }] = [this.#connection, this.#closing];
    for (let hasWarned = false; !signal.aborted && !connection.isClosed; ) {
      try {
        await this.#keep();
        hasWarned = false;
      } catch (error) {
        if (error instanceof LeaseLost) this.#keeper.end();
        // The leases of a token end with its revocation, so the cell must be written again.
        if (error instanceof Unauthorized) [this.#isOwn, this.#writtenBy] = [false, null];
        if (signal.aborted || (this.#keeper.ended.aborted && this.#writtenBy)) continue;
        if (!hasWarned) connection.warn(`the registration of ${this.#put.key} has failed, and goes on: ${error}`);
        hasWarned = true;
        await connection.pauseUntil(now() + MAX_PAUSE_MS, signal);
      }
    }
  }

  /** Takes the next step that keeps the cell in place. */
  async #keep() {
    const [connection, keeper] = [this.#connection, this.#keeper];
    if (keeper.ended.aborted) {
      [this.#isOwn, this.#writtenBy] = [false, null];
      keeper.forget();
      this.#keeper = await Keeper.create(connection, keeper.ttlMs, this.#closing.signal);
      // `close` may have come meanwhile, and has then revoked only the lease before.
      if (this.#closing.signal.aborted) await this.#keeper.close();
    } else if (this.#writtenBy !== keeper) {
      await this.#takeBack(keeper.ended);
    } else {
      await this.#observe(keeper.ended);
    }
  }

  /**
   * Gives the cell to a new lease. The cell may still belong to the one that has ended, and would go with it.
   * @param {AbortSignal} signal
   */
  async #takeBack(signal) {
    let found;
    try {
      found = await get(new View(this.#connection), this.#put.key, signal);
    } catch (error) {
      if (!(error instanceof Forbidden)) throw error;
      return this.#write(undefined, signal);
    }
    if (found && !this.#hasOwnValue(found)) [this.#writtenBy, this.#version] = [this.#keeper, found.version];
    else await this.#write(found?.version ?? 0n, signal).catch(ignoreConflict);
  }

  /** @param {import("./values.js").Entry} entry */
  #hasOwnValue({ value }) {
    const { operand = new Uint8Array() } = this.#put;
    return value.length === operand.length && value.every((byte, at) => byte === operand[at]);
  }

  /** @param {AbortSignal} signal */
  async #observe(signal) {
    let found;
    try {
      found = await waitFor(this.#connection, this.#put.key, this.#version, signal);
    } catch (error) {
      if (!(error instanceof Forbidden)) throw error;
      // A token may write the cell and not read it. The lease alone keeps the cell then.
      return this.#connection.pauseUntil(Infinity, signal);
    }
    this.#isOwn = found !== null && this.#hasOwnValue(found);
    if (found) this.#version = found.version;
    else await this.#write(0n, signal).catch(ignoreConflict);
  }
}

/** @param {unknown} error After a conflict, the next read returns the other client's value. */
function ignoreConflict(error) {
  if (!(error instanceof Conflict)) throw error;
}
