// Notices when a function changes what it has read through a client, and not through its transaction.
//
// Such a write spoils its own run. For example, a function reads a balance and calls `db.add` for `tx.add`. Each run
// charges the account and then fails to commit, so running it until the timeout would charge hundreds of times.

import { Conflict } from "./errors.js";
import { cellOf, keyOf, Range } from "./ranges.js";
import { decode } from "./values.js";

/** @typedef {import("./connection.js").Request} Request */
/** @typedef {import("./ranges.js").Cell} Cell */
/** @typedef {import("./reads.js").Reads} Reads */
/**
 * @typedef {object} Spoiler
 * @property {Cell} written
 * @property {import("./ops.js").Condition} failed
 * @property {boolean} isTransaction Whether a further function has committed the write.
 */

export const MAX_SPOILED_RUNS = 3;
/** A new TTL changes no version. */
const UNCHANGING = ["get", "list", "touch"];

/** @param {Spoiler} spoiler */
export function explain({ written, isTransaction }) {
  const name = JSON.stringify(keyOf(written));
  return (
    `the function reads ${name} and then changes it through ${isTransaction ? "a further function" : "the client"}, ` +
    "which keeps spoiling its runs; those outside writes were applied, and the function's transaction was not; " +
    "write through the function's transaction"
  );
}

/** @type {(item: import("./values.js").Members, reads: Reads) => Cell[]} */
function writtenByItem({ type, op = type.toLowerCase(), key, table, row, column, if_version: version }, reads) {
  if (UNCHANGING.includes(op)) return [];
  // A delete changes nothing that the run has read as absent.
  if (key === undefined && column === undefined) return reads.presentIn(Range.ofRow(table, row));
  /** @type {Cell} */
  const cell = key === undefined ? [table, row, column] : cellOf(key);
  const seen = reads.versionOf(cell) ?? 0n;
  if (op === "delete" && !seen) return [];
  // A batch succeeds as a whole even if such a condition fails.
  return version === undefined || Number(version) === Number(seen) ? [cell] : [];
}

/** @type {(request: Request, reads: Reads) => Cell[]} Reads the request itself, so that no call is forgotten. */
function writtenBy({ method, path, query = {}, body }, reads) {
  const [route, ...names] = path.slice(1).split("/").map(decodeURIComponent);
  /** @type {(items: import("./values.js").Members[]) => Cell[]} */
  const ofItems = (items) => items.flatMap((item) => writtenByItem(item, reads));
  if (route === "txn" || route === "batch" || route === "message") {
    const json = JSON.parse(decode(body ?? new Uint8Array()));
    return ofItems(route === "message" ? [json] : route === "txn" ? json.then : json);
  }
  if (route !== "kv" && route !== "data") return [];
  const [table, row, column] = names;
  if (names.length === (route === "data" ? 1 : 0)) {
    const [prefix, from, to] = [query.prefix, query.from, query.to].map((bound) => bound?.toString());
    return reads.presentIn(new Range({ table, prefix, from, to }));
  }
  if (route === "data" && names.length === 2 && body) {
    const columns = Object.entries(JSON.parse(decode(body)));
    return ofItems(columns.map(([column, value]) => ({ table, row, column, op: value === null ? "delete" : "put" })));
  }
  const op = method === "PATCH" ? (query.op ?? "touch") : method.toLowerCase();
  return ofItems([route === "kv" ? { op, key: names.join("/") } : { op, table, row, column }]);
}

/** The writes with which one run has changed its own reads. */
export class OutsideWrites {
  /** @type {Map<Request, Spoiler>} */
  spoilers = new Map();
  /** Whether the run has written outside at all, also before its reads. */
  hasAny = false;
  /** @type {Reads | null} A socket that the function has opened keeps its scope, and must not keep its values. */
  #reads;
  #servers;
  #keys;
  #isForbidden;

  /**
   * @param {Reads} reads
   * @param {readonly string[]} servers
   * @param {Set<string | undefined>} keys Those of the call's earlier spoilers. A repeat with one changes nothing.
   * @param {boolean} isForbidden
   */
  constructor(reads, servers, keys, isForbidden) {
    this.#keys = keys;
    this.#reads = reads;
    this.#servers = servers;
    this.#isForbidden = isForbidden;
  }

  /**
   * Takes a write before it is sent, because the function may not await it.
   * @type {(request: Request, servers: readonly string[], isTransaction: boolean) => void}
   */
  note(request, servers, isTransaction) {
    const reads = this.#reads;
    if (!reads || this.#keys.has(request.key) || !servers.some((server) => this.#servers.includes(server))) return;
    this.hasAny = true;
    for (const written of writtenBy(request, reads)) {
      const [failed] = reads.changedBy([written]);
      if (!failed) continue;
      if (request.key) this.#keys.add(request.key);
      const spoiler = { written, failed, isTransaction };
      this.spoilers.set(request, spoiler);
      if (!this.#isForbidden) return;
      reads.conflict = new Conflict(explain(spoiler));
      throw reads.conflict;
    }
  }

  end() {
    this.#reads = null;
  }
}
