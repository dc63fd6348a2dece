// The operations of transactions and batches, and the conditions of transactions.

import * as checks from "./checks.js";
import { BOUNDS, boundsOf, ListOperation, SELECTION } from "./ranges.js";
import { namingRow, ROW_CONDITIONAL, RowOperation } from "./rows.js";
import { decode, encode, JsonValue, Result, stringify, valueMembers } from "./values.js";

/** @typedef {import("../types.js").Key} Key */
/** @typedef {import("./ranges.js").Options} Selection */
/** @typedef {import("../types.js").RowConditional} RowConditional */

export const CONDITIONAL = ["version"];
export const UPDATE = [...CONDITIONAL, "ttl", "lease"];
export const PUT = [...UPDATE, "expiresAt", "contentType"];
export const ADD = [...UPDATE, "min", "max"];

/** @type {(key: Key) => Record<string, string>} */
const naming = (key) => (typeof key === "string" ? { key } : { table: key[0], row: key[1], column: key[2] });

export class Operation {
  /** @type {Record<string, string | bigint>} The members that are parameters if the operation has its own request. */
  options = {};
  /** @type {Uint8Array | undefined} */
  operand;
  /** @type {string | undefined} */
  contentType;

  /**
   * @param {import("../types.js").Operation["kind"]} kind
   * @param {Key} key
   * @param {import("../types.js").PutOptions} options
   * @param {readonly string[]} known
   */
  constructor(kind, key, options, known) {
    const { version, ttl, lease } = checks.options(options, known);
    this.kind = kind;
    this.key = checks.key(key);
    this.version = version === undefined ? undefined : checks.version(version);
    if (ttl === "keep" && kind === "put") this.options.ttl = ttl;
    else if (ttl !== undefined) this.options.ttl = `${checks.milliseconds(ttl, "ttl")}ms`;
    if (lease !== undefined) this.options.lease = checks.name(lease, "the id of a lease");
  }

  /** Returns the operation as the API's JSON has it. */
  toText() {
    const { kind, operand, contentType, version } = this;
    const members = { op: kind, ...naming(this.key), ...this.options, content_type: contentType, if_version: version };
    if (!operand) return stringify(members);
    if (kind === "put" || kind === "append") return stringify({ ...members, ...valueMembers(operand) });
    return stringify(members, { [kind === "add" ? "by" : "patch"]: decode(operand) });
  }

  /** @param {import("./values.js").Members} result */
  resultOf(result) {
    return new Result(result);
  }
}

export class Condition {
  /** @param {Record<string, unknown>} members */
  constructor(members) {
    this.members = members;
  }
}

/** @type {(key: Key, test: Record<string, unknown>) => Condition} */
const onCell = (key, test) => new Condition({ ...naming(checks.key(key)), ...test });

/** @type {(prefix: string, options: Selection, test: Record<string, unknown>) => Condition} */
const onRange = (prefix, options, test) =>
  new Condition({ ...boundsOf(prefix, checks.options(options, [...BOUNDS, "after", "reverse", "table"])), ...test });

/** @type {(table: string, row: string, test: Record<string, unknown>) => Condition} */
const onRow = (table, row, test) => new Condition({ ...namingRow(table, row), ...test });

export const ops = {
  /** @type {(key: Key) => Operation} */
  get: (key) => new Operation("get", key, {}, []),

  /** @type {(key: Key, value: unknown, options?: import("../types.js").PutOptions) => Operation} */
  put(key, value, options = {}) {
    const put = new Operation("put", key, options, PUT);
    const { expiresAt, contentType } = options;
    [put.operand, put.contentType] = checks.value(value);
    if (contentType !== undefined) put.contentType = checks.header(contentType, "contentType");
    if (expiresAt !== undefined) {
      if (!(expiresAt instanceof Date)) throw checks.wrongType("expiresAt", "a Date", expiresAt);
      put.options.expires_at = expiresAt.toISOString();
    }
    return put;
  },

  /** @type {(key: Key, options?: import("../types.js").Conditional) => Operation} */
  delete: (key, options = {}) => new Operation("delete", key, options, CONDITIONAL),

  /** @type {(key: Key, ttl: unknown, options?: import("../types.js").Conditional) => Operation} */
  touch(key, ttl, options = {}) {
    const touch = new Operation("touch", key, options, CONDITIONAL);
    touch.options.ttl = ttl === null ? "none" : `${checks.milliseconds(ttl, "ttl")}ms`;
    return touch;
  },

  /** @type {(key: Key, by?: unknown, options?: import("../types.js").AddOptions) => Operation} */
  add(key, by = 1, options = {}) {
    const add = new Operation("add", key, options, ADD);
    add.operand = encode(`${checks.integer(by, "by")}`);
    if (options.min !== undefined) add.options.min = checks.integer(options.min, "min");
    if (options.max !== undefined) add.options.max = checks.integer(options.max, "max");
    return add;
  },

  /** @type {(key: Key, value: unknown, options?: import("../types.js").PutOptions) => Operation} */
  append(key, value, options = {}) {
    const append = new Operation("append", key, options, UPDATE);
    [append.operand, append.contentType] = checks.value(value);
    return append;
  },

  /** @type {(key: Key, patch: object, options?: import("../types.js").PutOptions) => Operation} */
  merge(key, patch, options = {}) {
    const merge = new Operation("merge", key, options, UPDATE);
    // Any other patch would replace the whole value.
    merge.operand = new JsonValue(checks.object(patch, "a patch")).encoded;
    return merge;
  },

  /** @type {(table: string, row: string, options?: RowConditional & { values?: boolean }) => RowOperation} */
  row: (table, row, options = {}) =>
    new RowOperation("get", table, row, checks.options(options, [...ROW_CONDITIONAL, "values"])),
  /** @type {(table: string, row: string, options?: RowConditional) => RowOperation} */
  deleteRow: (table, row, options = {}) =>
    new RowOperation("delete", table, row, checks.options(options, ROW_CONDITIONAL)),

  /** @type {(prefix?: string, options?: Selection) => ListOperation} */
  list: (prefix = "", options = {}) => new ListOperation(prefix, checks.options(options, SELECTION), true),
  /** @type {(prefix?: string, options?: Selection) => ListOperation} */
  keys: (prefix = "", options = {}) =>
    new ListOperation(prefix, checks.options(options, [...SELECTION, "table"]), false),
  /** @type {(table: string, prefix?: string, options?: Selection) => ListOperation} */
  rows: (table, prefix = "", options = {}) =>
    new ListOperation(prefix, { ...checks.options(options, SELECTION), table: checks.name(table, "a table") }, true),

  /** @type {(prefix: string, digest: string, options?: Selection) => Condition} */
  ifDigest: (prefix, digest, options = {}) => onRange(prefix, options, { digest: checks.digest(digest) }),
  /** @type {(prefix: string, options?: Selection) => Condition} */
  ifEmpty: (prefix, options = {}) => onRange(prefix, options, { exists: false }),
  /** @type {(prefix: string, options?: Selection) => Condition} */
  ifNotEmpty: (prefix, options = {}) => onRange(prefix, options, { exists: true }),

  /** @type {(table: string, row: string, digest: string) => Condition} */
  ifRowDigest: (table, row, digest) => onRow(table, row, { digest: checks.digest(digest) }),
  /** @type {(table: string, row: string) => Condition} */
  ifRowExists: (table, row) => onRow(table, row, { exists: true }),
  /** @type {(table: string, row: string) => Condition} */
  ifRowAbsent: (table, row) => onRow(table, row, { exists: false }),

  /** @type {(key: Key, version: unknown) => Condition} */
  ifVersion: (key, version) => onCell(key, { version: checks.version(version) }),
  /** @type {(key: Key) => Condition} */
  ifExists: (key) => onCell(key, { exists: true }),
  /** @type {(key: Key) => Condition} */
  ifAbsent: (key) => onCell(key, { exists: false }),
  /** @type {(key: Key, value: unknown) => Condition} */
  ifValue: (key, value) => onCell(key, valueMembers(checks.value(value)[0])),
  /** @type {(lease: string) => Condition} */
  ifLease: (lease) => new Condition({ lease: checks.name(lease, "the id of a lease") }),

  /** @type {(name: string, lease: string, token: unknown) => Condition} */
  ifLock: (name, lease, token) =>
    new Condition({
      lock: checks.name(name, "the name of a lock"),
      lease: checks.name(lease, "the id of a lease"),
      token: checks.version(token, "a fencing token"),
    }),
};

// A function of one argument may be a callback, to which a stream's `map` also passes options.
checks.refuseSurplus(ops, { put: 3, delete: 2, touch: 3, add: 3, append: 3, merge: 3, list: 2, keys: 2, rows: 3 });
checks.refuseSurplus(ops, { ifVersion: 2, ifValue: 2, ifLock: 3, ifDigest: 3, ifEmpty: 2, ifNotEmpty: 2 });
checks.refuseSurplus(ops, { row: 3, deleteRow: 3, ifRowDigest: 3, ifRowExists: 2, ifRowAbsent: 2 });
