// The writes that a function has buffered for one cell, and how the cell looks after them.

import { Refused } from "./errors.js";
import { Entry, encode } from "./values.js";

/** @typedef {import("./ops.js").Operation} Operation */
/** @typedef {import("../types.js").Entry} Stored */

const INTEGER = /^[ \t\n\f\r]*[+-]?\d+[ \t\n\f\r]*$/;

/** @type {(write: Operation) => boolean} Whether a write makes the earlier value irrelevant. */
export const replaces = ({ kind }) => kind === "put" || kind === "delete";

/** @type {(writes: Operation[], write: Operation) => Operation[]} An `add` stays, because it may be refused. */
export const followedBy = (writes, write) =>
  replaces(write) && writes.every(({ kind }) => kind !== "add") ? [write] : [...writes, write];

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
    if (write.kind === "add" && !exists && write.options.ttl) put.options = { ttl: write.options.ttl };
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
    const { kind, options, contentType = kind === "add" ? "text/plain" : null } = write;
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
