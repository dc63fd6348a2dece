// The births of writes, by which a shard refuses a retry whose idempotency record it may have dropped.
//
// Any birth is safe if all attempts have the same one. A birth far from the cluster's time is only refused, so the
// client asks a node for that time, and otherwise goes by its own clock. A key that the client makes up ends with its
// birth, so that a repeat with that key has the same birth in any process. For a key of the caller's, the client
// remembers the birth while the outcome is unknown.

import { now } from "./time.js";

/** @typedef {import("./connection.js").Request} Request */

/** How long a write waits for a node to tell the time. */
export const TIME_PATIENCE_MS = 1000;
const TIME_MEMORY_MS = 600_000;
/** The most that this machine's two clocks may drift apart. More shows a suspend or a set clock. */
const MAX_DRIFT_MS = 500;
const MAX_KEPT_BIRTHS = 4096;

/** @type {(key: string, birth: string) => string} */
export const keyWith = (key, birth) => `${key};birth=${birth}`;

/** @type {(key: string) => string | undefined} */
export const birthIn = (key) => /;birth=(\d{13})$/.exec(key)?.[1];

/** What a client knows of the cluster's time. */
export class ClusterTime {
  #aheadMs = 0;
  #wall = 0;
  #at = -Infinity;

  /** @param {Headers} headers Those of an answer, which may tell the time. */
  note(headers) {
    const told = /^\d{13}$/.exec(headers.get("Quoring-Time") ?? "");
    if (!told) return;
    [this.#wall, this.#at] = [Date.now(), now()];
    this.#aheadMs = Number(told[0]) - this.#wall;
  }

  /** Spares the next writes the question, which an older node or a proxy may never answer. */
  noteAsked() {
    [this.#wall, this.#at] = [Date.now(), now()];
  }

  isKnown() {
    const ageMs = now() - this.#at;
    return ageMs < TIME_MEMORY_MS && Math.abs(Date.now() - this.#wall - ageMs) <= MAX_DRIFT_MS;
  }

  birth() {
    return `${Math.floor(Date.now() + this.#aheadMs)}`.padStart(13, "0");
  }
}

/** @type {(write: Request) => string} These three together name an idempotency record. */
const scopeOf = ({ method, path, key }) => `${method} ${path} ${key}`;

/** The births of the newest writes in doubt. */
export class KeptBirths {
  /** @type {Map<string, string>} */
  #births = new Map();

  /** @param {Request} write */
  get(write) {
    return this.#births.size ? this.#births.get(scopeOf(write)) : undefined;
  }

  /** @param {Request} write */
  keep(write) {
    if (!write.birth || birthIn(`${write.key}`) || this.get(write)) return;
    const [oldest] = this.#births.set(scopeOf(write), write.birth).keys();
    if (this.#births.size > MAX_KEPT_BIRTHS) this.#births.delete(oldest);
  }

  /**
   * Frees the key of a decided write, which may name a new write once its record has expired.
   * @param {Request} write
   */
  drop(write) {
    if (this.#births.size) this.#births.delete(scopeOf(write));
  }
}
