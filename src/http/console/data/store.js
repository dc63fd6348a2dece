// Lists, reads and writes data. Cells go through `POST /batch`, where names are JSON: a browser resolves the
// names `.` and `..` in a path, however they are encoded, and would reach another cell or the whole row.

import { Problem, request } from "../base/api.js";
import { query } from "../base/route.js";
import { fromBase64, fromText } from "./bytes.js";

const PAGE_NAMES = 200;
/** A page of a search may be empty and not the last. The user decides whether to go on after this many. */
const MAX_EMPTY_PAGES = 20;

const fitsPath = (name) => name !== "." && name !== "..";

/** Returns the first page that has any names, as `{ names, next }`. */
async function list(path, params, namesOf) {
  if (!path.every(fitsPath)) throw new Error("A browser cannot list a table of this name. Open a cell by name.");
  const url = ["/data", ...path.map(encodeURIComponent)].join("/");
  let [names, next] = [[], params.cursor];
  for (let pages = 0; pages < MAX_EMPTY_PAGES; pages++) {
    const search = query({ ...params, cursor: next, limit: PAGE_NAMES, values: "false" });
    const page = await request("GET", `${url}?${search}`).catch(nullIfMissing);
    [names, next] = page ? [namesOf(page), page.next] : [[], null];
    if (names.length || !next) break;
  }
  // Rows come in ring order. Sorting a part of them would suggest that none lie in between.
  return { names: params.cursor || next ? names : names.sort(), next };
}

function nullIfMissing(problem) {
  if (problem.status !== 404) throw problem;
  return null;
}

export const listTables = (cursor) => list([], { cursor }, (page) => page.tables);
export const listRows = (table, prefix, cursor) =>
  list([table], { prefix, cursor }, (page) => page.rows.map(({ row }) => row));

export function listColumns(table, row, cursor) {
  if (fitsPath(row)) return list([table, row], { cursor }, (page) => Object.keys(page.columns));
  return list([table], { from: row, to: `${row}\0`, cursor }, ({ rows: [found] }) => {
    const names = Object.keys(found?.columns ?? {});
    if (!found?.too_large && names.length <= PAGE_NAMES) return names;
    throw new Error("A browser cannot list a large row of this name. Open a cell by name.");
  });
}

async function execute(operation, headers) {
  const [result] = await request("POST", "/batch", { body: [operation], headers });
  if (result.status !== 200) throw new Problem(result);
  return result;
}

/** Returns a cell with its `bytes`, or null. Versions are exact as numbers: see src/version_epoch.rs. */
export async function readCell(name) {
  const cell = await execute({ op: "get", ...name }).catch(nullIfMissing);
  return cell && { ...cell, bytes: cell.base64 === undefined ? fromText(cell.value) : fromBase64(cell.base64) };
}

/** Returns a function that sends a write. The write is applied once, however often that is called. */
export function prepareWrite(operation) {
  // `randomUUID` needs HTTPS.
  const key = crypto.getRandomValues(new Uint32Array(4)).join("-");
  return () => execute(operation, { "Idempotency-Key": key });
}
