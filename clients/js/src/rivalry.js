// Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others.

import { Conflict } from "./errors.js";
import { moment, shared } from "./flights.js";
import { Condition } from "./ops.js";
import { now } from "./time.js";
import { Turn } from "./turns.js";

/** @typedef {import("./run.js").Run} Run */

const MIN_RUN_MS = 4;
/** The backoff begins with two runs, and grows fourfold, because each lost run also slows the winner. */
const MAX_BACKOFF_RUNS = 64;
const MAX_BACKOFF_MS = 500;
/** Within this time, a call's backoff shrinks to one run, so the calls that have lost for longest try most often. */
const AGING_MS = 4000;
/** A turn lasts this long, and three runs more. */
const TURN_MS = 100;
/** A call that has been losing for longer pauses outside its line, and joins it at the end. */
const HOLD_MS = 500;

/** @type {(condition: Condition) => string} Names the key or the range of a condition. */
const subjectOf = ({ members }) =>
  JSON.stringify({ ...members, version: undefined, digest: undefined, exists: undefined });
/** @type {(condition: Condition) => string} Ranges with other bounds may overlap a range. */
const withoutBounds = ({ members }) => subjectOf({ members: { ...members, from: undefined, to: undefined } });

/** @type {WeakMap<object, { at: number, keys: Set<string> }>} The commit of each client that has failed last. */
const lastLossOf = new WeakMap();

export class Rivalry {
  conflicts = 0;
  began = now();
  #fastestMs = Infinity;
  #losses = 0;
  #losingSince = Infinity;
  #hasYielded = false;
  #joinsAfter = Infinity;

  /**
   * @param {import("./view.js").View & { deadline: number, signal: AbortSignal | undefined }} view
   * @param {boolean} isPatient
   */
  constructor(view, isPatient) {
    this.view = view;
    this.isPatient = isPatient;
    this.turn = new Turn(view.connection);
  }

  /**
   * Sends a read. The first read of a turn may take the answer to an equal one instead.
   * @type {<T extends object>(name: string, send: () => Promise<T>) => Promise<T>}
   */
  read(name, send) {
    const { connection, session, deadline, signal } = this.view;
    const joining = { after: this.#joinsAfter, ms: Math.min(TURN_MS, deadline - now()), signal };
    this.#joinsAfter = Infinity;
    // A session has to see its own answers.
    return session ? send() : shared(connection, name, joining, send);
  }

  /** @param {Run} run Ends a first run that would spoil a rival's turn, or fail after that rival's commit. */
  async beforeCommit({ reads, written }) {
    if (this.#losses) return;
    const [contested, tookMs] = [reads.changedBy(written), now() - this.began];
    const [keys, loss] = [contested.map(subjectOf), lastLossOf.get(this.view.connection)];
    // The commit is not timed yet, and takes about twice as long as a read.
    if (!this.conflicts && !this.turn.ask(keys, TURN_MS + 6 * tookMs)) {
      this.#hasYielded = true;
      throw Object.assign(new Conflict("another function changes what this one has read"), { failed: contested[0] });
    }
    // A winner reads again before any other client does, so without this gap it would win every race.
    if (tookMs > 2 * MIN_RUN_MS && loss && now() < loss.at + AGING_MS && keys.some((key) => loss.keys.has(key))) {
      await this.#pause((Math.random() * Math.min(tookMs, this.view.deadline - now())) / 2);
    }
  }

  /** @type {(conflict: Conflict, run: Run) => Promise<void>} Waits for the next run, or the deadline. */
  async afterConflict({ failed }, { reads, written }) {
    const { turn, view } = this;
    let pauseMs = 0;
    if (++this.conflicts > 1 || (written.length && !this.#hasYielded)) {
      pauseMs = this.#backOff();
      const contested = reads.changedBy(written);
      const keys = [...contested.map(subjectOf), ...contested.map(withoutBounds)];
      lastLossOf.set(view.connection, { at: now(), keys: new Set(keys) });
      if (now() > this.#losingSince + HOLD_MS) {
        turn.stepBack();
        await this.#pause(pauseMs);
        pauseMs = 0;
      }
      // Functions that only read a key are no rivals. They join a line only for the sake of its writers.
      const subject = failed instanceof Condition && subjectOf(failed);
      if (this.conflicts > 1 && subject && turn.hasLine(subject)) keys.push(subject);
      if (!turn.ask(keys, pauseMs + TURN_MS + 3 * this.#fastestMs)) pauseMs = 0;
    }
    const waitingSince = moment();
    view.deadline = await turn.wait(view.deadline, this.isPatient, view.signal);
    this.#joinsAfter = turn.freed > waitingSince ? turn.freed : Infinity;
    await this.#pause(pauseMs);
  }

  #backOff() {
    this.#losingSince = Math.min(this.#losingSince, now());
    this.#fastestMs = Math.max(MIN_RUN_MS, Math.min(this.#fastestMs, now() - this.began));
    const youth = Math.max(0, 1 - (now() - this.#losingSince) / AGING_MS);
    const longestMs = Math.min(this.#fastestMs * Math.min(2 * 4 ** this.#losses++, MAX_BACKOFF_RUNS), MAX_BACKOFF_MS);
    // A call may pause in its turn, so one slow run must not hold its line up for as long again.
    return Math.random() * (Math.min(this.#fastestMs, MAX_BACKOFF_MS) + youth * longestMs);
  }

  /** @param {number} ms */
  #pause(ms) {
    return this.view.connection.pauseUntil(Math.min(now() + ms, this.view.deadline), this.view.signal);
  }
}
