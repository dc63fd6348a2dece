// What calls take and return, and JSON with integers of 64 bits.

/** @typedef {Record<string, any>} Members A JSON object of the API. */

/** The number of arguments of a call is limited. */
const CHUNK_BYTES = 8192;
const encoder = new TextEncoder();
const strictDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const lenientDecoder = new TextDecoder();

/** @type {(text: string) => Uint8Array} */
export const encode = (text) => encoder.encode(text);
/** @type {(bytes: Uint8Array) => string} */
export const decode = (bytes) => lenientDecoder.decode(bytes);

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  let binary = "";
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
    binary += String.fromCharCode(...bytes.subarray(at, at + CHUNK_BYTES));
  }
  return btoa(binary);
}

/** @param {string} text */
export function fromBase64(text) {
  const binary = atob(text);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

/**
 * Parses JSON of the API, in which a long version or token becomes a string, so that `BigInt` gets all its digits. No
 * stored text can match: within a string, the quote before the colon would have a backslash.
 * @param {string} text
 * @returns {any}
 */
export const parse = (text) => JSON.parse(text.replace(/("(?:version|token)":\s*)(\d{16,})/g, '$1"$2"'));

/**
 * Writes an object whose own members may be bigints, which `JSON.stringify` refuses.
 * @param {Members} members
 * @param {Record<string, string>} [written] Further members, whose values are JSON already.
 */
export function stringify(members, written = {}) {
  const texts = Object.entries(members)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => [name, typeof value === "bigint" ? `${value}` : JSON.stringify(value)]);
  return `{${[...texts, ...Object.entries(written)].map(([name, text]) => `"${name}":${text}`).join(",")}}`;
}

/** @param {Uint8Array} bytes */
export function valueMembers(bytes) {
  try {
    return { value: strictDecoder.decode(bytes) };
  } catch {
    return { base64: toBase64(bytes) };
  }
}

export class JsonValue {
  /** @param {unknown} data */
  constructor(data) {
    // JSON would have `null` for such a number, and `{}` for a map or a set.
    const text = JSON.stringify(data, (_, part) => {
      const isLost = typeof part === "number" ? !Number.isFinite(part) : part instanceof Map || part instanceof Set;
      if (isLost) throw new TypeError(`JSON has no form for ${part}`);
      return part;
    });
    if (text === undefined) throw new TypeError(`JSON has no form for ${typeof data}`);
    this.encoded = encode(text);
  }
}

/** @type {typeof import("../types.js").json} */
export const json = (data) => new JsonValue(data);

export class Result {
  /** @param {Members} cell */
  constructor(cell) {
    /** @type {Uint8Array | null} */
    this.value = cell.bytes ?? null;
    if (cell.value !== undefined) this.value = encode(cell.value);
    if (cell.base64 !== undefined) this.value = fromBase64(cell.base64);
    this.version = BigInt(cell.version ?? 0);
    /** @type {string | null} */
    this.contentType = cell.content_type ?? null;
    this.expiresAt = cell.expires_at ? new Date(cell.expires_at) : null;
  }

  get text() {
    if (!this.value) throw new TypeError("there is no value");
    return strictDecoder.decode(this.value);
  }

  get number() {
    if (!/^\s*[+-]?\d+\s*$/.test(this.text)) throw new TypeError("the value is no integer");
    return BigInt(this.text);
  }

  json() {
    return JSON.parse(this.text.replace(/^\ufeff/, ""));
  }

  toJSON() {
    return { ...this, value: undefined, ...(this.value && valueMembers(this.value)), version: `${this.version}` };
  }
}

export class Entry extends Result {
  /**
   * @param {string} key
   * @param {Members} cell
   */
  constructor(key, cell) {
    super(cell);
    this.key = key;
    /** @type {Uint8Array} */
    this.value = this.value ?? new Uint8Array();
    /** @type {string | null} */
    this.lease = cell.lease ? (cell.lease.id ?? "hidden") : null;
    /** @type {number | null} */
    this.staleness = cell.staleness ?? null;
  }
}

export class WatchEvent extends Result {
  /**
   * @param {import("../types.js").WatchEvent["kind"]} kind
   * @param {Members} [cell]
   */
  constructor(kind, cell = {}) {
    super(cell);
    this.kind = kind;
    /** @type {string} */
    this.key = cell.row ?? "";
    /** @type {string} */
    this.column = cell.column ?? "";
    this.tooLarge = cell.too_large === true;
    /** @type {string | null} */
    this.txn = cell.txn ?? null;
  }
}

/**
 * Orders names by their UTF-8, as the nodes do. The UTF-16 of a string has another order.
 * @type {(first: string, second: string) => number}
 */
export function compareNames(first, second) {
  let at = 0;
  while (at < first.length && first[at] === second[at]) at++;
  return (first.codePointAt(at) ?? -1) - (second.codePointAt(at) ?? -1);
}

/** @type {(row: string, columns: Members) => Map<string, Entry>} */
export const columnsOf = (row, columns) =>
  new Map(Object.entries(columns).map(([name, cell]) => [name, new Entry(row, cell)]));
