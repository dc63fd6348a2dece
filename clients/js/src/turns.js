// Lets a client's functions take turns for the keys and ranges that they compete for. No result depends on this.
//
// A call waits in the lines of all its keys, and holds none meanwhile. All lines have one order, by age, so calls
// cannot wait for each other in a circle. But a function may run a further function during its turn. That inner call
// goes to the front, and does not wait for a holder that has an inner call too.
//
// A function may also hang, or have an inner call that is not known as one. If a line stands still, its youngest call
// therefore goes next, which an inner call usually is.

import { moment } from "./flights.js";
import { Notifier, now } from "./time.js";

/** How often the youngest call looks whether its line stands still. */
const LOOK_MS = 50;
/**
 * How long the youngest go first after the oldest call has run out of time in its turn. The next would expire, too.
 * A younger call does not prolong this time, or a trickle of aborted calls would starve the old ones.
 */
const RUSH_MS = 1000;
const INNER_HEAD_START = 2 ** 52;

/** @typedef {{ getStore(): Turn | undefined, run<T>(turn: Turn, work: () => T): T }} Context */
/** @type {Context | undefined} Tells which function is running. Browsers have no such thing. */
let context;

/** @param {Context} ofPlatform */
export function setContext(ofPlatform) {
  context = ofPlatform;
}

class Line {
  /** @type {Turn[]} */
  waiting = [];
  /** @type {Turn | null} */
  holder = null;
  /** The moment at which its last holder has left. */
  freed = 0;
  stallsAt = -Infinity;
  servedAt = -Infinity;
  rushesUntil = -Infinity;

  /** @param {Turn} turn */
  admits(turn) {
    const following = this.waiting.at(now() < this.rushesUntil ? -1 : 0);
    const isNext = this.holder ? turn.outer && this.holder.innerCalls > 0 : following === turn;
    return isNext || (this.waiting.at(-1) === turn && this.stallsAt <= now());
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

/** One call's place in the lines. The call must `end` it in any case. */
export class Turn {
  number = calls++;
  woken = new Notifier();
  /** @type {Turn | null} The call whose function has made this one, if a turn is held meanwhile. */
  outer = null;
  innerCalls = 0;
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
    const running = context?.getStore();
    if (running?.isInTurn) {
      [this.outer, this.number] = [running, this.number - INNER_HEAD_START];
      running.innerCalls++;
    }
  }

  get isInTurn() {
    return this.#own.length > 0 || this.outer !== null;
  }

  /** @type {<T>(work: () => T) => T} Runs the call's function. A context slows Node 20, so only turns have one. */
  run(work) {
    return context && this.isInTurn ? context.run(this, work) : work();
  }

  /**
   * Gives up any other keys, and asks to have these for some time. Returns whether the call has them now.
   * @type {(keys: string[], ms: number) => boolean}
   */
  ask(keys, ms) {
    this.#leave();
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
   * Waits for the turn, or the deadline, which it returns. A patient call counts no time while its line moves.
   * @type {(deadline: number, isPatient: boolean, signal: AbortSignal | undefined) => Promise<number>}
   */
  async wait(deadline, isPatient, signal) {
    const graceMs = isPatient ? deadline - now() : -Infinity;
    let until = deadline;
    while (this.#isWaiting && !signal?.aborted) {
      until = Math.max(until, ...this.#own.map(([, line]) => line.servedAt + graceMs));
      if (until <= now() || this.#take()) break;
      const isLast = this.#own.some(([, line]) => line.waiting.at(-1) === this);
      await this.woken.wait(Math.min(until - now(), isLast ? LOOK_MS : Infinity), signal);
    }
    return until;
  }

  /** @param {string} key */
  hasLine(key) {
    return this.#lines.has(key);
  }

  /** The moment at which the last of its lines became free. */
  get freed() {
    return Math.max(0, ...this.#own.map(([, line]) => line.freed));
  }

  stepBack() {
    this.#leave();
    this.number = calls++;
  }

  /** @param {boolean} isServed */
  end(isServed) {
    if (this.outer) this.outer.innerCalls--;
    this.outer = null;
    for (const [, line] of this.#own) {
      const isOldest = this.number < (line.waiting.at(0)?.number ?? Infinity);
      if (isServed) line.servedAt = now();
      else if (line.holder === this && isOldest) line.rushesUntil = now() + RUSH_MS;
    }
    this.#leave();
  }

  #leave() {
    for (const [key, line] of this.#own.splice(0)) {
      if (line.holder === this) [line.holder, line.stallsAt, line.freed] = [null, now() + this.#ms, moment()];
      line.remove(this);
      if (!line.holder && !line.waiting.length && this.#lines.get(key) === line) this.#lines.delete(key);
    }
  }
}
