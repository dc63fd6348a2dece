// One run of a function: the calls of its `tx`, which show the store with the run's own writes on top.

import * as checks from "./checks.js";
import { isPassing } from "./failures.js";
import { ops } from "./ops.js";
import { cellOf, MAX_LIMIT, Range } from "./ranges.js";
import { idOf, Reads } from "./reads.js";
import { unlessAborted } from "./time.js";
import { compareNames } from "./values.js";
import { entryAfter, followedBy, keepingLifetime, replaces } from "./writes.js";

/** @typedef {import("./ops.js").Operation} Operation */
/** @typedef {import("../types.js").Transaction} Transaction */
/** @typedef {import("../types.js").Entry} Stored */

const ARGUMENTS = { getMany: 1, list: 2, keys: 2, rows: 3, put: 3, delete: 1, touch: 2, add: 3, append: 2 };

export class Run {
  /** @type {Map<string, Operation[]>} No array changes, so a read keeps the writes from the time of its call. */
  #writes = new Map();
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

  get written() {
    return Array.from(this.#writes.values(), ([{ key }]) => cellOf(key));
  }

  /**
   * Calls the function, and returns what is yet to be validated. It throws only the signal's reason.
   * @template T
   * @param {(tx: Transaction) => T | Promise<T>} work
   * @param {AbortSignal | undefined} signal
   * @returns {Promise<{ result: T, writes: Operation[] } | { error: unknown }>}
   */
  async perform(work, signal) {
    let outcome;
    try {
      const result = await unlessAborted(Promise.resolve(work(this.#calls())), signal);
      if (Object.prototype.toString.call(result).endsWith("Generator]")) {
        throw new TypeError("a generator would run only after its transaction has ended; return an array");
      }
      outcome = { result, writes: [...this.#writes.values()].flat() };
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
    if (this.#failure && isPassing(this.#failure.error)) return this.#failure;
    return "error" in outcome ? { error: outcome.error } : (this.#failure ?? outcome);
  }

  #calls() {
    /** @type {Transaction} */
    const tx = {
      get: (key) => this.#read(() => this.#get(key)),
      getMany: (keys) =>
        this.#read(() => {
          if (!Array.isArray(keys)) throw checks.wrongType("the keys", "an array", keys);
          return Promise.all(keys.map((key) => this.#get(key)));
        }),
      list: (prefix, options) => this.#read(() => this.#list(ops.list(prefix, options))),
      keys: (prefix, options) => this.#read(() => this.#list(ops.keys(prefix, options))),
      rows: (table, prefix, options) => this.#read(() => this.#list(ops.rows(table, prefix, options))),
      put: (key, value, options = {}) => {
        const { ttl, lease, expiresAt } = checks.options(options, ["ttl", "lease", "expiresAt", "contentType"]);
        const keepsLifetime = [ttl, lease, expiresAt].every((option) => option === undefined);
        this.#write(ops.put(key, value, { ...options, ttl: ttl ?? undefined }), keepsLifetime);
      },
      delete: (key) => this.#write(ops.delete(key)),
      touch: (key, ttl) => this.#write(ops.touch(key, ttl)),
      add: (key, by, options = {}) => this.#write(ops.add(key, by, checks.options(options, ["min", "max", "ttl"]))),
      append: (key, value) => this.#write(ops.append(key, value)),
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

  /** @param {Operation} write */
  #write(write, keepsLifetime = false) {
    if (this.#hasEnded) throw this.#lateUse();
    checks.size(write.operand, this.#maxValue);
    const cell = cellOf(write.key);
    const [earlier, wasRead] = [this.#writes.get(idOf(cell)) ?? [], Boolean(this.reads.versionOf(cell))];
    this.#writes.set(idOf(cell), keepsLifetime ? keepingLifetime(earlier, write, wasRead) : followedBy(earlier, write));
  }

  /** @param {import("../types.js").Key} key */
  async #get(key) {
    const cell = cellOf(checks.key(key));
    const writes = this.#writes.get(idOf(cell)) ?? [];
    const isOwn = writes[0] && replaces(writes[0]) && !Object.values(writes[0].options).includes("keep");
    return entryAfter(cell[1], isOwn ? null : await this.reads.get(cell), writes, true);
  }

  /** @param {import("./ranges.js").ListOperation} list */
  async #list(list) {
    const [{ limit = Infinity, reverse, values }, range] = [list, new Range(list.bounds)];
    const own = [...this.#writes.values()].filter(([{ key }]) => range.has(cellOf(key)));
    // Each own deletion may take an item away, so with this many the stored items fill the limit.
    const needed = limit + own.filter((writes) => writes.some(({ kind }) => kind === "delete")).length;
    list.limit = needed > MAX_LIMIT ? undefined : needed;
    const listed = await this.reads.list(list);

    /** @type {Map<string, Map<string, { stored?: Stored, writes?: Operation[] }>>} */
    const merged = new Map();
    for (const { name, columns } of listed) {
      merged.set(name, new Map(Array.from(columns, ([column, stored]) => [column, { stored }])));
    }
    for (const writes of own) {
      const [, name, column] = cellOf(writes[0].key);
      const cells = merged.get(name) ?? new Map();
      merged.set(name, cells.set(column, { ...cells.get(column), writes }));
    }
    const rows = [];
    for (const [name, cells] of [...merged].sort(([one], [other]) => compareNames(one, other) * (reverse ? -1 : 1))) {
      const columns = new Map();
      for (const [column, { stored = null, writes = [] }] of cells) {
        const entry = entryAfter(name, stored, writes, values);
        if (entry) columns.set(column, entry);
      }
      if (columns.size && rows.push({ name, columns }) === limit) break;
    }
    return list.itemsOf(rows);
  }
}
