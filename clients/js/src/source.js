// Where a function's runs get their reads. A further run first fetches what the last one has read, in one request.
//
// That request reads at one instant, so a function that only reads the same again needs no check, however busy its
// keys are. What a run does not ask for becomes no condition of its commit.

import { get } from "./cells.js";
import { QuoringError } from "./errors.js";
import { isPassing } from "./failures.js";
import { Operation, ops } from "./ops.js";
import { keyOf } from "./ranges.js";
import { MAX_TRANSACTION_ITEMS, outcomesOfTxn } from "./transactions.js";
import { Entry } from "./values.js";

/** @typedef {import("./ranges.js").ListOperation} ListOperation */
/** @typedef {import("./rows.js").RowOperation} RowOperation */
/** @typedef {Operation | ListOperation | RowOperation} Read */
/** @typedef {import("./values.js").Members} Members */

/** A whole row counts as a range. */
export const MAX_RANGES = 100;

export class Source {
  /** @type {Map<string, Read>} */
  #asked = new Map();
  /** @type {Map<string, Read>} */
  #wanted = new Map();
  /** @type {Map<string, Members | null>} */
  #fetched = new Map();
  #requests = 0;
  #usesFetched = false;

  /** @param {import("./rivalry.js").Rivalry} rivalry */
  constructor(rivalry) {
    this.rivalry = rivalry;
    this.view = rivalry.view;
  }

  /** The number of instants at which this run has read. */
  get answers() {
    return this.#requests + Number(this.#usesFetched);
  }

  /**
   * @param {boolean} hadWrites Whether the last run has written through its transaction.
   * @param {boolean} wroteOutside Whether it has written through the client.
   */
  async beginAgain(hadWrites, wroteOutside) {
    // A write through the client would outdate what was fetched before the run, and fail each commit.
    if (hadWrites && wroteOutside) this.#wanted = new Map();
    else if (this.#requests > 1 || this.#wanted.size) {
      // A reader that follows changing names may come back to those of earlier runs.
      const both = new Map([...this.#wanted, ...this.#asked]);
      const ranges = [...both.values()].filter((read) => !(read instanceof Operation)).length;
      this.#wanted = !hadWrites && both.size <= MAX_TRANSACTION_ITEMS && ranges <= MAX_RANGES ? both : this.#asked;
    }
    [this.#asked, this.#fetched, this.#requests, this.#usesFetched] = [new Map(), new Map(), 0, false];
    if (!this.#wanted.size || this.#wanted.size > MAX_TRANSACTION_ITEMS) return;
    try {
      const results = await this.#send([...this.#wanted]);
      this.#fetched = new Map([...this.#wanted.keys()].map((id, at) => [id, results[at]]));
    } catch (error) {
      if (!(error instanceof QuoringError) || isPassing(error)) throw error;
      // The values may be too large for one request.
      this.#wanted = new Map();
    }
  }

  /** @type {(cells: import("./ranges.js").Cell[]) => Promise<(import("../types.js").Entry | null)[]>} */
  async cells(cells) {
    /** @type {[string, Read][]} */
    const gets = cells.map((cell) => [JSON.stringify(cell), ops.get(cell)]);
    const known = this.#lookUp(gets);
    if (!known && cells.length === 1) {
      return this.rivalry.read(`GET ${gets[0][0]}`, async () => [await get(this.view, keyOf(cells[0]), undefined)]);
    }
    return (known ?? (await this.#send(gets))).map((it, at) => it && new Entry(cells[at][1], it));
  }

  /** @param {import("./ranges.js").Cell} cell Notes a read for the next run. */
  expect(cell) {
    this.#asked.set(JSON.stringify(cell), ops.get(cell));
  }

  /** @type {(read: ListOperation | RowOperation) => Promise<Members>} A missing row has no members. */
  async range(read) {
    /** @type {[string, Read][]} */
    const reads = [[read.toText(), read]];
    return (this.#lookUp(reads) ?? (await this.#send(reads)))[0] ?? {};
  }

  /** @type {(reads: [string, Read][]) => Promise<(Members | null)[]>} */
  #send(reads) {
    const [ids, operations] = [reads.map(([id]) => id), reads.map(([, read]) => read)];
    return this.rivalry.read(ids.join(), () => outcomesOfTxn(this.view, operations, {}));
  }

  /** @type {(reads: [string, Read][]) => (Members | null)[] | null} Returns `null` if they need a request. */
  #lookUp(reads) {
    for (const [id, read] of reads) this.#asked.set(id, read);
    if (reads.some(([id]) => !this.#fetched.has(id))) {
      this.#requests++;
      return null;
    }
    this.#usesFetched = true;
    return reads.map(([id]) => this.#fetched.get(id) ?? null);
  }
}
