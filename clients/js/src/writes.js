// The writes that a function has buffered, and how cells and rows look after them.

import { Refused } from "./errors.js";
import { mergePatch } from "./merge.js";
import { cellOf } from "./ranges.js";
import { compareNames, Entry, encode } from "./values.js";

/** @typedef {import("./ops.js").Operation} Operation */
/** @typedef {import("../types.js").Entry} Stored */
/** @typedef {import("../types.js").Row} Row */
/** @typedef {{ writes: Operation[][], deleted: Set<string> }} Own The written cells and deleted rows of a range. */

const INTEGER = /^[ \t\n\f\r]*[+-]?\d+[ \t\n\f\r]*$/;
/** @type {Record<string, string | undefined>} Those of the cells that updates create. */
const CONTENT_TYPES = { add: "text/plain", merge: "application/json" };

/** @type {(write: Operation) => boolean} Whether a write makes the earlier value irrelevant. */
const replaces = ({ kind }) => kind === "put" || kind === "delete";

/** @type {(writes: Operation[]) => boolean} Such writes count even if their result is overwritten. */
export const mayBeRefused = (writes) => writes.some(({ kind }) => kind === "add" || kind === "merge");

/** @type {(writes: Operation[]) => boolean} Whether the cell after these writes depends on the stored one. */
export const needStored = (writes) =>
  !writes[0] || !replaces(writes[0]) || writes.some(({ options }) => Object.values(options).includes("keep"));

/** @type {(writes: Operation[], write: Operation) => Operation[]} */
export const followedBy = (writes, write) => (replaces(write) && !mayBeRefused(writes) ? [write] : [...writes, write]);

/**
 * Adds a put that leaves the cell with the TTL and the lease that the function has seen or set.
 * @type {(writes: Operation[], put: Operation, wasRead: boolean) => Operation[]}
 */
export function keepingLifetime(writes, put, wasRead) {
  const at = writes.map(replaces).lastIndexOf(true);
  if (at >= 0) put.options = writes[at].options;
  else if (wasRead) put.options = { ttl: "keep", lease: "keep" };
  let exists = at >= 0 ? writes[at].kind === "put" : wasRead;
  const touches = [];
  for (const write of writes.slice(at + 1)) {
    if (write.kind !== "touch" && !exists && write.options.ttl) put.options = { ttl: write.options.ttl };
    if (write.kind !== "touch") exists = true;
    else if (exists) touches.push(write);
  }
  return [...followedBy(writes, put), ...touches.slice(-1)];
}

/** @type {(bytes: Uint8Array | undefined) => bigint | null} */
function integerIn(bytes) {
  const text = bytes ? new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes) : "0";
  return INTEGER.test(text) && BigInt.asIntN(64, BigInt(text)) === BigInt(text) ? BigInt(text) : null;
}

/** @type {(before: Uint8Array | undefined, write: Operation) => Uint8Array} */
function valueAfter(before, write) {
  const { kind, operand = new Uint8Array(), options } = write;
  if (kind === "add") {
    const [number, { min = -(2n ** 63n), max = 2n ** 63n - 1n }] = [integerIn(before), options];
    const sum = (number ?? 0n) + (integerIn(operand) ?? 0n);
    if (number !== null && sum >= BigInt(min) && sum <= BigInt(max)) return encode(`${sum}`);
    const why = number === null ? "the value is no integer" : `the sum ${sum} is not from ${min} to ${max}`;
    throw Object.assign(new Refused(why), { failed: write });
  }
  if (kind === "merge") {
    const text = mergePatch(before, operand);
    if (text === null) throw Object.assign(new Refused("the value is no JSON"), { failed: write });
    return encode(text);
  }
  if (kind === "put" || !before) return operand;
  const value = new Uint8Array(before.length + operand.length);
  value.set(before);
  value.set(operand, before.length);
  return value;
}

/** @type {(options: Operation["options"]) => Date | null} An estimate, because a TTL begins at the commit. */
function expiryOf({ ttl, expires_at: at }) {
  const times = [Date.now() + Number.parseInt(`${ttl}`, 10), Date.parse(`${at}`)].filter(Number.isFinite);
  return times.length ? new Date(Math.min(...times)) : null;
}

/**
 * Returns a copy, so that a function that changes the bytes changes neither a later read nor the commit.
 * @type {(row: string, stored: Stored | null, writes: Operation[], hasValue: boolean) => Stored | null}
 */
export function entryAfter(row, stored, writes, hasValue) {
  /** @type {Partial<Stored> | null} */
  let entry = stored;
  for (const write of writes) {
    const { kind, options, contentType = CONTENT_TYPES[write.kind] ?? null } = write;
    if (kind === "delete") entry = null;
    else if (kind === "touch") entry &&= { ...entry, expiresAt: expiryOf(options) };
    else {
      /** @type {Uint8Array | undefined} */
      const value = hasValue ? valueAfter(entry?.value, write) : undefined;
      const expiresAt = options.ttl === "keep" ? (stored?.expiresAt ?? null) : expiryOf(options);
      const lease = (options.lease === "keep" ? stored?.lease : options.lease?.toString()) ?? null;
      entry = { contentType, expiresAt, lease, ...(kind === "put" ? null : entry), value, version: 0n };
    }
  }
  return entry && Object.assign(new Entry(row, {}), entry, { value: entry.value?.slice() });
}

/**
 * Yields the rows of a range in order, with the function's writes on top of the stored ones.
 * @type {(stored: Row[], own: Own, hasValues: boolean, reverse?: boolean) => Generator<Row, undefined>}
 */
export function* rowsAfter(stored, own, hasValues, reverse = false) {
  /** @type {Map<string, Map<string, { before?: Stored, writes?: Operation[] }>>} */
  const merged = new Map();
  for (const { name, columns } of stored) {
    merged.set(name, new Map(Array.from(columns, ([column, before]) => [column, { before }])));
  }
  for (const writes of own.writes) {
    const [, name, column] = cellOf(writes[0].key);
    const cells = merged.get(name) ?? new Map();
    merged.set(name, cells.set(column, { ...cells.get(column), writes }));
  }
  for (const [name, cells] of [...merged].sort(([one], [other]) => compareNames(one, other) * (reverse ? -1 : 1))) {
    const columns = new Map();
    for (const [column, { before = null, writes }] of cells) {
      const entry = (writes || !own.deleted.has(name)) && entryAfter(name, before, writes ?? [], hasValues);
      if (entry) columns.set(column, entry);
    }
    if (columns.size) yield { name, columns };
  }
  return undefined;
}
