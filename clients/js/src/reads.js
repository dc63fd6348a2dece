// What one run of a function has read from the store, and the conditions under which all of it still holds.
//
// Answers arrive in any order, so each is compared with all earlier ones. A range's digest can then stand for the
// cells and the smaller ranges within it.

import { Conflict } from "./errors.js";
import { Condition, ops } from "./ops.js";
import { keyOf, Range } from "./ranges.js";
import { MAX_RANGES } from "./source.js";
import { MAX_TRANSACTION_ITEMS } from "./transactions.js";
import { columnsOf } from "./values.js";

/** @typedef {import("./ranges.js").Cell} Cell */
/** @typedef {import("./ranges.js").ListOperation} ListOperation */
/** @typedef {import("./ranges.js").Target} Target */
/** @typedef {import("./rows.js").RowOperation} RowOperation */
/** @typedef {import("../types.js").Entry} Stored */
/** @typedef {import("../types.js").Row} Row */

/** @type {(target: Target) => string} */
export const idOf = (target) => JSON.stringify(target);

/** @type {(cells: { cell: Cell, version: bigint }[], ranges: { condition: Condition }[]) => Condition[]} */
const conditionsOn = (cells, ranges) => [
  ...cells.map(({ cell, version }) => ops.ifVersion(keyOf(cell), version)),
  ...ranges.map(({ condition }) => condition),
];

export class Reads {
  /** @type {Conflict | null} Set once two answers have contradicted each other. */
  conflict = null;
  /** @type {Map<string, { cell: Cell, version: bigint }>} An absent cell has version 0. */
  #seen = new Map();
  /** @type {{ cell: Cell, version: bigint }[]} The cells outside all ranges. */
  #single = [];
  /** @type {{ range: Range, condition: Condition }[]} */
  #ranges = [];
  /** @type {Map<string, Stored | Promise<Stored | null>>} */
  #entries = new Map();
  /** @type {Map<string, Promise<Row[]>>} */
  #lists = new Map();
  /** @type {{ cells: Cell[], entries: Promise<(Stored | null)[]> } | null} */
  #unsent = null;
  #source;

  /** @param {import("./source.js").Source} source */
  constructor(source) {
    this.#source = source;
  }

  /** @type {(written: Target[]) => Condition[]} Returns the conditions that a commit of these makes false. */
  changedBy(written) {
    const ids = new Set(written.map(idOf));
    const cells = this.#single.filter(({ cell }) => ids.has(idOf(cell)) || ids.has(idOf([cell[0], cell[1]])));
    const ranges = this.#ranges.filter(({ range }) => written.some((cell) => range.has(cell)));
    return conditionsOn(cells, ranges);
  }

  /** @type {(range: Range) => Cell[]} Returns the cells of a range that the run has found. */
  presentIn(range) {
    return [...this.#seen.values()].filter(({ cell, version }) => version && range.has(cell)).map(({ cell }) => cell);
  }

  conditions() {
    return conditionsOn(this.#single, this.#ranges);
  }

  /** @type {(cell: Cell) => bigint | undefined} Returns `undefined` if no read has covered the cell. */
  versionOf(cell) {
    return this.#seen.get(idOf(cell))?.version ?? (this.#ranges.some(({ range }) => range.has(cell)) ? 0n : undefined);
  }

  /** @type {(cell: Cell) => Promise<Stored | null>} Calls without an `await` between them share one snapshot. */
  async get(cell) {
    if (this.versionOf(cell) === 0n) return null;
    let entry = this.#entries.get(idOf(cell));
    if (!entry) {
      const cells = this.#unsent?.cells ?? [];
      this.#unsent ??= { cells, entries: Promise.resolve().then(() => this.#fetchCells(cells)) };
      const index = cells.push(cell) - 1;
      entry = this.#unsent.entries.then((entries) => entries[index]);
      this.#entries.set(idOf(cell), entry);
    }
    return entry;
  }

  /** @type {(read: ListOperation | RowOperation) => Promise<Row[]>} A row is read as a range with only its name. */
  range(read) {
    const text = read.toText();
    const rows = this.#lists.get(text) ?? (read.kind === "list" ? this.#fetchList(read) : this.#fetchRow(read));
    this.#lists.set(text, rows);
    return rows;
  }

  /** @type {(cells: Cell[]) => Promise<(Stored | null)[]>} */
  async #fetchCells(cells) {
    this.#unsent = null;
    const entries = await this.#source.cells(cells);
    const found = cells.map((cell, at) => ({ cell, version: entries[at]?.version ?? 0n }));
    const added = found.filter(({ cell }) => this.versionOf(cell) === undefined);
    this.#accept(found, [...this.#single, ...added], this.#ranges);
    return entries;
  }

  /** @param {ListOperation} list */
  async #fetchList(list) {
    const result = await this.#source.range(list);
    const [rows, range] = [list.rowsIn(result), new Range(list.bounds)];
    if (result.more && list.reverse) range.from = rows[rows.length - 1].name;
    else if (result.more) range.to = `${rows[rows.length - 1].name}\0`;
    return this.#acceptRange(range, new Condition({ ...list.bounds, digest: result.digest }), rows, list.values);
  }

  /** @param {RowOperation} read */
  async #fetchRow(read) {
    const [{ table, row }, { columns, digest }] = [read, await this.#source.range(read)];
    const condition = columns ? ops.ifRowDigest(table, row, digest) : ops.ifRowAbsent(table, row);
    const rows = columns ? [{ name: row, columns: columnsOf(row, columns) }] : [];
    return this.#acceptRange(Range.ofRow(table, row), condition, rows, true);
  }

  /** @type {(range: Range, condition: Condition, rows: Row[], hasValues: boolean) => Row[]} */
  #acceptRange(range, condition, rows, hasValues) {
    /** @type {Map<string, { cell: Cell, version: bigint, entry?: Stored }>} */
    const found = new Map();
    for (const [id, { cell }] of this.#seen) if (range.has(cell)) found.set(id, { cell, version: 0n });
    for (const { name, columns } of rows) {
      for (const [column, entry] of columns) {
        /** @type {Cell} */
        const cell = [range.table ?? "kv", name, column];
        found.set(idOf(cell), { cell, version: entry.version, entry });
      }
    }
    const ranges = this.#ranges.filter((other) => !range.contains(other.range));
    if (!ranges.some((other) => other.range.contains(range))) ranges.push({ range, condition });
    const single = this.#single.filter(({ cell }) => !range.has(cell));
    this.#accept([...found.values()], single, ranges);
    for (const [id, { entry }] of found) if (entry && hasValues) this.#entries.set(id, entry);
    return rows;
  }

  /**
   * Records an answer, unless it contradicts an earlier one, or one transaction could not validate them all.
   * @param {{ cell: Cell, version: bigint }[]} found
   * @param {{ cell: Cell, version: bigint }[]} single
   * @param {{ range: Range, condition: Condition }[]} ranges
   */
  #accept(found, single, ranges) {
    const changed = found.find(({ cell, version }) => (this.versionOf(cell) ?? version) !== version);
    // A function that fetches the values of a list of names would get only a little further each time.
    if (changed && !this.conflict) {
      for (const [id, { cell }] of this.#seen) if (!this.#entries.has(id)) this.#source.expect(cell);
    }
    if (changed) this.conflict ??= new Conflict(`the cell ${idOf(changed.cell)} has changed between two reads`);
    if (this.conflict) throw this.conflict;
    if (ranges.length > MAX_RANGES) throw new RangeError(`a function may read ${MAX_RANGES} ranges and rows`);
    if (single.length + ranges.length > MAX_TRANSACTION_ITEMS) {
      throw new RangeError(`a function may read ${MAX_TRANSACTION_ITEMS} cells and ranges; a list or a row is one`);
    }
    for (const seen of found) this.#seen.set(idOf(seen.cell), seen);
    [this.#single, this.#ranges] = [single, ranges];
  }
}
