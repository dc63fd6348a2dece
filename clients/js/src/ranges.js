// Ranges of names in transactions, and the operation that lists one.

import * as checks from "./checks.js";
import { afterPrefix, limitIn, narrowed, PAGE } from "./pages.js";
import { columnsOf, compareNames, Entry, stringify } from "./values.js";

/** @typedef {import("./values.js").Members} Members */
/** @typedef {import("../types.js").Selection & { table?: string, delimiter?: string }} Options */
/** @typedef {import("./pages.js").Bounds & { table?: string }} Bounds */
/** @typedef {readonly [table: string, row: string, column: string]} Cell */
/** @typedef {readonly [table: string, row: string, column?: string]} Target A cell, or else a whole row. */

export const BOUNDS = ["start", "end"];
export const SELECTION = [...BOUNDS, "reverse", ...PAGE];
export const MAX_LIMIT = 10_000;

/** @type {(key: import("../types.js").Key) => Cell} */
export const cellOf = (key) => (typeof key === "string" ? ["kv", key, "value"] : key);
/** @type {(cell: Cell) => import("../types.js").Key} */
export const keyOf = (cell) => (cell[0] === "kv" && cell[2] === "value" ? cell[1] : cell);

/** @type {(end: string | undefined, other: string | undefined) => boolean} `undefined` is after all names. */
export const endsBy = (end, other) => other === undefined || (end !== undefined && compareNames(end, other) <= 0);

/** @type {(prefix: string, options: Options) => Bounds} Returns the members that name a range in the API. */
export function boundsOf(prefix, options) {
  const { table, start, end } = options;
  const bounds = {
    table: table === undefined ? undefined : checks.name(table, "a table"),
    prefix: checks.text(prefix, "the prefix"),
    from: start === undefined ? undefined : checks.text(start, "start"),
    // A node ignores an empty bound, and a list would then go on to the end of its table.
    to: end === undefined ? undefined : checks.name(end, "end"),
  };
  return narrowed(bounds, options);
}

/** The flat keys, or the rows of a table, that begin at `from` and end before `to`. */
export class Range {
  /** @param {{ table?: string, prefix?: string, from?: string, to?: string }} bounds */
  constructor({ table, prefix = "", from = "", to }) {
    const end = afterPrefix(prefix);
    this.table = table;
    this.from = compareNames(prefix, from) > 0 ? prefix : from;
    this.to = endsBy(to, end) ? to : end;
  }

  /** @type {(table: string, row: string) => Range} */
  static ofRow(table, row) {
    return new Range({ table, from: row, to: `${row}\0` });
  }

  /** @param {Target} target A row counts if the range may have one of its cells. */
  has([table, row, column = "value"]) {
    const isOfTable = this.table === undefined ? table === "kv" && column === "value" : table === this.table;
    return isOfTable && compareNames(this.from, row) <= 0 && !endsBy(this.to, row);
  }

  /** @param {Range} other */
  contains({ table, from, to }) {
    return table === this.table && compareNames(this.from, from) <= 0 && endsBy(to, this.to);
  }
}

export class ListOperation {
  /** @readonly */
  kind = "list";

  /**
   * @param {string} prefix
   * @param {Options} options
   * @param {boolean} values
   */
  constructor(prefix, options, values) {
    const { reverse = false } = options;
    this.bounds = boundsOf(prefix, options);
    this.reverse = checks.flag(reverse, "reverse");
    this.limit = limitIn(options, MAX_LIMIT);
    this.values = values;
  }

  toText() {
    const { bounds, reverse, limit, values } = this;
    return stringify({ op: "list", ...bounds, reverse, limit, values });
  }

  /** @type {(result: Members) => import("../types.js").Row[]} A flat key is a row with one column. */
  rowsIn({ keys, rows }) {
    return (keys ?? rows).map((/** @type {Members} */ item) =>
      keys
        ? { name: item.key, columns: new Map([["value", new Entry(item.key, item)]]) }
        : { name: item.row, columns: columnsOf(item.row, item.columns) },
    );
  }

  /** @param {Members} result */
  resultOf(result) {
    return { items: this.itemsOf(this.rowsIn(result)), digest: result.digest, more: result.more };
  }

  /** @type {(rows: import("../types.js").Row[]) => any[]} Returns the names, entries or rows that were asked for. */
  itemsOf(rows) {
    if (!this.values) return rows.map(({ name }) => name);
    return this.bounds.table === undefined ? rows.map(({ columns }) => columns.get("value")) : rows;
  }
}
