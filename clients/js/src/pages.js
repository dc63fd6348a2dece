// The options `limit` and `after`, which all lists share.
//
// An older node does not know the parameter `after`, so a list narrows its bounds instead. A route without bounds gets
// that parameter, and the client skips the earlier names that an older node sends nevertheless.

import * as checks from "./checks.js";
import { compareNames, encode } from "./values.js";

/** @typedef {import("./values.js").Members} Members */
/** @typedef {{ prefix: string, from?: string, to?: string }} Bounds */
/**
 * @template T
 * @typedef {object} List
 * @property {string} path
 * @property {import("./connection.js").Query} [query]
 * @property {(page: Members) => Iterable<T | null | Promise<T | null>>} itemsOf It gives `null` for an item to skip.
 */

export const PAGE = ["limit", "after"];
export const UNBOUNDED = [...PAGE, "signal"];
/** A node sends this many items by default. A larger page would only delay the first item. */
const PAGE_ITEMS = 1000;

/** @type {(options: import("../types.js").Page) => string | undefined} An empty name is none, as for a node. */
export const afterIn = ({ after }) => checks.text(after ?? "", "after") || undefined;

/** @type {(options: import("../types.js").Page, max?: number) => number | undefined} */
export const limitIn = ({ limit }, max = Number.MAX_SAFE_INTEGER) =>
  limit === undefined || limit === null ? undefined : Number(checks.integer(limit, "limit", 1n, BigInt(max)));

/** @type {(prefix: string) => string | undefined} Returns the first name after all names with a prefix. */
export function afterPrefix(prefix) {
  const points = Array.from(prefix, (character) => character.codePointAt(0) ?? 0);
  while (points.at(-1) === 0x10ffff) points.pop();
  const last = points.pop();
  return last === undefined ? undefined : String.fromCodePoint(...points, last === 0xd7ff ? 0xe000 : last + 1);
}

/** @type {(bound: string | undefined) => string | undefined} Returns the first valid name from a bound on. */
function firstNameFrom(bound) {
  if (bound === undefined || encode(bound).length <= checks.MAX_NAME_BYTES) return bound;
  return firstNameFrom(afterPrefix([...bound].slice(0, -1).join("")));
}

/**
 * Narrows a range to what follows a name in the direction of its list. A folder is one item, which sorts by its own
 * name, so it is listed whole or not at all.
 * @template {Bounds} T
 * @param {T} bounds
 * @param {import("../types.js").Page & { reverse?: boolean, delimiter?: string }} options
 * @returns {T}
 */
export function narrowed(bounds, options) {
  const [{ prefix, from = "", to }, { reverse = false, delimiter }, after] = [bounds, options, afterIn(options)];
  if (after === undefined) return bounds;
  const cut = delimiter && after.startsWith(prefix) ? after.indexOf(delimiter, prefix.length) : -1;
  const folder = cut < 0 ? undefined : after.slice(0, cut) + delimiter;
  const first = firstNameFrom(folder ? afterPrefix(folder) : `${after}\0`);
  if (checks.flag(reverse, "reverse")) {
    const end = folder && folder !== after ? first : after;
    return !end || (to && compareNames(to, end) < 0) ? bounds : { ...bounds, to: end };
  }
  if (first === undefined) return { ...bounds, from: after, to: after };
  return compareNames(from, first) > 0 ? bounds : { ...bounds, from: first };
}

/**
 * Yields the items of a list up to a limit, and asks for no more than are still needed.
 *
 * Items that the list skips, such as folders, could fill any number of small pages. Each request therefore also asks
 * for as many as have been skipped so far.
 * @template T
 * @param {import("./view.js").View} view
 * @param {import("../types.js").Page & import("../types.js").CallOptions} options
 * @param {readonly string[]} known
 * @param {() => List<T>} describe It is called with the first `next`, which thus throws any error.
 * @returns {AsyncGenerator<T, void>}
 */
export async function* itemsIn(view, options, known, describe) {
  let [left, skipped] = [limitIn(checks.options(options, known)) ?? Infinity, 0];
  const { path, query = {}, itemsOf } = describe();
  const limit = () => (left === Infinity ? null : Math.min(left + skipped, PAGE_ITEMS));
  for await (const page of view.pages(path, query, options.signal, limit)) {
    for (const found of itemsOf(page)) {
      const item = found instanceof Promise ? await found : found;
      if (item === null) {
        skipped++;
        continue;
      }
      yield item;
      if (--left === 0) return;
    }
  }
}

/**
 * Skips the items up to `after`, for a route without bounds.
 * @type {<T>(items: T[], options: import("../types.js").Page, nameOf: (item: T) => string) => (T | null)[]}
 */
export function following(items, options, nameOf) {
  const after = afterIn(options) ?? "";
  return items.map((item) => (compareNames(nameOf(item), after) > 0 ? item : null));
}
