// What only the functions of the JavaScript client have: concurrent reads, signals, and strings in UTF-16. The tests
// use the node of `quoring/testing`.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Call } from "../../clients/js/src/calls.js";
import { moment, shared } from "../../clients/js/src/flights.js";
import { connect, ops } from "../../clients/js/src/node/index.js";
import { startNode } from "../../clients/js/src/node/testing.js";
import { lastPosition, position } from "../../clients/js/src/positions.js";
import { Range } from "../../clients/js/src/ranges.js";
import { Rivalry } from "../../clients/js/src/rivalry.js";
import { now } from "../../clients/js/src/time.js";
import { Lines, Turn } from "../../clients/js/src/turns.js";

const binary = process.env.CLIENTS_QUORING;
const { url, db, stop } = await startNode({ binary });
after(stop);

/** Returns a client, and the requests that it has sent apart from probes. */
function recorded() {
  const sent = [];
  function send(target, init) {
    if (init.headers?.Prefer) sent.push({ target, ...init });
    return fetch(target, init);
  }
  return [connect(url, { fetch: send }), sent];
}

test("a test's node is its own, ends, and says why it does not start", async () => {
  const other = await startNode({ binary });
  assert.deepEqual([await db.add("own"), await other.db.add("own")], [1n, 1n]);
  await Promise.all([other.stop(), other.stop()]);
  await assert.rejects(fetch(other.url));
  await assert.rejects(startNode({ binary: "quoring-absent" }), /on the PATH/);
  await assert.rejects(startNode({ binary: process.execPath }), /has ended:.*serve/s);
});

test("concurrent gets share one snapshot, and show only earlier writes", async () => {
  await db.put("both/a", "1");
  const [client, sent] = recorded();
  const texts = await client.transact(async (tx) => {
    const [a] = await Promise.all(["both/a", "both/b", ["kv", "both/a", "value"]].map(tx.get));
    a.value.fill(0);
    return (await tx.getMany(["both/a", "both/b"])).map((entry) => entry?.text);
  });
  assert.deepEqual([texts, sent.length], [["1", undefined], 1]);
  await db.transact(async (tx) => {
    const [entry, list] = [tx.get("both/a"), tx.list("both/")];
    tx.delete("both/a");
    assert.deepEqual([(await entry).text, (await list).length, await tx.list("both/")], ["1", 1, []]);
  });
});

test("the next in line shares the read of a new call", async () => {
  const [client, sent] = recorded();
  let runs = 0;
  async function increment(tx) {
    runs++;
    tx.put("workers", `${Number((await tx.get("workers"))?.text ?? 0) + 1}`);
  }
  async function work() {
    for (let call = 0; call < 20; call++) await client.transact(increment);
  }
  await Promise.all(Array.from({ length: 5 }, work));
  assert.equal((await db.get("workers")).text, "100");
  assert.ok(sent.filter(({ method }) => method === "GET").length < runs - 20);
});

/** Returns a call's place in some lines, whose turn never runs out. */
function turnIn(lines, context, outer) {
  const call = new Call(3_600_000, true, outer);
  context.after(() => call.end());
  return Object.assign(new Turn(lines, call), { call });
}

const ask = (turn, ...keys) => turn.ask(keys, keys);

test("crossed inner calls wait for no standstill", (context) => {
  const lines = new Lines();
  const [onA, onB] = [turnIn(lines, context), turnIn(lines, context)];
  assert.ok(ask(onA, "a") && ask(onB, "b"));
  const inner = (outer, key) => ask(turnIn(lines, context, outer.call), key);
  assert.deepEqual([inner(onA, "b"), inner(onB, "a")], [false, true]);
});

test("a call that waits for one key holds no other, and the youngest follows one that fails", (context) => {
  const lines = new Lines();
  const [first, both, onB, last] = Array.from({ length: 4 }, () => turnIn(lines, context));
  assert.deepEqual([ask(first, "a"), ask(both, "a", "b"), ask(onB, "b"), ask(last, "a")], [true, false, true, false]);
  first.end(false);
  assert.ok(last.isHeld);
  for (const turn of [last, onB, both]) turn.end(true);
  assert.equal(lines.byKey.size, 0);
});

test("a call that lets a younger rival end learns that the rival is overdue", (context) => {
  const lines = new Lines();
  const [old, young] = [turnIn(lines, context), turnIn(lines, context)];
  assert.deepEqual([ask(young, "a"), ask(old, "a"), old.line], [true, false, null]);
  young.call.overdueAt = now();
  assert.equal(old.lastOverdueOfRivals(), young.call.overdueAt);
});

test("a slow run has a short backoff", async (context) => {
  const [pauses, call] = [[], new Call(Infinity, true)];
  context.after(() => call.end());
  call.spent = () => 500_000;
  const connection = { lines: new Lines(), pauseUntil: async (at) => pauses.push(at - now()) };
  const rivalry = new Rivalry({ connection }, call);
  const run = { reads: { changedBy: () => [], conditions: () => [] }, written: [["t", "a"]] };
  for (let loss = 0; loss < 20; loss++) await rivalry.afterConflict(run);
  const longest = Math.max(...pauses);
  assert.ok(longest > 0 && longest <= 1000, `${longest} ms`);
});

test("old functions finish first, with their plain calls and in a session", async () => {
  const client = connect(url, { maxConnections: 1 });
  for (const view of [client, client.session()]) {
    let [open, most] = [0, 0];
    async function work(tx) {
      await tx.get("old/a");
      most = Math.max(most, ++open);
      await view.get("old/b");
      await tx.get("old/c");
      open--;
    }
    await Promise.all(Array.from({ length: 20 }, () => view.transact(work)));
    assert.ok(most < 5, `${most} functions were half done`);
  }
});

test("a function that spoils only its second run succeeds", async () => {
  let runs = 0;
  await db.transact(async (tx) => {
    await tx.get("second");
    if (++runs === 1) await fetch(`${url}/kv/second`, { method: "PUT", body: "1" });
    if (runs === 2) await db.add("second");
    tx.put("second", "0");
  });
  assert.equal(runs, 3);
});

test("every kind of outside write ends a function by its third run", async () => {
  const [cell, other] = [["slip", "r", "c"], connect(url)];
  const slips = [
    () => other.append(cell, "x"),
    () => db.session().writeRow("slip", "r", { c: "x" }),
    () => db.batch(ops.put(cell, "x")),
    () => db.deleteRow("slip", "r"),
    () => db.txn(ops.deleteRow("slip", "r")),
    () => db.deleteRange("r", { table: "slip" }),
  ];
  for (const slip of slips) {
    for (const read of [(tx) => tx.get(cell), (tx) => tx.row("slip", "r")]) {
      let runs = 0;
      async function work(tx) {
        runs++;
        await db.put(cell, "x");
        await read(tx);
        await slip();
        tx.put("slip", "");
      }
      await assert.rejects(db.transact(work), { name: "Conflict", message: /\["slip","r".*outside/ });
      assert.equal(runs, 3);
    }
  }
});

test("a read that is too old or has failed is not shared", async () => {
  const read = (after, send) => shared(db, "read", { after, ms: Infinity }, send).catch(() => "failed");
  async function answers(first) {
    const [before, own] = [moment(), async () => "own"];
    return Promise.all([read(Infinity, first), read(before, own), read(moment(), own)]);
  }
  assert.deepEqual(await answers(async () => "first"), ["first", "first", "own"]);
  assert.deepEqual(await answers(() => Promise.reject(new Error())), ["failed", "own", "own"]);
});

test("an answer that another has overtaken is a conflict", async () => {
  let [overtake, runs] = [null, 0];
  async function send(target, init) {
    const response = await fetch(target, init);
    if (target.includes("overtaken") && runs === 1) await overtake();
    return response;
  }
  const entry = await connect(url, { fetch: send }).transact((tx) => {
    runs++;
    overtake = () => db.put("overtaken/a", "new").then(() => tx.list("overtaken/"));
    return tx.get("overtaken/a").catch(() => null);
  });
  assert.deepEqual([entry.text, runs], ["new", 2]);
});

test("work that is not awaited commits no part of a function", async () => {
  let late;
  const partly = db.transact((tx) => {
    tx.put("late/a", "1");
    late = assert.rejects(async () => tx.put("late/b", `${await tx.get("late/b")}`), /await all work/);
  });
  await assert.rejects(partly, /await all work/);
  await late;
  await assert.rejects(db.transact((tx) => [tx.get(7), tx.put("late/a", "1")]), TypeError);
  assert.equal(await db.count("late/"), 0);
  const [tx, unused] = await db.transact((tx) => [tx, tx.get("late/b"), tx.put("late/a", "1")]);
  assert.deepEqual([await unused, await db.count("late/")], [null, 1]);
  await assert.rejects(tx.get("late/a"), /had ended/);
});

test("a generator is refused", async () => {
  async function* lazy(tx) {
    yield tx.put("lazy", "1");
  }
  await assert.rejects(db.transact(lazy), /generator/);
});

test("an outage reaches the caller, whatever the function makes of it", async () => {
  const client = connect(url, { fetch: () => Promise.reject(new TypeError("down")) });
  async function find(tx) {
    if (!(await tx.get("user").catch(() => null))) throw new Error("no such user");
  }
  await assert.rejects(client.transact(find, { timeout: "1s" }), { name: "Unavailable" });
});

test("a put keeps the TTL of a cell that the function has created and touched", async () => {
  await db.transact((tx) => [tx.add("touched"), tx.touch("touched", "1h"), tx.put("touched", "3")]);
  assert.ok((await db.get("touched")).expiresAt);
});

test("a signal ends a function that hangs, and a function's own conflict is not retried", async () => {
  const hanging = db.transact(() => new Promise(() => {}), { signal: AbortSignal.timeout(1) });
  await Promise.all([assert.rejects(hanging, { name: "TimeoutError" }), new Promise((end) => setTimeout(end, 2))]);
  let runs = 0;
  for (const work of [() => db.put("no", "v", { version: 7 }), (tx) => tx.put("no", "v", { lease: "keep" })]) {
    await assert.rejects(db.transact((tx) => ++runs && work(tx)), { name: "Conflict" });
  }
  assert.equal(runs, 2);
});

test("a function sees what its commit leaves, in the order of UTF-8", async () => {
  const names = ["a", "a\0", "\ud7ff", "\uffff", "\u{10000}", "\u{10ffff}"];
  let seed = 1;
  function pick(...choices) {
    seed = (seed * 48271) % 2147483647;
    return choices[seed % choices.length];
  }
  const shown = (rows) =>
    rows.map(({ name, columns }) => [
      name,
      new Map([...columns].map(([column, it]) => [column, [it.text, it.contentType, it.expiresAt !== null]])),
    ]);
  for (let round = 0; round < 30; round++) {
    const bounds = { start: pick("", pick(...names)), end: pick(undefined, undefined, pick(...names)) };
    const [prefix, options] = [pick("", "", pick(...names)), { ...bounds, reverse: pick(true, false) }];
    options.limit = pick(1, 2, undefined);
    const [part, keys, all] = await db.transact(async (tx) => {
      for (let step = 0; step < 12; step++) {
        const key = ["model", pick(...names), pick("x", "x", "y")];
        const put = ["put", "1", { ttl: pick(undefined, undefined, "1h", null) }];
        const touch = ["touch", pick("1h", null)];
        const [call, ...rest] = pick(["get"], put, touch, ["delete"], ["add", 2], ["append", "0"]);
        await tx[call](key, ...rest);
      }
      const keys = tx.keys(prefix, { ...options, table: "model" });
      return Promise.all([tx.rows("model", prefix, options), keys, tx.rows("model")]);
    });
    const [storedPart, stored] = await db.txn(ops.rows("model", prefix, options), ops.rows("model"));
    assert.deepEqual([shown(part), shown(all)], [shown(storedPart.items), shown(stored.items)]);
    assert.deepEqual(keys, storedPart.items.map(({ name }) => name));
  }
});

test("a refused write reaches the caller only from a consistent view", async () => {
  let runs = 0;
  await db.transact(async (tx) => {
    const count = (await tx.get("refused/few")) ? 1 : 1001;
    if (!runs++) await db.put("refused/few", "yes");
    for (let number = 0; number < count; number++) tx.put(`refused/${number}`, "1");
  });
  assert.equal(runs, 2);
  const overdraw = (tx) => tx.add("refused/0", -2, { min: 0 });
  await assert.rejects(db.transact(overdraw), { name: "Refused" });
  await assert.rejects(db.transact((tx) => overdraw(tx) ?? tx.get("refused/0")), { name: "Refused" });
  const lists = (tx) => Promise.all(Array.from({ length: 101 }, (_, number) => tx.keys(`refused/${number}/`)));
  await assert.rejects(db.transact(lists, { timeout: "1m" }), /may read 100 ranges/);
});

test("a function of a stale view or a session reads linearizably", async () => {
  const [client, sent] = recorded();
  const session = client.session();
  for (const view of [client.stale(), session]) await view.transact((tx) => tx.get("absent"));
  assert.deepEqual(sent.map(({ target }) => target.includes("consistency")), [false, false]);
  assert.notEqual(session.sessionToken, "new");
});

test("plain transactions read and test ranges, keep a TTL, and mark only random keys", async () => {
  const [client, sent] = recorded();
  await client.txn(ops.ifEmpty("plain/"), ops.put("plain/a", "1", { ttl: "1h" }));
  const [{ items, digest, more }] = await client.txn(ops.list("plain/", { limit: 1 }));
  await client.batch(ops.put("plain/b", "2"));
  const unchanged = ops.ifDigest("plain/", digest);
  await client.txn(unchanged, ops.ifNotEmpty("plain/"), ops.put("plain/c", "3"), { idempotencyKey: "mine" });
  assert.deepEqual(sent.map(({ headers }) => headers.Prefer.includes("random-key")), [true, false, true, false]);
  await db.put("plain/a", "2", { ttl: "keep" });
  const [kept] = await db.txn(ops.get("plain/a"));
  assert.deepEqual([items[0].text, more, kept.expiresAt.getTime()], ["1", true, items[0].expiresAt.getTime()]);
  await assert.rejects(db.txn(unchanged), { name: "Conflict", failed: unchanged });
  await assert.rejects(db.batch(ops.list("plain/")), TypeError);
});

test("the end of a range's arc decides its transaction", () => {
  const last = (partitioner, bounds) => lastPosition(partitioner, [new Range(bounds)]);
  assert.equal(last("folders", { prefix: "/a/b/c" }), position("folders", "/a/b/x") | 0xfffffn);
  assert.equal(last("folders", { from: "a/b/c", to: "a/c" }), position("folders", "a/x") | 0xffffffffffn);
  assert.equal(last("ordered", { prefix: "a" }), position("ordered", "b"));
  for (const partitioner of ["folders", "xxh3"]) assert.equal(last(partitioner, { prefix: "a" }), 2n ** 64n - 1n);
});
