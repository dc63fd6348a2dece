// Ranges of names in transactions, and the operation that lists one.

import * as checks from "./checks.js";
import { columnsOf, compareNames, Entry, stringify } from "./values.js";

/** @typedef {import("./values.js").Members} Members */
/** @typedef {import("../types.js").Selection & { table?: string }} Options */
/** @typedef {readonly [table: string, row: string, column: string]} Cell */

export const BOUNDS = ["start", "end"];
export const SELECTION = [...BOUNDS, "reverse", "limit"];
export const MAX_LIMIT = 10_000;

/** @type {(key: import("../types.js").Key) => Cell} */
export const cellOf = (key) => (typeof key === "string" ? ["kv", key, "value"] : key);
/** @type {(cell: Cell) => import("../types.js").Key} */
export const keyOf = (cell) => (cell[0] === "kv" && cell[2] === "value" ? cell[1] : cell);

/** @type {(prefix: string) => string | undefined} Returns the first name after all names with a prefix. */
export function afterPrefix(prefix) {
  const points = Array.from(prefix, (character) => character.codePointAt(0) ?? 0);
  while (points.at(-1) === 0x10ffff) points.pop();
  const last = points.pop();
  return last === undefined ? undefined : String.fromCodePoint(...points, last === 0xd7ff ? 0xe000 : last + 1);
}

/** @type {(end: string | undefined, other: string | undefined) => boolean} `undefined` is after all names. */
export const endsBy = (end, other) => other === undefined || (end !== undefined && compareNames(end, other) <= 0);

/** @type {(prefix: string, options: Options) => Members} Returns the members that name a range in the API. */
export const boundsOf = (prefix, { table, start, end }) => ({
  table: table === undefined ? undefined : checks.name(table, "a table"),
  prefix: checks.text(prefix, "the prefix"),
  from: start === undefined ? undefined : checks.text(start, "start"),
  // A node ignores an empty bound.
  to: end === undefined ? undefined : checks.name(end, "end"),
});

/** The flat keys, or the rows of a table, that begin at `from` and end before `to`. */
export class Range {
  /** @param {{ table?: string, prefix?: string, from?: string, to?: string }} bounds */
  constructor({ table, prefix = "", from = "", to }) {
    const end = afterPrefix(prefix);
    this.table = table;
    this.from = compareNames(prefix, from) > 0 ? prefix : from;
    this.to = endsBy(to, end) ? to : end;
  }

  /** @param {Cell} cell */
  has([table, row, column]) {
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
    const { reverse = false, limit } = options;
    this.bounds = boundsOf(prefix, options);
    this.reverse = checks.flag(reverse, "reverse");
    this.limit = limit === undefined ? undefined : Number(checks.integer(limit, "limit", 1n, BigInt(MAX_LIMIT)));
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

  /** @type {(rows: import("../types.js").Row[]) => any[]} Returns the names, entries or rows that were asked for. */
  itemsOf(rows) {
    if (!this.values) return rows.map(({ name }) => name);
    return this.bounds.table === undefined ? rows.map(({ columns }) => columns.get("value")) : rows;
  }
}
