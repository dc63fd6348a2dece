// Lists, which fetch their own pages, and calls about a range of names.

import { readRow } from "./cells.js";
import * as checks from "./checks.js";
import { jsonOf } from "./connection.js";
import { QuoringError } from "./errors.js";
import { unknown } from "./failures.js";
import { afterIn, following, itemsIn, UNBOUNDED } from "./pages.js";
import { BOUNDS, boundsOf, SELECTION } from "./ranges.js";
import { columnsOf, compareNames, Entry } from "./values.js";

/** @typedef {import("./view.js").View} View */
/** @typedef {import("./connection.js").Query} Query */
/** @typedef {import("../types.js").Row} Row */
/** @typedef {import("../types.js").ListOptions & { table?: string, delimiter?: string, all?: boolean }} Options */

const RANGE = [...BOUNDS, "signal"];
const LIST = [...SELECTION, "signal"];

/** @param {string | undefined} table */
const pathOf = (table) => (table === undefined ? "/kv" : `/data/${checks.segment(table, "a table")}`);

/** @type {(prefix: string, options: Options) => Record<string, string | null>} */
function rangeOf(prefix, options) {
  const { from, to } = boundsOf(prefix, options);
  return { prefix: prefix || null, from: from || null, to: to ?? null };
}

/** @type {(view: View, prefix: string, options: Options, values: boolean) => { path: string, query: Query }} */
function byName(view, prefix, options, values) {
  const { table, reverse = false, delimiter } = options;
  const query = {
    order: "name",
    reverse: checks.flag(reverse, "reverse") ? "true" : null,
    delimiter: delimiter === undefined ? null : checks.name(delimiter, "delimiter"),
    values: `${values}`,
    ...rangeOf(prefix, options),
    ...view.freshness,
  };
  return { path: pathOf(table), query };
}

/** @type {(view: View, prefix: string, options: Options) => AsyncGenerator<Entry, void>} */
export function list(view, prefix, options) {
  return itemsIn(view, options, [...LIST, "delimiter"], () => ({
    ...byName(view, prefix, options, true),
    *itemsOf(page) {
      for (const _ of page.prefixes ?? []) yield null;
      for (const cell of page.keys) yield new Entry(cell.key, cell);
    },
  }));
}

/** @type {(view: View, prefix: string, options: Options) => AsyncGenerator<string, void>} */
export function keys(view, prefix, options) {
  return itemsIn(view, options, [...LIST, "delimiter", "table"], () => ({
    ...byName(view, prefix, options, false),
    itemsOf(page) {
      /** @type {{ key?: string, row: string }[]} */
      const items = page.keys ?? page.rows;
      const names = [...items.map((item) => item.key ?? item.row), ...(page.prefixes ?? [])].sort(compareNames);
      return options.reverse ? names.reverse() : names;
    },
  }));
}

/** @type {(view: View, table: string, prefix: string, options: Options) => AsyncGenerator<Row, void>} */
export function rows(view, table, prefix, options) {
  return itemsIn(view, options, LIST, () => ({
    ...byName(view, prefix, { ...options, table: checks.name(table, "a table") }, true),
    *itemsOf(page) {
      for (const { row: name, columns: listed, too_large: isTooLarge } of page.rows) {
        if (!isTooLarge) yield { name, columns: columnsOf(name, listed) };
        else yield readRow(view, table, name, options.signal).then((columns) => columns && { name, columns });
      }
    },
  }));
}

/** @type {(view: View, options: Options) => AsyncGenerator<string, void>} */
export function tables(view, options) {
  return itemsIn(view, options, UNBOUNDED, () => ({
    path: "/data",
    query: { ...view.freshness, after: afterIn(options) },
    itemsOf: (page) => following(page.tables, options, (/** @type {string} */ name) => name),
  }));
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
    /** @type {Query} */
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
