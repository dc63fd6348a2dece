// A tour of all calls. It asserts what it shows, and removes what it has written. `QUORING_SERVER` names the nodes.

import assert from "node:assert/strict";
import { Conflict, connect, json, Locked, LockLost, ops } from "quoring";

const db = connect(undefined, { timeout: "30s" });

/** @type {<T>(items: AsyncIterable<T>) => Promise<T[]>} */
async function all(items) {
  const collected = [];
  for await (const item of items) collected.push(item);
  return collected;
}

/** @param {string} own */
async function keys(own) {
  // A key holds bytes, and each write gives it a higher version.
  const version = await db.put(`${own}/port`, "8080");
  const newer = await db.update(`${own}/port`, "8081", { version });
  await assert.rejects(db.update(`${own}/port`, "8082", { version }), { name: "Conflict", version: newer });
  assert.equal(await db.get(`${own}/nothing`), null);

  await db.create(`${own}/db/pool`, json({ size: 4 }), { ttl: "1h" });
  await db.merge(`${own}/db/pool`, { idle: 1 });
  assert.equal(await db.touch(`${own}/db/pool`, null), true);
  const pool = await db.get(`${own}/db/pool`);
  assert.deepEqual([pool?.json(), pool?.expiresAt], [{ size: 4, idle: 1 }, null]);

  // Lists fetch their own pages.
  assert.deepEqual((await all(db.list(`${own}/`))).map(({ key }) => key), [`${own}/db/pool`, `${own}/port`]);
  assert.deepEqual(await all(db.keys(`${own}/`, { delimiter: "/" })), [`${own}/db/`, `${own}/port`]);
  assert.equal((await db.message("GET", `${own}/port`)).value, "8081");

  // Any replica may answer a session, if it has all that the session has written and read.
  const session = db.session();
  await session.append(`${own}/log`, "paid");
  assert.equal((await db.session(session.sessionToken ?? undefined).get(`${own}/log`))?.text, "paid");
  assert.deepEqual([await db.delete(`${own}/log`), await db.delete(`${own}/log`)], [true, false]);
  assert.equal((await db.deleteRange(`${own}/`)).deleted, 2);
}

/** @param {string} own */
async function tables(own) {
  /** @type {(row: string, column: string) => import("quoring").Key} */
  const cell = (row, column) => [own, row, column];

  // The columns of a row change together.
  const photo = Uint8Array.of(0xff, 0xd8, 0xff);
  await db.writeRow(own, "ann", { name: "Ann", photo });
  assert.deepEqual((await db.row(own, "ann"))?.get("photo")?.value, photo);
  assert.deepEqual([await db.delete(cell("ann", "photo")), await db.get(cell("ann", "photo"))], [true, null]);

  // A transaction changes any rows together, or none of them.
  const [ann, bob] = [cell("ann", "balance"), cell("bob", "balance")];
  await db.put(bob, "0");
  assert.equal(await db.add(ann, 50), 50n);
  const withdrawal = ops.add(ann, -30, { min: 0 });
  const results = await db.txn(ops.ifAbsent(cell("ann", "frozen")), withdrawal, ops.add(bob, 30));
  assert.deepEqual(results.map((result) => result?.number), [20n, 30n]);
  await assert.rejects(db.txn(withdrawal, ops.add(bob, 30)), { name: "Refused", failed: withdrawal });

  // A function runs again if a cell or a range that it has read has changed.
  await db.transact(async (tx) => {
    for (const { name, columns } of await tx.rows(own)) {
      tx.put(cell(name, "balance"), `${2n * (columns.get("balance")?.number ?? 0n)}`);
    }
  });
  assert.equal((await db.get(bob))?.number, 60n);

  // In a batch, each row succeeds or fails on its own.
  const batch = db.batch(ops.put(cell("eve", "name"), "Eve"), ops.put(bob, "0", { version: 0 }));
  assert.equal((await batch.catch((failure) => failure.results))[1] instanceof Conflict, true);
  assert.deepEqual((await all(db.rows(own))).map(({ name }) => name), ["ann", "bob", "eve"]);
  assert.equal((await all(db.tables())).includes(own), true);
  assert.deepEqual([await db.deleteRow(own, "eve"), await db.count("", { table: own })], [true, 2]);
  assert.equal((await db.deleteRange("", { table: own, all: true })).deleted, 2);
}

/** @param {string} own */
async function coordination(own) {
  // A watch shows each change once, whichever nodes fail. A key of a lease goes when that lease ends.
  const watch = await db.watch({ prefix: `${own}/` }).ready();
  const lease = await db.lease({ ttl: "1m" });
  await db.put(`${own}/a`, "1", { lease: lease.id });
  assert.deepEqual((await db.leaseInfo(lease.id))?.cells, [["kv", `${own}/a`, "value"]]);
  assert.equal(await db.renewLease(lease.id, "1m"), true);
  assert.equal((await all(db.leases())).some(({ id }) => id === lease.id), true);
  await lease.revoke();
  const kinds = [];
  for await (const { kind, key } of watch) {
    if (key && kinds.push(kind) === 2) break;
  }
  assert.deepEqual(kinds, ["put", "delete"]);

  // A mirror is a local copy, and a registration keeps its key in place.
  const services = await db.mirror(`${own}/`).ready();
  const registration = await db.register(`${own}/web`, "10.0.0.7:80", { ttl: "1m" });
  for await (const copy of services.changes()) {
    if (copy.has(`${own}/web`)) break;
  }
  assert.equal(services.get(`${own}/web`)?.text, "10.0.0.7:80");
  await registration.close();

  // A lock has one holder, and its transactions are fenced.
  const leading = db.lock(own, { value: "10.0.0.7:80", ttl: "1m" }, async (held) => {
    await held.txn(ops.put(`${own}/author`, "ann"));
    assert.deepEqual((await all(db.locks(own))).map(({ token }) => token), [held.token]);
    await assert.rejects(db.lock(own, { wait: 0 }), Locked);
    const { value: holder } = await db.observe(own).next();
    assert.deepEqual([holder?.value, await db.breakLock(own, held.token)], ["10.0.0.7:80", true]);
    await held.txn(ops.put(`${own}/author`, "nobody"));
  });
  await assert.rejects(leading, LockLost);
  const take = [ops.get(`${own}/author`), ops.delete(`${own}/author`)];
  const [author] = await db.campaign(own, {}, (held) => held.txn(take));
  assert.equal(author?.text, "ann");
}

assert.equal((await db.nodes()).length > 0, true);
for (const part of [keys, tables, coordination]) await part(`tour-${crypto.randomUUID()}`);
await db.close();
console.log("The tour has ended well.");
