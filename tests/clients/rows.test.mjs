// Rows, pages and merges in the JavaScript client, beyond what the shared scenarios play.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { connect, ops } from "../../clients/js/src/node/index.js";
import { startNode } from "../../clients/js/src/node/testing.js";

const { url, db, stop } = await startNode({ binary: process.env.CLIENTS_QUORING });
after(stop);

const texts = (columns) => columns && Object.fromEntries(Array.from(columns, ([name, { text }]) => [name, text]));

/** Returns a client, and the requests that it has sent apart from probes. */
function recorded() {
  const sent = [];
  function send(target, init) {
    if (init.headers?.Prefer) sent.push({ query: new URL(target).searchParams, body: Buffer.from(init.body ?? "") });
    return fetch(target, init);
  }
  return [connect(url, { fetch: send }), sent];
}

async function all(items) {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

/** Walks through a list in pages of two. */
async function paged(pageOf) {
  const names = [];
  for (let page = await pageOf({ limit: 2, after: null }); page.length; ) {
    assert.ok(page.length <= 2 && names.push(...page) < 100);
    page = await pageOf({ limit: 2, after: page.at(-1) });
  }
  return names;
}

test("pages pass folders and the longest names, in both directions", async () => {
  const long = (end) => `p/${"l".repeat(1022 - Buffer.byteLength(end))}${end}`;
  const names = ["p/a", "p/a\0", "p/b/1", "p/b/2", "p/b0", ...["a", "b", "\x7f", "\u{10ffff}"].map(long), "p/z"];
  await db.batch(names.map((name) => ops.put(name, "")));
  for (const reverse of [false, true]) {
    for (const delimiter of [undefined, "/"]) {
      const whole = await all(db.keys("p/", { reverse, delimiter }));
      assert.equal(whole.length, delimiter ? 9 : 10);
      for (const [at, after] of whole.entries()) {
        assert.deepEqual(await all(db.keys("p/", { reverse, delimiter, after })), whole.slice(at + 1));
      }
    }
    const inFunction = (page) => db.transact((tx) => tx.keys("p/", { reverse, ...page }));
    assert.deepEqual(await paged(inFunction), await all(db.keys("p/", { reverse })));
    const [{ digest }] = await db.txn(ops.keys("p/", { reverse, after: "p/b0" }));
    await db.txn(ops.ifDigest("p/", digest, { reverse, after: "p/b0" }));
  }
  assert.deepEqual(await all(db.keys("p/", { after: "\u{10ffff}".repeat(256) })), []);
  const within = { after: "p/b/1", delimiter: "/", limit: 1 };
  assert.deepEqual(await all(db.keys("p/", within)), ["p/b0"]);
  assert.deepEqual(await all(db.keys("p/", { ...within, reverse: true })), ["p/b/"]);
  assert.deepEqual(await all(db.keys("p/", { after: "p/a", start: "p/y" })), ["p/z"]);
});

test("a page asks for what it needs, and for more only after it has skipped folders", async () => {
  const [client, sent] = recorded();
  await db.batch(ops.put("q/z", ""), Array.from({ length: 30 }, (_, number) => ops.put(`q/${number}/a`, "")));
  assert.equal((await all(client.list("q/", { limit: 3 }))).length, 3);
  assert.equal((await all(client.list("q/", { limit: 1, delimiter: "/" })))[0].key, "q/z");
  assert.deepEqual(sent.map(({ query }) => Number(query.get("limit"))), [3, 1, 2, 4, 8, 16]);
  for (const limit of [0, 1.5, "1"]) await assert.rejects(db.list("q/", { limit }).next(), /limit must be/);
});

test("lists without bounds have pages", async () => {
  const [client, names] = [connect(url), ["10", "9", "a", "b", "c"]];
  for (const name of names) {
    await db.txn(ops.put([name, "wide", "c"], ""), ["wide", ".."].map((row) => ops.put(["a", row, name], "")));
    await client.lock(name);
  }
  for (const row of ["wide", ".."]) {
    assert.deepEqual(await paged(async (page) => [...((await db.row("a", row, page))?.keys() ?? [])]), names);
  }
  assert.deepEqual(await paged(async (page) => (await all(db.locks("", page))).map(({ name }) => name)), names);
  assert.deepEqual(await paged((page) => all(db.tables(page))), await all(db.tables()));
  const leases = async (page) => (await all(db.leases(page))).map(({ id }) => id);
  assert.deepEqual(await paged(leases), await leases());
  await client.close();
});

test("a function reads its merge with the bytes that the commit stores", async () => {
  const odd = '\ufeff { "n" : 12345678901234567890, "2":[1, {"a":"},"}], "\\u0061":{"b":1,"c":"\\""},"2":0 }';
  for (const value of [odd, "[]", "{ }", null]) {
    await (value === null ? db.delete("merged") : db.put("merged", value));
    const seen = await db.transact((tx) => {
      tx.merge("merged", { a: { b: null, d: { e: null, f: [null] } }, 1: "x", gone: null });
      return tx.get("merged");
    });
    const stored = await db.get("merged");
    assert.deepEqual([seen.text, seen.contentType], [stored.text, stored.contentType]);
  }
  await db.put("merged", "no JSON");
  for (const next of [(tx) => tx.get("merged"), (tx) => tx.put("merged", "{}")]) {
    await assert.rejects(db.transact((tx) => tx.merge("merged", {}) ?? next(tx)), { name: "Refused" });
  }
});

test("a row's digest guards transactions and batches", async () => {
  await db.writeRow("guarded", "r", { a: "1" });
  const [{ columns, digest }, missing] = await db.txn(ops.row("guarded", "r"), ops.row("guarded", "none"));
  assert.deepEqual([texts(columns), missing], [{ a: "1" }, null]);
  const unchanged = ops.ifRowDigest("guarded", "r", digest);
  await db.txn(unchanged, ops.put(["guarded", "r", "b"], "2"));
  await assert.rejects(db.txn(unchanged), { name: "Conflict", failed: unchanged });
  await assert.rejects(db.batch(ops.deleteRow("guarded", "r", { digest })), { name: "BatchFailed" });
  assert.ok((await db.batch(ops.deleteRow("guarded", "r", { exists: true })))[0]);
  assert.equal(await db.row("guarded", "r"), null);
});

test("a row is read once, and is one condition for all its cells", async () => {
  const [client, sent] = recorded();
  await db.writeRow("once", "r", { a: "1" });
  await client.transact(async (tx) => {
    await tx.row("once", "r");
    const [a, b] = await tx.getMany([["once", "r", "a"], ["once", "r", "b"]]);
    assert.deepEqual([a.text, b, texts(await tx.row("once", "r"))], ["1", null, { a: "1" }]);
    tx.deleteRow("once", "other");
    assert.equal(await tx.row("once", "other"), null);
  });
  assert.deepEqual(sent.map(({ body }) => JSON.parse(body).if.length), [0, 1]);
});

test("a row that contradicts an earlier read ends the run, and the next run reads at one instant", async () => {
  const [client, sent] = recorded();
  let runs = 0;
  const seen = await client.transact(async (tx) => {
    const cell = await tx.get(["changing", "r", "a"]);
    if (!runs++) await db.put(["changing", "r", "a"], "1");
    return [cell?.text, texts(await tx.row("changing", "r"))];
  });
  assert.deepEqual([seen, runs, sent.length], [["1", { a: "1" }], 2, 3]);
});

test("a function sees the rows that its commit leaves", async () => {
  let seed = 1;
  function pick(...choices) {
    seed = (seed * 48271) % 2147483647;
    return choices[seed % choices.length];
  }
  const shown = (columns) => columns && new Map([...columns].map(([name, it]) => [name, [it.text, !it.expiresAt]]));
  const shownRows = (rows) => rows.map(({ name, columns }) => [name, shown(columns)]);
  for (let round = 0; round < 40; round++) {
    const page = { limit: pick(1, 2, null), reverse: pick(true, false) };
    const [row, rows] = await db.transact(async (tx) => {
      for (let step = 0; step < 8; step++) {
        const key = ["model", pick("a", "b", "c"), pick("x", "y")];
        const put = ["put", "1", { ttl: pick(undefined, "1h") }];
        const [call, ...rest] = pick(["row"], ["deleteRow"], ["get"], put, put, ["delete"], ["add", 2]);
        await (/row/i.test(call) ? tx[call](key[0], key[1]) : tx[call](key, ...rest));
      }
      return [await tx.row("model", "a"), await tx.rows("model", "", page)];
    });
    const [stored] = await db.txn(ops.rows("model", "", page));
    assert.deepEqual([shown(row), shownRows(rows)], [shown(await db.row("model", "a")), shownRows(stored.items)]);
  }
});

test("a deleted row hides its flat key, but no refusal", async () => {
  await db.put("flat", "text");
  const overdraw = (tx) => [tx.add("flat"), tx.deleteRow("kv", "flat")];
  await assert.rejects(db.transact(overdraw), { name: "Refused" });
  const read = (tx) => tx.deleteRow("kv", "flat") ?? Promise.all([tx.get("flat"), tx.keys("flat")]);
  assert.deepEqual(await db.transact(read), [null, []]);
});
