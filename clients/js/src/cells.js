// Calls about one cell or flat key, and about one row.

import * as checks from "./checks.js";
import { garbled, jsonOf } from "./connection.js";
import { Conflict, QuoringError, Refused, TooLarge } from "./errors.js";
import { versionIn } from "./failures.js";
import { ops } from "./ops.js";
import { afterIn, following, itemsIn, limitIn, UNBOUNDED } from "./pages.js";
import { MAX_LIMIT } from "./ranges.js";
import { keyIn, slotHeaders } from "./slots.js";
import { jsonRequest, MAX_BATCH_OPERATIONS, ofLease, outcomesOfBatch, outcomesOfTxn, txn } from "./transactions.js";
import { columnsOf, compareNames, Entry, Result, valueMembers } from "./values.js";
import { View } from "./view.js";
import { untilChanged } from "./waiting.js";
import { Watch } from "./watch.js";

/** @typedef {import("../types.js").Key} Key */
/** @typedef {import("../types.js").WriteOptions} WriteOptions */
/** @typedef {import("../types.js").Page & import("../types.js").CallOptions} PageOptions */
/** @typedef {import("./failures.js").Answer} Answer */
/** @typedef {import("./ops.js").Operation} Operation */

/** @type {(key: Key) => readonly string[]} */
const namesOf = (key) => (typeof key === "string" ? [key] : key);
/** @type {(key: Key) => string} */
const rowOf = (key) => (typeof key === "string" ? key : key[1]);

/** @param {Answer} answer */
function versionOf(answer) {
  const version = versionIn(answer);
  if (version === undefined) throw garbled(answer, "a proxy that drops the ETag");
  return version;
}

/** @type {(key: Key, answer: Answer) => Entry} */
function entryOf(key, answer) {
  const { headers, body } = answer;
  const [ttl, lease] = [headers.get("Quoring-Expires"), headers.get("Quoring-Lease")];
  const age = headers.get("Quoring-Staleness-Ms");
  return new Entry(rowOf(key), {
    bytes: body,
    version: versionOf(answer),
    content_type: headers.get("Content-Type"),
    expires_at: ttl && Date.now() + Number.parseInt(ttl, 10),
    lease: lease && { id: lease },
    staleness: age && Number(age),
  });
}

/**
 * Sends operations on one row in a batch, for names that `fetch` or a proxy might change in a path.
 * @type {(view: View, operations: Operation[], options: WriteOptions) => Promise<import("./values.js").Members | null>}
 */
async function inBody(view, operations, options) {
  const outcomes = await outcomesOfBatch(view, operations, options);
  const failed = outcomes.find((outcome) => outcome instanceof QuoringError && outcome.status !== 424);
  if (failed) throw failed;
  return outcomes.find(Boolean) ?? null;
}

/** @type {(view: View, key: Key, signal?: AbortSignal) => Promise<Entry | null>} */
export async function get(view, key, signal) {
  const checked = checks.key(key);
  if (namesOf(checked).some(checks.mayBeCleaned)) {
    const cell = await inBody(view, [ops.get(checked)], { signal });
    return cell && new Entry(rowOf(checked), cell);
  }
  const answer = await view.find({ method: "GET", path: checks.pathOf(checked), query: view.freshness, signal });
  return answer && entryOf(checked, answer);
}

/** @type {(view: View, keys: readonly Key[], signal?: AbortSignal) => Promise<(Entry | null)[]>} */
export async function getMany(view, keys, signal) {
  if (!keys.length) return [];
  const cells = await outcomesOfTxn(view, keys.map(ops.get), { signal });
  return cells.map((cell, at) => cell && new Entry(rowOf(keys[at]), cell));
}

/**
 * Applies one operation. Returns `null` if it needs a cell that is missing.
 * @param {View} view
 * @param {Operation} operation
 * @param {WriteOptions} options
 * @returns {Promise<Result | null>}
 */
export async function write(view, operation, options, wantsSlot = true) {
  const { kind, key, operand, contentType, version } = operation;
  const hasLease = "lease" in operation.options;
  checks.size(operand, view.connection.maxValue);
  if (operation.options.ttl === "keep") return (await txn(view, [operation], options))[0];
  if (namesOf(key).some(checks.mayBeCleaned)) {
    if (hasLease) return (await txn(view, [operation], options))[0];
    const cell = await inBody(view, [operation], options);
    return cell && new Result(cell);
  }
  const method = kind === "put" ? "PUT" : kind === "delete" ? "DELETE" : "PATCH";
  const query = method === "PATCH" && kind !== "touch" ? { op: kind, ...operation.options } : operation.options;
  /** @type {Record<string, string>} */
  const headers = contentType ? { "Content-Type": contentType } : {};
  if (version === 0n) headers["If-None-Match"] = "*";
  else if (version) headers["If-Match"] = `"${version}"`;
  const request = { method, path: checks.pathOf(key), query, headers, body: operand, hasLease };
  const { connection } = view;
  const slot = wantsSlot && options.idempotencyKey === undefined ? connection.slots.take() : null;
  const keyed = connection.keyed(request, options);
  keyed.hasRandomKey = hasLease && options.idempotencyKey === undefined;
  if (slot) keyed.key = keyIn(slot, `${keyed.key}`);
  Object.assign(headers, slotHeaders(`${keyed.key}`));
  try {
    const answer = await view.find(keyed);
    // A success without its version throws a doubt, so the slot is free only after this.
    const result = answer && new Result(kind === "delete" ? {} : { version: versionOf(answer), bytes: answer.body });
    connection.slots.giveBack(slot);
    return result;
  } catch (error) {
    if (slot && error instanceof QuoringError && error.status === 422 && !error.mayHaveBeenApplied) {
      // A clone of this machine has used the slot's number. Nothing was applied.
      connection.slots.forget();
      return write(view, operation, options, false);
    }
    // A signal's reason may be any error, such as the conflict of another call.
    const isRecorded = error instanceof Conflict || (error instanceof Refused && !hasLease);
    if (isRecorded && !options.signal?.aborted) connection.slots.giveBack(slot);
    throw ofLease(error);
  }
}

/** @type {(view: View, operation: Operation, options: WriteOptions) => Promise<Result>} */
export async function createOrChange(view, operation, options) {
  const result = await write(view, operation, options);
  if (!result) throw new QuoringError("the node knows no such path; a proxy may have changed it");
  return result;
}

/** @type {(connection: View["connection"], key: Key, known: bigint, signal?: AbortSignal) => Promise<Entry | null>} */
export async function waitFor(connection, key, known, signal) {
  if (!namesOf(key).some(checks.isDots)) {
    const answer = await untilChanged(connection, checks.pathOf(key), known, signal);
    return answer && entryOf(key, answer);
  }
  // A watch has the names in its query.
  const selection = typeof key === "string" ? { key } : { table: key[0], key: key[1], column: key[2] };
  for await (const _ of new Watch(connection, { ...selection, values: false, signal })) {
    const entry = await get(new View(connection), key, signal);
    if ((entry?.version ?? 0n) !== known) return entry;
  }
  throw new QuoringError("the client is closed");
}

/** @type {(table: string, row: string) => string} */
const rowPath = (table, row) => `/data/${checks.segment(table, "a table")}/${checks.segment(row, "a row")}`;

/** @type {(row: string) => { from: string, to: string }} The range that has only this name. */
const only = (row) => ({ from: row, to: `${row}\0` });

/** @type {(view: View, table: string, row: string, signal?: AbortSignal) => Promise<Map<string, Entry> | null>} */
export async function readRow(view, table, row, signal) {
  const parts = [];
  if (checks.isDots(row)) {
    const pages = view.pages(`/data/${checks.segment(table, "a table")}`, { ...view.freshness, ...only(row) }, signal);
    for await (const page of pages) parts.push(...page.rows);
    if (parts[0]?.too_large) throw new TooLarge(`fetch cannot read a large row with the name "${row}"`);
  } else {
    const path = rowPath(table, row);
    try {
      const answer = await view.find({ method: "GET", path, query: view.freshness, signal });
      if (answer) parts.push(jsonOf(answer));
    } catch (error) {
      if (!(error instanceof TooLarge)) throw error;
      for await (const page of view.pages(path, { ...view.freshness, limit: MAX_LIMIT }, signal)) parts.push(page);
    }
  }
  const columns = new Map(parts.flatMap((part) => [...columnsOf(row, part.columns)]));
  return columns.size ? columns : null;
}

/**
 * Returns a row, or with `limit` or `after` a page of its columns by name.
 * @type {(view: View, table: string, row: string, options: PageOptions) => Promise<Map<string, Entry> | null>}
 */
export async function pageOfRow(view, table, row, options) {
  const [limit, after] = [limitIn(checks.options(options, UNBOUNDED)), afterIn(options)];
  if (limit === undefined && after === undefined) return readRow(view, table, row, options.signal);
  /** @param {Map<string, Entry> | null} columns An object has moved names that look like integers to its front. */
  function inOrder(columns) {
    const sorted = [...(columns ?? [])].sort(([one], [other]) => compareNames(one, other));
    return following(sorted, options, ([name]) => name);
  }
  /** @type {[string, Entry][]} */
  const page = [];
  if (checks.isDots(row)) {
    for (const column of inOrder(await readRow(view, table, row, options.signal))) if (column) page.push(column);
  } else {
    const columns = itemsIn(view, options, UNBOUNDED, () => ({
      path: rowPath(table, row),
      query: { ...view.freshness, limit: MAX_LIMIT, after },
      itemsOf: (part) => inOrder(columnsOf(row, part.columns)),
    }));
    for await (const column of columns) page.push(column);
  }
  return page.length ? new Map(page.slice(0, limit)) : null;
}

/**
 * @param {View} view
 * @param {string} table
 * @param {string} row
 * @param {Map<string, unknown> | Record<string, unknown>} columns
 * @param {{ ttl?: import("../types.js").Duration } & WriteOptions} options
 */
export async function writeRow(view, table, row, columns, { ttl, ...options }) {
  const changes = columns instanceof Map ? [...columns] : Object.entries(checks.object(columns, "the columns"));
  if (!changes.length || changes.length > MAX_BATCH_OPERATIONS) {
    throw new RangeError(`a write has ${changes.length} columns, and must have 1 to ${MAX_BATCH_OPERATIONS}`);
  }
  const operations = changes.map(([column, value]) =>
    value === null ? ops.delete([table, row, column]) : ops.put([table, row, column], value, { ttl }),
  );
  // Columns that were all absent leave no version in a batch.
  if ([table, row].some(checks.mayBeCleaned)) return BigInt((await inBody(view, operations, options))?.version ?? 0);
  const members = operations.map(({ key, operand, contentType }) => {
    checks.size(operand, view.connection.maxValue);
    return [key[2], operand ? { ...valueMembers(operand), content_type: contentType } : null];
  });
  const request = jsonRequest("PATCH", rowPath(table, row), JSON.stringify(Object.fromEntries(members)));
  request.query = { ttl: ttl === undefined ? null : `${checks.milliseconds(ttl, "ttl")}ms` };
  return BigInt(jsonOf(await view.call(view.connection.keyed(request, options))).version);
}

/** @type {(view: View, table: string, row: string, options: WriteOptions) => Promise<boolean>} */
export async function deleteRow(view, table, row, options) {
  if (!checks.isDots(row)) {
    return (await view.find(view.connection.keyed({ method: "DELETE", path: rowPath(table, row) }, options))) !== null;
  }
  const request = { method: "DELETE", path: `/data/${checks.segment(table, "a table")}`, isWrite: true };
  // A range keeps a row that changes meanwhile.
  for (let cursor = null; ; ) {
    /** @type {Answer | null} */
    const answer = await view.find({ ...request, query: { ...only(row), cursor }, signal: options.signal });
    /** @type {{ deleted: number, kept: number, next: string | null }} */
    const { deleted, kept, next } = answer ? jsonOf(answer) : { deleted: 0, kept: 0, next: null };
    if (kept) throw new QuoringError(`the row "${row}" was kept, because it has changed meanwhile or is too large`);
    if (deleted || !next) return deleted > 0;
    cursor = next;
  }
}
