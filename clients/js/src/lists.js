// Lists, which fetch their own pages, and calls about a range of names.

import { readRow } from "./cells.js";
import * as checks from "./checks.js";
import { jsonOf } from "./connection.js";
import { QuoringError } from "./errors.js";
import { unknown } from "./failures.js";
import { columnsOf, compareNames, Entry } from "./values.js";

/** @typedef {import("./view.js").View} View */
/** @typedef {import("../types.js").ListOptions & { table?: string, delimiter?: string, all?: boolean }} Options */

const RANGE = ["start", "end", "signal"];

/** @param {string | undefined} table */
const pathOf = (table) => (table === undefined ? "/kv" : `/data/${checks.segment(table, "a table")}`);

/** @type {(prefix: string, options: Options) => Record<string, string | null>} */
const rangeOf = (prefix, { start = "", end }) => ({
  prefix: checks.text(prefix, "the prefix") || null,
  from: checks.text(start, "start") || null,
  // A node ignores an empty bound, and a list would then go on to the end of its table.
  to: end === undefined ? null : checks.name(end, "end"),
});

/** @type {(view: View, prefix: string, options: Options, values: boolean) => ReturnType<View["pages"]>} */
function byName(view, prefix, options, values) {
  const { table, reverse = false, delimiter, signal } = options;
  const query = {
    ...rangeOf(prefix, options),
    ...view.freshness,
    order: "name",
    reverse: checks.flag(reverse, "reverse") ? "true" : null,
    delimiter: delimiter === undefined ? null : checks.name(delimiter, "delimiter"),
    values: `${values}`,
  };
  return view.pages(pathOf(table), query, signal);
}

/** @type {(view: View, prefix: string, options: Options) => AsyncGenerator<Entry, void>} */
export async function* list(view, prefix, options) {
  for await (const page of byName(view, prefix, checks.options(options, [...RANGE, "reverse", "delimiter"]), true)) {
    for (const cell of page.keys) yield new Entry(cell.key, cell);
  }
}

/** @type {(view: View, prefix: string, options: Options) => AsyncGenerator<string, void>} */
export async function* keys(view, prefix, options) {
  checks.options(options, [...RANGE, "reverse", "delimiter", "table"]);
  for await (const page of byName(view, prefix, options, false)) {
    /** @type {{ key?: string, row: string }[]} */
    const items = page.keys ?? page.rows;
    const names = [...items.map((item) => item.key ?? item.row), ...(page.prefixes ?? [])].sort(compareNames);
    yield* options.reverse ? names.reverse() : names;
  }
}

/**
 * @param {View} view
 * @param {string} table
 * @param {string} prefix
 * @param {Options} options
 * @returns {AsyncGenerator<import("../types.js").Row, void>}
 */
export async function* rows(view, table, prefix, options) {
  const selection = { ...checks.options(options, [...RANGE, "reverse"]), table: checks.name(table, "a table") };
  for await (const page of byName(view, prefix, selection, true)) {
    for (const { row: name, columns: listed, too_large: isTooLarge } of page.rows) {
      const columns = isTooLarge ? await readRow(view, table, name, options.signal) : columnsOf(name, listed);
      if (columns) yield { name, columns };
    }
  }
}

/** @type {(view: View, prefix: string, options: Options) => Promise<number>} */
export async function count(view, prefix, options) {
  const { table, signal } = checks.options(options, [...RANGE, "table"]);
  const query = { ...rangeOf(prefix, options), ...view.freshness, count: "true" };
  let total = 0;
  for await (const page of view.pages(pathOf(table), query, signal)) total += page.count;
  return total;
}

/** @type {(view: View, prefix: string, options: Options) => Promise<{ deleted: number, kept: number }>} */
export async function deleteRange(view, prefix, options) {
  const { table, all = false, signal } = checks.options(options, [...RANGE, "table", "all"]);
  const [path, range, total] = [pathOf(table), rangeOf(prefix, options), { deleted: 0, kept: 0 }];
  if (Object.values(range).some(Boolean) === checks.flag(all, "all")) {
    throw new RangeError("give either a prefix, start or end that is not empty, or all: true");
  }
  let cursor = null;
  do {
    /** @type {import("./connection.js").Query} */
    const query = { ...range, all: all ? "true" : null, cursor };
    const answer = await view.find({ method: "DELETE", path, query, isWrite: true, signal }).catch((error) => {
      const saysSo = error instanceof QuoringError && error.mayHaveBeenApplied;
      throw total.deleted && !saysSo ? unknown(error, undefined) : error;
    });
    const page = answer ? jsonOf(answer) : { deleted: 0, kept: 0 };
    total.deleted += page.deleted;
    total.kept += page.kept;
    cursor = page.next;
  } while (cursor);
  return total;
}
