// The operations of transactions and batches on a whole row.

import * as checks from "./checks.js";
import { columnsOf, Result, stringify } from "./values.js";

/** @typedef {import("./values.js").Members} Members */

export const ROW_CONDITIONAL = ["digest", "exists"];

/** @type {(table: string, row: string) => { table: string, row: string }} */
export const namingRow = (table, row) => ({ table: checks.name(table, "a table"), row: checks.name(row, "a row") });

export class RowResult extends Result {
  /**
   * @param {string} row
   * @param {Members} result
   */
  constructor(row, result) {
    super({});
    this.columns = columnsOf(row, result.columns);
    /** @type {string} */
    this.digest = result.digest;
  }
}

export class RowOperation {
  /**
   * @param {"get" | "delete"} kind
   * @param {string} table
   * @param {string} row
   * @param {import("../types.js").RowConditional & { values?: boolean }} options
   */
  constructor(kind, table, row, { digest, exists, values = true }) {
    const names = namingRow(table, row);
    if (digest !== undefined && exists !== undefined) throw new TypeError("give either digest or exists");
    this.kind = kind;
    this.table = names.table;
    this.row = names.row;
    this.digest = digest === undefined ? undefined : checks.digest(digest);
    this.exists = exists === undefined ? undefined : checks.flag(exists, "exists");
    this.values = checks.flag(values, "values");
  }

  toText() {
    const { kind, table, row, digest, exists, values } = this;
    return stringify({ op: kind, table, row, if_digest: digest, if_exists: exists, values: values && undefined });
  }

  /** @param {Members} result */
  resultOf(result) {
    return this.kind === "get" ? new RowResult(this.row, result) : new Result(result);
  }
}
