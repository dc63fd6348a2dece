// Lets a client's functions take turns, as docs/internals/clients.md describes. No result depends on this.
//
// Two calls are rivals if one writes what the other reads. A call waits in a line only for an older rival that has its
// turn, and holds nothing meanwhile. So the oldest call never starves, and calls cannot wait in a circle. For example,
// a transfer from `a` to `b` waits for `a`, while younger calls use `b`. Once `a` is free, the transfer has its turn.
// It lets the younger holder of `b` end its run, and all other users of `b` wait.

import { moment } from "./flights.js";
import { placeIn } from "./gate.js";
import { Notifier, now } from "./time.js";

/** @typedef {import("./calls.js").Call} Call */
/** @typedef {{ own: string, opposite: string }} Claim The line that a call holds, and the line of its rivals. */

export const TURN_MS = 100;
/** A turn lasts `TURN_MS`, and this many runs more. */
const TURN_RUNS = 3;

/** The calls that have a turn with one claim, and the rivals that wait for them, oldest first. */
class Line {
  /** @type {Set<Turn>} */
  holders = new Set();
  /** @type {Turn[]} */
  waiting = [];
  servedAt = -Infinity;
  overdueAt = -Infinity;

  advance() {
    for (let at = 0; at < this.waiting.length; ) {
      const turn = this.waiting[at];
      if (turn.admit() || turn.line !== this) continue;
      // The holder that keeps this call waiting keeps all younger ones waiting too.
      if (![...this.holders].some((holder) => holder.hasLost)) return;
      at++;
    }
  }
}

export class Lines {
  /** @type {Map<string, Line>} */
  byKey = new Map();
  /** When a commit has last failed, and its keys. */
  lastLoss = { at: -Infinity, keys: /** @type {string[]} */ ([]) };
  numbers = 0;
  /** When any line has last moved on. */
  servedAt = -Infinity;
}

/** One call's place in the lines. The call must `end` it in any case. */
export class Turn {
  /** @type {Line | null} */
  line = null;
  /** The moment at which it has got its turn, if it has waited for that in a line. */
  leftLine = Infinity;
  /** Whether the call keeps losing, even in its turn. */
  hasLost = false;
  /** @type {Turn | null} The call whose function has made this one, if a turn is held meanwhile. */
  #outer;
  /** @type {number} A call with an outer one counts as older than all with fewer. */
  #depth;
  #innerCalls = 0;
  /** @type {Claim[]} */
  #claims = [];
  /** @type {[string, Line][]} */
  #held = [];
  /** @type {Set<Turn> | null} The younger rivals whose runs were under way when this call got its turn. */
  #awaited = null;
  /** @type {Turn[]} */
  #awaiting = [];
  #endsAt = -Infinity;
  #servedAt = -Infinity;
  #joinedAt = -Infinity;
  /** @type {Notifier | undefined} */
  #notifier;
  #isWoken = false;
  #lines;
  #call;
  #number;

  /**
   * @param {Lines} lines
   * @param {Call} call
   */
  constructor(lines, call) {
    const outer = call.outer?.turn;
    this.#outer = outer && (outer.isHeld || outer.#outer) ? outer : null;
    this.#depth = this.#outer ? this.#outer.#depth + 1 : 0;
    this.#lines = lines;
    this.#call = call;
    this.#number = lines.numbers++;
    call.turn = this;
    if (this.#outer) this.#outer.#innerCalls++;
  }

  get isHeld() {
    return this.#held.length > 0;
  }

  get servedAt() {
    return Math.max(this.#servedAt, this.line?.servedAt ?? -Infinity);
  }

  get #lengthMs() {
    return TURN_MS + TURN_RUNS * this.#call.runMs;
  }

  /** @type {(other: Turn) => boolean} */
  #isOlderThan(other) {
    return (other.#depth - this.#depth || this.#call.age - other.#call.age || this.#number - other.#number) < 0;
  }

  /**
   * Asks for a turn with these claims in place of any others. Returns whether the call may run now.
   * @type {(read: Iterable<string>, written: Iterable<string>) => boolean}
   */
  ask(read, written) {
    this.#claims = [];
    for (const name of read) this.#claims.push({ own: `read ${name}`, opposite: `write ${name}` });
    for (const name of written) this.#claims.push({ own: `write ${name}`, opposite: `read ${name}` });
    return this.#renew(true);
  }

  /** @param {number} ms */
  prolong(ms) {
    this.#endsAt += ms;
  }

  /** A call may also wait for rivals outside any line: for younger ones, or for one whose turn has run out. */
  lastOverdueOfRivals() {
    const lines = this.#claims.flatMap(({ opposite }) => this.#lines.byKey.get(opposite) ?? []);
    return lines.reduce((last, line) => Math.max(last, Turn.#lastOverdueIn(line)), -Infinity);
  }

  /** @type {(line: Line) => number} */
  static #lastOverdueIn({ holders, overdueAt }) {
    let last = overdueAt;
    for (const holder of holders) last = Math.max(last, holder.#call.lastOverdue());
    return last;
  }

  /** Gives the turn to a call that has not lost, or else several losers would keep it among themselves. */
  leave() {
    this.#endsAt = -Infinity;
    for (const [, line] of this.#held) line.waiting.find((turn) => !turn.hasLost)?.admit();
    this.ask([], []);
  }

  /** @type {(awaits: boolean) => boolean} Gives the turn up and asks again. No younger call gets in between. */
  #renew(awaits) {
    const [{ byKey }, held] = [this.#lines, this.#held];
    [this.#held, this.#awaited] = [[], null];
    for (const [, line] of held) {
      line.holders.delete(this);
      line.overdueAt = Math.max(line.overdueAt, this.#call.overdueAt);
    }
    for (const older of this.#awaiting.splice(0)) {
      older.#awaited?.delete(this);
      older.#wake();
    }
    this.#moveTo(null);
    this.admit(awaits);
    for (const [claim, line] of held) {
      line.advance();
      if (!line.holders.size && !line.waiting.length && byKey.get(claim) === line) byKey.delete(claim);
    }
    return !this.line && !this.#awaitsRivals;
  }

  get #awaitsRivals() {
    return Boolean(this.#awaited?.size);
  }

  /** Takes the turn, or else joins the line of a rival that the call must wait for. */
  admit(awaits = true) {
    const [{ byKey }, at] = [this.#lines, now()];
    /** @type {Set<Turn> | null} */
    let running = null;
    for (let index = -1; index < this.#claims.length; index++) {
      const line = index < 0 ? this.line : byKey.get(this.#claims[index].opposite);
      if (!line) continue;
      for (const holder of line.holders) {
        if (holder.#endsAt <= at || (holder.hasLost && holder.#call.runMs > TURN_RUNS * this.#call.runMs)) continue;
        if (holder.#isOlderThan(this)) {
          this.#moveTo(line);
          return false;
        }
        // A rival that waits for other calls may be waiting for this one.
        if (awaits && !holder.#innerCalls && !holder.#awaitsRivals) running = (running ?? new Set()).add(holder);
      }
    }
    this.leftLine = this.line ? moment() : Infinity;
    this.#moveTo(null);
    this.#awaited = running;
    this.#endsAt = at + this.#lengthMs * (running ? 2 : 1);
    for (const holder of running ?? []) holder.#awaiting.push(this);
    for (const { own } of this.#claims) {
      const line = byKey.get(own) ?? new Line();
      byKey.set(own, line);
      line.holders.add(this);
      this.#held.push([own, line]);
    }
    this.#wake();
    return true;
  }

  /** @param {Line | null} line */
  #moveTo(line) {
    const last = this.line;
    if (last === line) return;
    /** @param {Line} within */
    const place = (within) => placeIn(within.waiting, (other) => other.#isOlderThan(this));
    if (last) {
      this.#servedAt = this.servedAt;
      const overdueAt = Turn.#lastOverdueIn(last);
      if (overdueAt > this.#joinedAt) this.#call.overdueAt = Math.max(this.#call.overdueAt, overdueAt);
      const at = place(last);
      last.waiting.splice(at, 1);
      if (at > 0 && at === last.waiting.length) last.waiting[at - 1].#wake();
    }
    [this.line, this.#joinedAt] = [line, now()];
    line?.waiting.splice(place(line), 0, this);
    if (line?.waiting.at(-1) === this) this.#wake();
  }

  #wake() {
    this.#isWoken = true;
    this.#notifier?.notify();
  }

  /** @type {(signal?: AbortSignal) => Promise<boolean>} Waits for the turn, and returns whether it has come in time. */
  async wait(signal) {
    this.#notifier ??= new Notifier();
    const endWait = this.#call.waiting(this, true);
    try {
      for (let leftMs = this.#call.left(); leftMs > 0 && !signal?.aborted; leftMs = this.#call.left()) {
        const ms = this.#patience(leftMs);
        if (ms === null) return true;
        this.#isWoken = false;
        await this.#notifier.wait(Math.min(ms, leftMs), signal);
        if (!this.#isWoken) this.#look();
      }
      return false;
    } finally {
      endWait();
    }
  }

  /** @type {(leftMs: number) => number | null} Returns how long the call sleeps, or `null` if it may run. */
  #patience(leftMs) {
    const awaitsMs = this.#endsAt - this.#lengthMs - now();
    if (this.#awaitsRivals && awaitsMs > 0) return awaitsMs;
    // An older rival may have got its turn while this call was waiting for younger ones.
    if (!this.line && (!this.#awaited || this.#renew(false))) return null;
    if (!this.line) return 0;
    // Each timer slows the holder, so only the youngest call looks whether the holder's turn is over.
    return this.line.waiting.at(-1) === this ? TURN_MS : Math.max(leftMs / 2, TURN_MS);
  }

  #look() {
    if (!this.line) return;
    if (this.#call.left() <= this.#call.ms / 2) {
      for (const holder of this.line.holders) holder.hasLost ||= holder.#call.runMs > this.#lengthMs;
    }
    this.admit();
  }

  /**
   * Stops only the clocks of younger calls. A loser that others keep passing would otherwise never end.
   * @param {Line} line
   */
  #noteServed(line) {
    const [older, at] = [placeIn(line.waiting, (other) => other.#isOlderThan(this)), now()];
    this.#lines.servedAt = at;
    if (!older) line.servedAt = at;
    else for (const turn of line.waiting.slice(older)) turn.#servedAt = at;
  }

  /** @param {boolean} isServed */
  end(isServed) {
    if (this.#outer) this.#outer.#innerCalls--;
    [this.#outer, this.#claims, this.#endsAt, this.#call.turn] = [null, [], -Infinity, null];
    for (const [, line] of this.#held) {
      if (!line.waiting.length) continue;
      if (isServed) this.#noteServed(line);
      // Under overload the oldest calls are aborted in their turns, and only young ones have time to finish.
      if (!isServed) line.waiting.at(-1)?.admit();
    }
    if (this.isHeld || this.line) this.#renew(false);
  }
}
