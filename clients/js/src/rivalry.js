// Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others.

import { Conflict } from "./errors.js";
import { shared } from "./flights.js";
import { ops } from "./ops.js";
import { keyOf } from "./ranges.js";
import { now } from "./time.js";
import { TURN_MS, Turn } from "./turns.js";

/** @typedef {import("./ops.js").Condition} Condition */
/** @typedef {import("./run.js").Run} Run */

const MIN_RUN_MS = 4;
const MAX_BACKOFF_MS = 500;
/** Within this time, a call's backoff shrinks to one run, so the calls that have lost for longest try most often. */
const AGING_MS = 4000;

/** @type {(condition: Condition) => string} Names the key, the row or the range of a condition. */
const subjectOf = ({ members: { key, table, row, column, prefix, from, to } }) =>
  JSON.stringify({ key, table, row, column, prefix, from, to });
/** @type {(condition: Condition) => string} Ranges with other bounds may overlap a range. */
const withoutBounds = ({ members }) => subjectOf({ members: { ...members, from: undefined, to: undefined } });

/** @type {(target: import("./ranges.js").Target) => string[]} A write of a cell also changes its row. */
function namesWritten([table, row, column]) {
  const ofRow = subjectOf(ops.ifRowAbsent(table, row));
  return column === undefined ? [ofRow] : [ofRow, subjectOf(ops.ifAbsent(keyOf([table, row, column])))];
}

export class Rivalry {
  conflicts = 0;
  /** The time that the call had spent when its run began. */
  #began = 0;
  #beganAt = 0;
  #lostRunAt = 0;
  #backoffMs = 0;
  #losingSince = Infinity;
  #hasContext = true;
  #hasTurn = false;
  #hasYielded = false;
  /** @type {string[]} */
  #written = [];
  #lines;
  #call;

  /**
   * @param {import("./view.js").View & { signal: AbortSignal | undefined }} view
   * @param {import("./calls.js").Call} call
   */
  constructor(view, call) {
    this.view = view;
    this.#lines = view.connection.lines;
    this.#call = call;
    this.turn = new Turn(this.#lines, call);
  }

  /** @param {boolean} hasContext Without one, the clock also stops for the waits of other calls. */
  beginRun(hasContext) {
    this.#hasContext = hasContext;
    [this.#began, this.#beganAt] = [this.#call.spent(), now()];
    [this.#hasTurn, this.#hasYielded] = [this.turn.isHeld, false];
  }

  get #tookMs() {
    return this.#hasContext ? this.#call.spent() - this.#began : now() - this.#beganAt;
  }

  /** Returns whether the cluster has been late since the call's last lost run began. */
  hasMetOutage() {
    return Math.max(this.#call.overdueAt, this.turn.lastOverdueOfRivals()) > this.#lostRunAt;
  }

  /**
   * Sends a read. The first read after a wait in a line may take the answer to an equal one instead.
   * @type {<T extends object>(name: string, send: () => Promise<T>) => Promise<T>}
   */
  read(name, send) {
    const [{ connection, session, signal }, after] = [this.view, this.turn.leftLine];
    this.turn.leftLine = Infinity;
    // A session has to see its own answers.
    if (session || !this.#lines.byKey.size) return send();
    return shared(connection, name, { after, ms: Math.min(TURN_MS, this.#call.left()), signal }, send);
  }

  /** @param {Run} run Ends a first run that would spoil a rival's turn, or fail after that rival's commit. */
  async beforeCommit({ reads, written }) {
    const contested = this.#backoffMs ? [] : reads.changedBy(written);
    if (!contested.length) return;
    const [keys, tookMs, loss] = [contested.map(subjectOf), this.#tookMs, this.#lines.lastLoss];
    if (!this.conflicts) {
      // The commit is not timed yet.
      this.#call.runMs = Math.max(2 * tookMs, MIN_RUN_MS);
      if (!this.turn.ask(keys, keys)) {
        this.#hasYielded = true;
        throw Object.assign(new Conflict(`another function changes ${keys[0]}`), { failed: contested[0] });
      }
    }
    // A winner reads again before any other client does, so without this gap it would win every race.
    if (tookMs > 2 * MIN_RUN_MS && now() < loss.at + AGING_MS && keys.some((key) => loss.keys.includes(key))) {
      await this.#pause((Math.random() * Math.min(tookMs, this.#call.left())) / 2);
    }
  }

  /** @type {(run: Run) => Promise<boolean>} Waits for the next run, and returns whether there is time for it. */
  async afterConflict({ reads, written }) {
    const [{ turn }, call, { signal }] = [this, this.#call, this.view];
    [this.conflicts, this.#lostRunAt] = [this.conflicts + 1, this.#beganAt];
    if (this.#hasYielded) return turn.wait(signal);
    call.runMs = Math.max(this.#tookMs, MIN_RUN_MS);
    // The second run of a function that only reads fetches everything at one instant.
    if (this.conflicts === 1 && !written.length) return true;
    const [contested, conditions] = [reads.changedBy(written), reads.conditions()];
    const keys = contested.map(subjectOf);
    this.#lines.lastLoss = { at: now(), keys };
    // A run that has met a contradiction may have ended before its writes.
    if (written.length) this.#written = [...written.flatMap(namesWritten), ...contested.map(withoutBounds)];
    // First runs claim their ranges with the bounds.
    const read = new Set([...conditions.map(withoutBounds), ...conditions.map(subjectOf)]);
    const [ask, pauseMs] = [() => turn.ask(read, new Set([...this.#written, ...keys])), this.#backOff()];
    // At first the whole line backs off, because its calls would lose to the same outsider.
    if (now() < this.#losingSince + MAX_BACKOFF_MS) {
      if (ask()) {
        turn.prolong(pauseMs);
        return this.#pause(pauseMs);
      }
    } else {
      turn.hasLost ||= this.#hasTurn;
      turn.leave();
      if (!(await this.#pause(pauseMs))) return false;
      ask();
    }
    return turn.wait(signal);
  }

  /** The bound begins with two runs, and grows fourfold, because each lost run also slows the winner. */
  #backOff() {
    const { runMs } = this.#call;
    this.#losingSince = Math.min(this.#losingSince, now());
    this.#backoffMs = Math.min(Math.max(2 * runMs, 4 * this.#backoffMs), MAX_BACKOFF_MS);
    const youth = Math.max(0, 1 - (now() - this.#losingSince) / AGING_MS);
    return Math.random() * (Math.min(runMs, MAX_BACKOFF_MS) + youth * this.#backoffMs);
  }

  /** @type {(ms: number) => Promise<boolean>} Returns `false` at once if the call would have no time left. */
  async #pause(ms) {
    if (ms >= this.#call.left()) return false;
    await this.view.connection.pauseUntil(now() + ms, this.view.signal);
    return true;
  }
}
