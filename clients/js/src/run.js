// One run of a function: the calls of its `tx`, which show the store with the run's own writes on top.

import * as checks from "./checks.js";
import { isPassing } from "./failures.js";
import { ops } from "./ops.js";
import { cellOf, MAX_LIMIT, Range } from "./ranges.js";
import { idOf, Reads } from "./reads.js";
import { unlessAborted } from "./time.js";
import { entryAfter, followedBy, keepingLifetime, mayBeRefused, needStored, rowsAfter } from "./writes.js";

/** @typedef {import("./ops.js").Operation} Operation */
/** @typedef {import("../types.js").Transaction} Transaction */
/** @typedef {import("./ranges.js").Cell} Cell */
/** @typedef {import("./rows.js").RowOperation} RowOperation */

const ARGUMENTS = {
  ...{ getMany: 1, row: 2, list: 2, keys: 2, rows: 3 },
  ...{ put: 3, delete: 1, deleteRow: 2, touch: 2, add: 3, append: 3, merge: 3 },
};

export class Run {
  /** @type {Map<string, Operation[]>} No array changes, so a read keeps the writes from the time of its call. */
  #writes = new Map();
  /**
   * The deleted rows, each with those earlier writes of its cells that may be refused. All of `#writes` follows them.
   * @type {Map<string, { before: Operation[], deletion: RowOperation }>}
   */
  #deletions = new Map();
  /** @type {Set<Promise<unknown>>} */
  #pending = new Set();
  /** @type {{ error: unknown } | null} What forbids a commit, even if the function has caught it. */
  #failure = null;
  #hasEnded = false;
  #maxValue;

  /** @param {import("./source.js").Source} source */
  constructor(source) {
    this.source = source;
    this.reads = new Reads(source);
    this.#maxValue = source.view.connection.maxValue;
  }

  /** @returns {import("./ranges.js").Target[]} */
  get written() {
    /** @type {import("./ranges.js").Target[]} */
    const targets = Array.from(this.#writes.values(), ([{ key }]) => cellOf(key));
    for (const { deletion } of this.#deletions.values()) targets.push([deletion.table, deletion.row]);
    return targets;
  }

  get hasMetOutage() {
    return isPassing(this.#failure?.error);
  }

  /**
   * Calls the function, and returns what is yet to be validated. It throws only the signal's reason.
   * @template T
   * @param {(tx: Transaction) => T | Promise<T>} work
   * @param {AbortSignal | undefined} signal
   * @returns {Promise<{ result: T, writes: (Operation | RowOperation)[] } | { error: unknown }>}
   */
  async perform(work, signal) {
    let outcome;
    try {
      const result = await unlessAborted(Promise.resolve(work(this.#calls())), signal);
      if (Object.prototype.toString.call(result).endsWith("Generator]")) {
        throw new TypeError("a generator would run only after its transaction has ended; return an array");
      }
      const deletions = Array.from(this.#deletions.values(), ({ before, deletion }) => [...before, deletion]);
      outcome = { result, writes: [...deletions, ...this.#writes.values()].flat() };
    } catch (error) {
      outcome = { error };
    }
    this.#hasEnded = true;
    if (signal?.aborted) throw signal.reason;
    if (this.#pending.size) {
      // The result may contain the promise of a read. And in `keys.forEach(async …)`, writes follow these reads: the
      // timer lets them fail the run before a part of it is committed.
      await unlessAborted(Promise.all(this.#pending), signal);
      await new Promise((resolve) => setTimeout(resolve));
    }
    // The function may have taken an outage for a missing key.
    if (this.#failure && this.hasMetOutage) return this.#failure;
    return "error" in outcome ? { error: outcome.error } : (this.#failure ?? outcome);
  }

  #calls() {
    /** @type {Transaction} */
    const tx = {
      get: (key) => this.#read(() => this.#get(key)),
      getMany: (keys) => this.#read(() => Promise.all(checks.keys(keys).map((key) => this.#get(key)))),
      row: (table, row) => this.#read(() => this.#row(ops.row(table, row))),
      list: (prefix, options) => this.#read(() => this.#list(ops.list(prefix, options))),
      keys: (prefix, options) => this.#read(() => this.#list(ops.keys(prefix, options))),
      rows: (table, prefix, options) => this.#read(() => this.#list(ops.rows(table, prefix, options))),
      put: (key, value, options = {}) => {
        const { ttl, lease, expiresAt } = checks.options(options, ["ttl", "lease", "expiresAt", "contentType"]);
        const keepsLifetime = [ttl, lease, expiresAt].every((option) => option === undefined);
        this.#write(ops.put(key, value, { ...options, ttl: ttl ?? undefined }), keepsLifetime);
      },
      delete: (key) => this.#write(ops.delete(key)),
      deleteRow: (table, row) => this.#deleteRow(ops.deleteRow(table, row)),
      touch: (key, ttl) => this.#write(ops.touch(key, ttl)),
      add: (key, by, options = {}) => this.#write(ops.add(key, by, checks.options(options, ["min", "max", "ttl"]))),
      append: (key, value, options = {}) => this.#write(ops.append(key, value, checks.options(options, ["ttl"]))),
      merge: (key, patch, options = {}) => this.#write(ops.merge(key, patch, checks.options(options, ["ttl"]))),
    };
    checks.refuseSurplus(tx, ARGUMENTS);
    return tx;
  }

  #lateUse() {
    const error = new Error("tx was used after its function had ended; await all work that uses it");
    this.#failure ??= { error };
    return error;
  }

  /** @type {<T>(read: () => Promise<T>) => Promise<T>} */
  #read(read) {
    if (this.#hasEnded) return Promise.reject(this.#lateUse());
    const result = (async () => await read())();
    // This also handles the rejection of a read that the function awaits later, or never.
    const ended = result.catch((error) => {
      this.#failure ??= { error };
    });
    this.#pending.add(ended);
    ended.then(() => this.#pending.delete(ended));
    return result;
  }

  /** @type {(cell: Cell) => Operation[]} A cell of a deleted row begins with its own deletion. */
  #writesOf(cell) {
    const isDeleted = this.#deletions.size > 0 && this.#deletions.has(idOf([cell[0], cell[1]]));
    return this.#writes.get(idOf(cell)) ?? (isDeleted ? [ops.delete(cell)] : []);
  }

  /** @param {Operation} write */
  #write(write, keepsLifetime = false) {
    if (this.#hasEnded) throw this.#lateUse();
    checks.size(write.operand, this.#maxValue);
    const cell = cellOf(write.key);
    const [earlier, wasRead] = [this.#writesOf(cell), Boolean(this.reads.versionOf(cell))];
    this.#writes.set(idOf(cell), keepsLifetime ? keepingLifetime(earlier, write, wasRead) : followedBy(earlier, write));
  }

  /** @param {RowOperation} deletion */
  #deleteRow(deletion) {
    if (this.#hasEnded) throw this.#lateUse();
    const { table, row } = deletion;
    const before = this.#deletions.get(idOf([table, row]))?.before ?? [];
    for (const [id, writes] of this.#writes) {
      const cell = cellOf(writes[0].key);
      if (cell[0] !== table || cell[1] !== row) continue;
      if (mayBeRefused(writes)) before.push(...writes);
      this.#writes.delete(id);
    }
    this.#deletions.set(idOf([table, row]), { before, deletion });
  }

  /** @param {import("../types.js").Key} key */
  async #get(key) {
    const cell = cellOf(checks.key(key));
    const writes = this.#writesOf(cell);
    return entryAfter(cell[1], needStored(writes) ? await this.reads.get(cell) : null, writes, true);
  }

  /** @param {RowOperation} read */
  async #row(read) {
    const own = this.#ownIn(Range.ofRow(read.table, read.row));
    const isOwn = own.deleted.size > 0 && !own.writes.some(needStored);
    return rowsAfter(isOwn ? [] : await this.reads.range(read), own, true).next().value?.columns ?? null;
  }

  /** @param {import("./ranges.js").ListOperation} list */
  async #list(list) {
    const [{ limit = Infinity, reverse, values }, own] = [list, this.#ownIn(new Range(list.bounds))];
    // Each own deletion may take an item away, so with this many the stored items fill the limit.
    const deletions = own.deleted.size + own.writes.filter((all) => all.some(({ kind }) => kind === "delete")).length;
    list.limit = limit + deletions > MAX_LIMIT ? undefined : limit + deletions;
    const rows = [];
    for (const row of rowsAfter(await this.reads.range(list), own, values, reverse)) {
      if (rows.push(row) === limit) break;
    }
    return list.itemsOf(rows);
  }

  /** @type {(range: Range) => import("./writes.js").Own} */
  #ownIn(range) {
    const deletions = Array.from(this.#deletions.values(), ({ deletion }) => deletion);
    return {
      writes: [...this.#writes.values()].filter(([{ key }]) => range.has(cellOf(key))),
      deleted: new Set(deletions.filter(({ table, row }) => range.has([table, row])).map(({ row }) => row)),
    };
  }
}
