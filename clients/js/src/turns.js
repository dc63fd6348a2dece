// Lets a client's functions take turns for the keys and ranges that they compete for. No result depends on this.
//
// A call waits in the lines of all its keys, and holds none meanwhile. All lines have one order, by age, so calls
// cannot wait for each other in a circle. But a function may wait for a call of its own, or hang. If a line stands
// still, its youngest call therefore goes next, which a nested call usually is.

import { Notifier, now } from "./time.js";

/** How often the youngest call looks whether its line stands still. */
const LOOK_MS = 50;

class Line {
  /** @type {Turn[]} */
  waiting = [];
  /** @type {Turn | null} */
  holder = null;
  stallsAt = -Infinity;
  servedAt = -Infinity;

  /** @param {Turn} turn */
  admits(turn) {
    return (this.waiting[0] === turn && !this.holder) || (this.waiting.at(-1) === turn && this.stallsAt <= now());
  }

  /** @param {Turn} turn */
  remove(turn) {
    const at = this.waiting.indexOf(turn);
    if (at >= 0) this.waiting.splice(at, 1);
    for (const end of [0, -1]) this.waiting.at(end)?.woken.notify();
  }
}

/** @type {WeakMap<object, Map<string, Line>>} */
const linesOf = new WeakMap();
let calls = 0;

/** One call's place in the lines. The call must `leave` in any case. */
export class Turn {
  number = calls++;
  woken = new Notifier();
  /** @type {Map<string, Line>} */
  #lines;
  /** @type {[string, Line][]} */
  #own = [];
  #ms = 0;
  #isWaiting = false;

  /** @param {object} connection */
  constructor(connection) {
    this.#lines = linesOf.get(connection) ?? new Map();
    linesOf.set(connection, this.#lines);
  }

  /**
   * Gives up any other keys, and asks to have these for some time. Returns whether the call has them now.
   * @type {(keys: string[], ms: number) => boolean}
   */
  ask(keys, ms) {
    this.leave(false);
    [this.#ms, this.#isWaiting] = [ms, true];
    for (const key of new Set(keys)) {
      const line = this.#lines.get(key) ?? new Line();
      let at = line.waiting.length;
      while (at > 0 && line.waiting[at - 1].number > this.number) at--;
      line.waiting.splice(at, 0, this);
      this.#lines.set(key, line);
      this.#own.push([key, line]);
    }
    return this.#take();
  }

  #take() {
    if (!this.#own.every(([, line]) => line.admits(this))) return false;
    this.#isWaiting = false;
    for (const [, line] of this.#own) {
      [line.holder, line.stallsAt] = [this, now() + this.#ms];
      line.remove(this);
    }
    return true;
  }

  /**
   * Waits for the turn, or the deadline. Returns the deadline, which lasts for `graceMs` after a rival's commit.
   * @type {(deadline: number, graceMs: number, signal: AbortSignal | undefined) => Promise<number>}
   */
  async wait(deadline, graceMs, signal) {
    let until = deadline;
    while (this.#isWaiting && !signal?.aborted) {
      until = Math.max(until, ...this.#own.map(([, line]) => line.servedAt + graceMs));
      if (until <= now() || this.#take()) break;
      const isLast = this.#own.some(([, line]) => line.waiting.at(-1) === this);
      await this.woken.wait(Math.min(until - now(), isLast ? LOOK_MS : Infinity), signal);
    }
    return until;
  }

  /** @param {boolean} isServed */
  leave(isServed) {
    for (const [key, line] of this.#own.splice(0)) {
      if (line.holder === this) [line.holder, line.stallsAt] = [null, now() + this.#ms];
      if (isServed) line.servedAt = now();
      line.remove(this);
      if (!line.holder && !line.waiting.length && this.#lines.get(key) === line) this.#lines.delete(key);
    }
  }
}
