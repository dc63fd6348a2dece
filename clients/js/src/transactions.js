// Transactions and batches.

import * as checks from "./checks.js";
import { jsonOf } from "./connection.js";
import { BatchFailed, LeaseLost, QuoringError } from "./errors.js";
import { Failure, isLeaseGone, ofProblem } from "./failures.js";
import { Condition, Operation } from "./ops.js";
import { cellOf, ListOperation, Range } from "./ranges.js";
import { RowOperation } from "./rows.js";
import { encode, stringify } from "./values.js";

/** @typedef {import("./view.js").View} View */
/** @typedef {import("./connection.js").Request} Request */
/** @typedef {import("../types.js").WriteOptions} WriteOptions */
/** @typedef {import("./values.js").Members} Members */
/** @typedef {import("./values.js").Result} Result */
/** @typedef {Operation | RowOperation} Step What a batch takes. */

const MAX_BODY_BYTES = 32 << 20;
export const MAX_BATCH_OPERATIONS = 10_000;
export const MAX_TRANSACTION_ITEMS = 1000;
export const WRITE = ["signal", "idempotencyKey"];

/** @type {(method: string, path: string, text: string) => Request} */
export function jsonRequest(method, path, text) {
  const body = encode(text);
  if (body.length > MAX_BODY_BYTES) {
    throw new RangeError(`the request has ${body.length} bytes as JSON, and may have ${MAX_BODY_BYTES}`);
  }
  return { method, path, body, headers: { "Content-Type": "application/json" } };
}

/** @type {(args: unknown[]) => [unknown[], WriteOptions]} Tells the items of a call from its options. */
export function itemsAndOptions(args) {
  const hasOptions = checks.isPlainObject(args.at(-1));
  const options = /** @type {WriteOptions} */ (hasOptions ? args.at(-1) : {});
  return [(hasOptions ? args.slice(0, -1) : args).flat(), checks.options(options, WRITE)];
}

/** @type {(error: unknown) => unknown} Reads the error of a write with a lease, where 410 says that it has ended. */
export const ofLease = (error) =>
  error instanceof QuoringError && isLeaseGone(error)
    ? Object.assign(new LeaseLost(error.message), error, { name: "LeaseLost" })
    : error;

/** @type {(view: View, items: unknown[], wanted: string) => Step[]} */
function operationsIn(view, items, wanted) {
  return items.map((item) => {
    if (item instanceof RowOperation) return item;
    if (!(item instanceof Operation)) throw checks.wrongType("each item", `${wanted} from ops`, item);
    checks.size(item.operand, view.connection.maxValue);
    return item;
  });
}

/** @type {(view: View, request: Request, operations: Step[], options: WriteOptions) => Request} */
function keyedIfWrite(view, request, operations, options) {
  // A key would make a snapshot leave a record.
  if (operations.every(({ kind }) => kind === "get")) return { ...request, signal: options.signal };
  request.hasLease = operations.some((operation) => operation instanceof Operation && "lease" in operation.options);
  request.hasRandomKey = options.idempotencyKey === undefined;
  return view.connection.keyed(request, options);
}

/** @type {(operations: (Step | ListOperation)[]) => string} */
const textOf = (operations) => `[${operations.map((operation) => operation.toText()).join(",")}]`;

/** @type {(item: Condition | Step | ListOperation) => string | Range | null} A lease's row is not known. */
function placeOf(item) {
  if (item instanceof ListOperation) return new Range(item.bounds);
  if (item instanceof RowOperation) return item.row;
  if (item instanceof Operation) return (item.options.lease ?? "keep") === "keep" ? cellOf(item.key)[1] : null;
  const members = /** @type {Members} */ (item.members);
  return members.lease ? null : (members.key ?? members.row ?? new Range(members));
}

/** @type {(view: View, items: unknown[], options: WriteOptions) => Promise<any>} Each item implies its result. */
export async function txn(view, items, options) {
  const operations = /** @type {(Step | ListOperation)[]} */ (items.filter((item) => !(item instanceof Condition)));
  const outcomes = await outcomesOfTxn(view, items, options);
  return outcomes.map((result, index) => result && operations[index].resultOf(result));
}

/**
 * Returns the JSON of each operation's result, and `null` for a missing cell or row.
 * @type {(view: View, items: unknown[], options: WriteOptions) => Promise<(Members | null)[]>}
 */
export async function outcomesOfTxn(view, items, options) {
  if (items.length > MAX_TRANSACTION_ITEMS) {
    throw new RangeError(`a transaction has ${items.length} items, and may have ${MAX_TRANSACTION_ITEMS}`);
  }
  const conditions = items.flatMap((item) => (item instanceof Condition ? [item] : []));
  const operations = /** @type {(Step | ListOperation)[]} */ (items.filter((it) => !(it instanceof Condition)));
  const others = operations.filter((item) => !(item instanceof ListOperation));
  const steps = operationsIn(view, others, "a condition or an operation");
  const text = `{"if":[${conditions.map(({ members }) => stringify(members)).join(",")}],"then":${textOf(operations)}}`;
  const request = { ...jsonRequest("POST", "/txn", text), places: [...conditions, ...operations].map(placeOf) };
  try {
    const answer = await view.send(keyedIfWrite(view, request, steps, options));
    /** @type {Members[]} */
    const results = jsonOf(answer).results;
    return results.map((result) => (result.status === 200 ? result : null));
  } catch (thrown) {
    if (!(thrown instanceof Failure)) throw thrown;
    const failed = thrown.problem?.failed;
    if (failed) thrown.error.failed = (failed.in === "if" ? conditions : operations)[failed.index];
    throw ofLease(thrown.error);
  }
}

/** @type {(result: unknown) => boolean} Whether a shard has decided an operation, so that every attempt gets that. */
const isRecorded = (result) => !(result instanceof Failure) || [409, 412, 424].includes(result.error.status ?? 0);

/**
 * Returns the JSON or the error of each operation, and `null` for a missing cell or row.
 * @type {(view: View, items: unknown[], options: WriteOptions) => Promise<(Members | QuoringError | null)[]>}
 */
export async function outcomesOfBatch(view, items, options) {
  if (items.length > MAX_BATCH_OPERATIONS) {
    throw new RangeError(`a batch has ${items.length} operations, and may have ${MAX_BATCH_OPERATIONS}`);
  }
  const operations = operationsIn(view, items, "an operation on a cell or a row");
  const request = keyedIfWrite(view, jsonRequest("POST", "/batch", textOf(operations)), operations, options);
  /** @type {(Members | Failure | null)[]} */
  let latest = [];
  const inDoubt = new Set();
  request.judge = (answer) => {
    /** @type {Members[]} */
    const results = jsonOf(answer);
    latest = results.map((result, index) => {
      if (index < latest.length && isRecorded(latest[index])) return latest[index];
      if (result.status === 200 || result.status === 404) return result.status === 200 ? result : null;
      const failure = ofProblem(result);
      if (failure.isInDoubt) inDoubt.add(index);
      return failure;
    });
    // The answer counts as a failure if a retry may mend one of its rows.
    const passing = latest.find((result) => result instanceof Failure && result.remedy !== "none");
    if (passing) throw new Failure(passing.error, passing.remedy, false);
  };
  // Once an attempt has returned results, those tell more than the end of the call, even by a signal.
  await view.call(request).catch((error) => {
    if (!latest.length) throw error;
  });
  return latest.map((result, index) => {
    if (!(result instanceof Failure)) return result;
    const isInDoubt = operations[index].kind !== "get" && (request.isInDoubt || inDoubt.has(index));
    return isInDoubt && !isRecorded(result) ? view.connection.doubt(result.error, request) : result.error;
  });
}

/** @type {(view: View, items: unknown[], options: WriteOptions) => Promise<(Result | null)[]>} */
export async function batch(view, items, options) {
  const outcomes = await outcomesOfBatch(view, items, options);
  const steps = /** @type {Step[]} */ (items);
  const results = outcomes.map((it, index) => (it instanceof QuoringError ? it : it && steps[index].resultOf(it)));
  const failed = results.flatMap((result) => (result instanceof QuoringError ? [result] : []));
  if (!failed.length) return /** @type {(Result | null)[]} */ (results);
  const first = failed.find(({ status }) => status !== 424) ?? failed[0];
  const text = `${failed.length} of ${results.length} operations have failed; number ${results.indexOf(first)}`;
  const mayHaveBeenApplied = failed.length < results.length || failed.some((error) => error.mayHaveBeenApplied);
  throw Object.assign(new BatchFailed(`${text}: ${first.message}`), { results, mayHaveBeenApplied });
}
