// The type of each result of `txn` and `batch` must follow from its operation.

import { type Condition, connect, type Listing, type Operation, ops, type Result, type RowResult } from "quoring";

type Same<A, B> = [A, B] extends [B, A] ? true : false;
declare const items: (Condition | Operation)[];
declare const either: Condition | Operation<Result>;

const db = connect();
const mixed = await db.txn(ops.ifAbsent("a"), ops.add("a"), ops.get("a"), ops.keys("a"), { idempotencyKey: "k" });
const [array, spread, unsure] = [await db.txn(items, {}), await db.txn(...items), await db.txn(either, ops.get("a"))];
const puts = await db.batch(["a"].map((key) => ops.put(key, "v")));
const first = await db.txn(ops.keys("a"), ...items);
const row = await db.batch(ops.row("t", "r"), ops.deleteRow("t", "r"));
// @ts-expect-error A batch takes no list.
await db.batch(ops.list("a"));

export const checks: [
  Same<typeof mixed, [Result, Result | null, Listing<string>]>,
  Same<typeof array, (Result | null)[]>,
  Same<typeof spread, (Result | null)[]>,
  Same<(typeof unsure)[0], Result | null>,
  Same<typeof puts, Result[]>,
  Same<(typeof first)[0], Listing<string>>,
  Same<typeof row, [RowResult | null, Result | null]>,
] = [true, true, true, true, true, true, true];
