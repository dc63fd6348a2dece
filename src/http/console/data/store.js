// Lists, reads and writes data. Cells go through `POST /batch`, where names are JSON: a browser resolves the
// names `.` and `..` in a path, however they are encoded, and would reach another cell or the whole row.

import { Problem, request } from "../base/api.js";
import { query } from "../base/route.js";
import { compareNames, fromBase64, fromText, toHex, toText } from "./bytes.js";

export const DELIMITER = "/";

const PAGE_NAMES = 200;
/** Locks and leases share a view, so their pages are short. */
const PAGE_ITEMS = 50;
/** A row comes with its values, so its pages are short too. A node ends a page of large values earlier. */
const PAGE_CELLS = 50;
/** How much of each value a row shows. */
const [BEGINNING_TEXT_BYTES, BEGINNING_BINARY_BYTES] = [300, 16];
/** A page of a search may be empty and not the last. The user decides whether to go on after this many. */
const MAX_EMPTY_PAGES = 20;
/** Beyond this, a count is only a lower bound, so that a look at a huge table does not read all its names. */
const MAX_COUNTED_PAGES = 10;

const fitsPath = (name) => name !== "." && name !== "..";

function urlOf(path, params) {
  if (!path.every(fitsPath)) throw new Error("A browser cannot list a table of this name. Open a cell by name.");
  return `${["/data", ...path.map(encodeURIComponent)].join("/")}?${query(params)}`;
}

/** Returns the first page that has any names, as `{ names, next }`. */
async function list(path, params, namesOf) {
  let [names, next] = [[], params.cursor];
  for (let pages = 0; pages < MAX_EMPTY_PAGES; pages++) {
    const url = urlOf(path, { values: "false", ...params, cursor: next, limit: PAGE_NAMES });
    const page = await request("GET", url).catch(nullIfMissing);
    [names, next] = page ? [namesOf(page), page.next] : [[], null];
    if (names.length || !next) break;
  }
  // Sorting a part of a list in ring order would suggest that no names lie in between.
  const isSortable = params.delimiter || !(params.cursor || next);
  return { names: isSortable ? names.sort(compareNames) : names, next };
}

function nullIfMissing(problem) {
  if (problem.status !== 404) throw problem;
  return null;
}

export const listTables = (cursor) => list([], { cursor, values: null }, (page) => page.tables);

/**
 * Lists rows and folders by name. Below cluster version 5, it lists all rows in ring order, and says `isFlat`.
 * A cursor is valid only in its own order, so `next` has both.
 */
export async function listRows(table, prefix, { cursor, isFlat = false } = {}) {
  const namesOf = ({ rows, prefixes = [] }) => [...prefixes, ...rows.map(({ row }) => row)];
  try {
    const { names, next } = await list([table], { prefix, cursor, delimiter: !isFlat && DELIMITER }, namesOf);
    return { names, isFlat, next: next && { cursor: next, isFlat } };
  } catch (problem) {
    if (problem.status !== 409 || isFlat) throw problem;
    return listRows(table, prefix, { isFlat: true });
  }
}

/** Returns the `count` of rows that begin with `prefix`, and whether it `isWhole`. */
export async function countRows(table, prefix) {
  let [count, cursor] = [0, null];
  for (let pages = 0; pages < MAX_COUNTED_PAGES; pages++) {
    const page = await request("GET", urlOf([table], { prefix, cursor, count: "true" })).catch(nullIfMissing);
    [count, cursor] = [count + (page?.count ?? 0), page?.next];
    if (!cursor) break;
  }
  return { count, isWhole: !cursor };
}

/** Deletes a page of the rows that begin with `prefix`, and returns `{ deleted, kept, next }`. */
export async function deleteRows(table, prefix, cursor) {
  const page = await request("DELETE", urlOf([table], { prefix, cursor })).catch(nullIfMissing);
  return page ?? { deleted: 0, kept: 0, next: null };
}

export function listColumns(table, row, cursor) {
  if (fitsPath(row)) return list([table, row], { cursor }, (page) => Object.keys(page.columns));
  return list([table], { from: row, to: `${row}\0`, cursor }, ({ rows: [found] }) => {
    const names = Object.keys(found?.columns ?? {});
    if (!found?.too_large && names.length <= PAGE_NAMES) return names;
    throw new Error("A browser cannot list a large row of this name. Open a cell by name.");
  });
}

const bytesOf = (cell) => (cell.base64 === undefined ? fromText(cell.value) : fromBase64(cell.base64));

/** Returns the number of a value's `bytes`, and its `beginning` as text or in hex. */
function abridged(cell) {
  const [bytes, isText] = [bytesOf(cell), cell.base64 === undefined];
  let end = isText ? BEGINNING_TEXT_BYTES : BEGINNING_BINARY_BYTES;
  // The later bytes of a character begin with the bits 10.
  while (isText && bytes[end] >> 6 === 0b10) end--;
  const beginning = (isText ? toText : toHex)(bytes.subarray(0, end));
  return { beginning, isText, isWhole: bytes.length <= end, bytes: bytes.length };
}

/** Reads a row that no path can name, as the only row of a range. */
async function readAsRange(table, row) {
  const [found] = (await request("GET", urlOf([table], { from: row, to: `${row}\0`, order: "name" }))).rows;
  if (!found?.too_large && Object.keys(found?.columns ?? {}).length <= PAGE_NAMES) return found;
  throw new Error("A browser cannot show a large row of this name. Open a cell by name.");
}

/** Returns a page of a row's `cells`, each with its `column` and its abridged value, and `next`. */
export async function readRow(table, row, cursor) {
  const read = fitsPath(row)
    ? request("GET", urlOf([table, row], { cursor, limit: PAGE_CELLS }))
    : readAsRange(table, row);
  const page = await read.catch(nullIfMissing);
  const cells = Object.entries(page?.columns ?? {}).map(([column, cell]) => ({ column, ...abridged(cell) }));
  // An object puts the names that are numbers first.
  return { cells: cells.sort((a, b) => compareNames(a.column, b.column)), next: page?.next };
}

async function listItems(kind, params) {
  const page = await request("GET", `/${kind}?${query({ ...params, limit: PAGE_ITEMS })}`);
  return { items: page[kind], next: page.next };
}

export const listLeases = (cursor) => listItems("leases", { cursor });
export const listLocks = (prefix, cursor) => listItems("locks", { prefix, cursor });

async function execute(operation, headers) {
  // Only a transaction takes a lease.
  const [result] = operation.lease
    ? (await request("POST", "/txn", { body: { then: [operation] }, headers })).results
    : await request("POST", "/batch", { body: [operation], headers });
  if (result.status !== 200) throw new Problem(result);
  return result;
}

/** Returns a cell with its `bytes`, or null. Versions are exact as numbers: see version_epoch.rs. */
export async function readCell(name) {
  const cell = await execute({ op: "get", ...name }).catch(nullIfMissing);
  return cell && { ...cell, bytes: bytesOf(cell) };
}

/** Returns a function that sends a write. The write is applied once, however often that is called. */
export function prepareWrite(operation) {
  // `randomUUID` needs HTTPS.
  const key = crypto.getRandomValues(new Uint32Array(4)).join("-");
  return () => execute(operation, { "Idempotency-Key": key });
}
