// A local map that follows the flat keys with a prefix.
//
// The map changes only at a position, and a new snapshot replaces it only once that snapshot is whole. For example, a
// reset comes while the map has `a` and `b`, and `b` was deleted meanwhile. Readers see both keys, with a growing age,
// until the snapshot is synced. Then they see only `a`, and never an empty map.

import { get } from "./cells.js";
import * as checks from "./checks.js";
import { QuoringError, Unavailable } from "./errors.js";
import { MAX_PAUSE_MS } from "./failures.js";
import { Notifier, now } from "./time.js";
import { compareNames, Entry } from "./values.js";
import { View } from "./view.js";
import { Watch } from "./watch.js";

/** @typedef {import("../types.js").CallOptions} CallOptions */

export class Mirror {
  /** @type {QuoringError | null} */
  error = null;
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  /** How often the keys have changed. */
  #generation = 0;
  #confirmedAt = -Infinity;
  #news = new Notifier();
  #closing = new AbortController();
  #connection;

  /**
   * @param {import("./connection.js").Connection} connection
   * @param {string} prefix
   */
  constructor(connection, prefix) {
    checks.text(prefix, "the prefix");
    connection.checkOpen();
    this.#connection = connection;
    connection.resources.add(this);
    this.#run(prefix);
  }

  get #shown() {
    if (!this.#generation) throw new Unavailable("the mirror has no copy yet; await its ready()");
    return this.#entries;
  }

  /** @param {string} key */
  get(key) {
    return this.#shown.get(key);
  }

  /** @param {string} key */
  has(key) {
    return this.#shown.has(key);
  }

  get size() {
    return this.#shown.size;
  }

  copy() {
    return new Map([...this.#shown].sort(([first], [second]) => compareNames(first, second)));
  }

  keys() {
    return this.copy().keys();
  }

  values() {
    return this.copy().values();
  }

  [Symbol.iterator]() {
    return this.copy().entries();
  }

  get age() {
    return now() - this.#confirmedAt;
  }

  /** @param {CallOptions} options */
  async ready(options = {}) {
    const { signal } = checks.options(options, ["signal"]);
    while (!this.#generation) {
      if (signal?.aborted) throw signal.reason;
      if (this.#closing.signal.aborted) throw new QuoringError("the mirror is closed");
      if (this.error) throw this.error;
      await this.#news.wait(Infinity, signal);
    }
    return this;
  }

  /** @param {CallOptions} options */
  async *changes(options = {}) {
    await this.ready(options);
    for (let seen = 0; !this.#closing.signal.aborted; ) {
      if (options.signal?.aborted) throw options.signal.reason;
      if (seen === this.#generation) {
        await this.#news.wait(Infinity, options.signal);
      } else {
        seen = this.#generation;
        yield this.copy();
      }
    }
  }

  close() {
    this.#closing.abort();
    this.#connection.resources.delete(this);
    this.#news.notify();
  }

  /** @param {string} prefix */
  async #run(prefix) {
    const [connection, { signal }] = [this.#connection, this.#closing];
    const began = now();
    /** @param {QuoringError} error */
    const onInterrupt = (error) => {
      if (now() < Math.max(began, this.#confirmedAt) + connection.timeoutMs) return;
      this.error = error;
      this.#news.notify();
    };
    while (!signal.aborted) {
      const watch = new Watch(connection, { prefix, snapshot: true, signal, onInterrupt });
      try {
        await this.#follow(watch);
      } catch (cause) {
        if (signal.aborted) return;
        if (!this.error) connection.warn(`the mirror is not current: ${cause}`);
        this.error = cause instanceof QuoringError ? cause : new QuoringError(`${cause}`, { cause });
        this.#news.notify();
      } finally {
        watch.close();
      }
      await connection.pauseUntil(now() + MAX_PAUSE_MS, signal);
    }
  }

  /** @param {Watch} watch */
  async #follow(watch) {
    /** @type {Map<string, Entry | null>} */
    const changes = new Map();
    let isInSnapshot = true;
    for (let step = await watch.step(); step; step = await watch.step()) {
      const { event, position, confirms = false } = step;
      if (event?.kind === "reset") {
        changes.clear();
        isInSnapshot = true;
      } else if (event?.key) {
        // The versions of an earlier copy may be those of another cluster.
        const known = (changes.has(event.key) || isInSnapshot ? changes : this.#entries).get(event.key) ?? null;
        // Only a value that was fetched can be newer than its event.
        if (!known || known.version <= event.version) changes.set(event.key, await this.#entryOf(event, known));
      }
      if (confirms || (position && !isInSnapshot)) {
        this.#publish(changes, isInSnapshot, confirms);
        changes.clear();
        isInSnapshot = false;
      }
    }
  }

  /** @type {(event: import("./values.js").WatchEvent, known: Entry | null) => Promise<Entry | null>} */
  async #entryOf({ kind, key, value, version, contentType, expiresAt }, known) {
    if (kind !== "put") return null;
    if (value) return new Entry(key, { bytes: value, version, content_type: contentType, expires_at: expiresAt });
    if (known?.version === version) return known;
    // The value is too large for an event. If it is gone by now, a later event says so.
    return (await get(new View(this.#connection), key, this.#closing.signal)) ?? known;
  }

  /** @type {(changes: Map<string, Entry | null>, isWhole: boolean, confirms: boolean) => void} */
  #publish(changes, isWhole, confirms) {
    if (isWhole) this.#entries = new Map();
    for (const [key, entry] of changes) {
      if (entry) this.#entries.set(key, entry);
      else this.#entries.delete(key);
    }
    if (confirms) [this.#confirmedAt, this.error] = [now(), null];
    if (!changes.size && !isWhole) return;
    this.#generation++;
    this.#news.notify();
  }
}
