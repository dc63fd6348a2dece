// What only the JavaScript client has: its checks of types, signals, and names that `fetch` resolves.

import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { connect, json, OutcomeUnknown, ops } from "../../clients/js/src/node/index.js";

test("bad input is refused before anything is sent", async () => {
  const db = connect("http://127.0.0.1:1", { fetch: () => assert.fail("a request was sent") });
  const large = new Uint8Array((8 << 20) + 1);
  for (const [words, call] of [
    [/a key must be a string/, () => db.get(7)],
    [/\[table, row, column\], but this array has the length 2; for a whole row/, () => db.get(["table", "row"])],
    [/the keys must be an array/, () => db.getMany("k")],
    [/only a put takes "keep"/, () => db.add("k", 1, { ttl: "keep" })],
    [/must be an object literal, not Map/, () => db.merge("k", new Map())],
    [/idempotencyKey is empty/, () => db.delete("k", { idempotencyKey: "" })],
    [/a value must be a string/, () => db.put("k", { a: 1 })],
    [/a value must be a string/, () => db.put("k")],
    [/no option ifVersion/, () => db.put("k", "v", { ifVersion: 7n })],
    [/the options must be an object/, () => db.delete("k", 7n)],
    [/the option version must be/, () => db.update("k", "v", { version: undefined })],
    [/a bigint if it exceeds/, () => db.put("k", "v", { version: 2 ** 53 })],
    [/ttl must be milliseconds/, () => db.put("k", "v", { ttl: "10" })],
    [/ttl must be from 1000/, () => db.lock("l", { ttl: 10 })],
    [/not 604800000 ms/, () => db.lock("l", { ttl: "7d" })],
    [/not 1209600000 ms/, () => db.lock("l", { ttl: "2w" })],
    [/a patch must be an object/, () => db.merge("k", [{ op: "add" }])],
    [/no option op/, () => db.txn({ op: "put", key: "k" })],
    [/1025 bytes/, () => db.get("k".repeat(1025))],
    [/surrogate/, () => db.put("k", "\ud800")],
    [/8388609 bytes/, () => db.put("k", large)],
    [/8388609 bytes/, () => db.register("k", large)],
    [/no form for NaN/, () => db.put("k", json(Number.NaN))],
    [/all: true/, () => db.deleteRange("")],
    [/the prefix must be a string/, () => db.deleteRange({ prefix: "a" })],
    [/cannot send the name of a lock/, () => db.lock("..")],
    [/without TLS/, () => connect("http://127.0.0.1:1", { ca: "ca.pem" })],
  ]) {
    await assert.rejects(async () => call(), words);
  }
});

test("a page that the cluster does not allow is told so at once, and an outage is still retried", async (context) => {
  const [node, failure] = ["http://127.0.0.1:1", () => Promise.reject(new TypeError("Failed to fetch"))];
  context.after(() => delete globalThis.location);
  const down = () => connect(node, { fetch: failure, timeout: 200 }).get("k");
  for (globalThis.location of [undefined, { origin: node }]) {
    await assert.rejects(down(), ({ message }) => message.endsWith("Failed to fetch"));
  }
  globalThis.location = { origin: "http://shop.test" };
  await assert.rejects(down(), /if the node is up, .*allowed_origins/);

  const refuse = (_, { mode }) => (mode === "no-cors" ? new Response() : failure());
  const db = connect(node, { fetch: refuse, timeout: "1h" });
  const refusal = { message: /allowed_origins .* http:\/\/shop\.test$/, mayHaveBeenApplied: false };
  for (const call of [() => db.get("k"), () => db.put("k", "v"), () => db.watch().ready()]) {
    await assert.rejects(call(), refusal);
  }

  // A proxy's error page has no headers for CORS either.
  const answers = [fetch, refuse, refuse, refuse];
  const allowed = connect(undefined, { fetch: (...call) => (answers.shift() ?? fetch)(...call) });
  assert.deepEqual([await allowed.get("javascript/absent"), await allowed.get("javascript/absent")], [null, null]);
});

test("a signal says whether a write was under way", async () => {
  const controller = new AbortController();
  function abortAfterSending(url, init) {
    if (url.endsWith("/healthz")) return fetch(url, init);
    return fetch(url, init).then(() => {
      controller.abort(new Error("stop"));
      throw controller.signal.reason;
    });
  }
  const [db, { signal }] = [connect(undefined, { fetch: abortAfterSending }), controller];
  const error = await db.add("javascript/n", 1, { signal }).catch((error) => error);
  assert(error instanceof OutcomeUnknown);
  await assert.rejects(db.add("javascript/n", 1, { signal }), signal.reason);
  assert.equal(await connect().add("javascript/n", 1, { idempotencyKey: error.idempotencyKey }), 1n);
});

test("a signal ends waits, and leaves the queue of a lock", async () => {
  const db = connect();
  const soon = () => ({ signal: AbortSignal.timeout(200) });
  await db.lock("javascript/queue", { ttl: "10m" });
  await assert.rejects(db.lock("javascript/queue", { ttl: "10m", ...soon() }), { name: "TimeoutError" });
  await assert.rejects(db.waitFor("javascript/never", soon()), { name: "TimeoutError" });
  const watch = db.watch({ prefix: "javascript/never", ...soon() });
  await assert.rejects(watch.next().then(() => watch.next()), { name: "TimeoutError" });
  await db.close();
  assert.equal(await connect().holder("javascript/queue"), null);
});

test("a lock whose lease was copied is not released ahead of that lease", async () => {
  const deleted = [];
  const recording = (url, request) => {
    if (request.method === "DELETE") deleted.push(new URL(url).pathname.split("/")[1]);
    return fetch(url, request);
  };
  const held = await connect(undefined, { fetch: recording }).lock("javascript/cells");
  assert.match({ ...held }.lease, /^[0-9a-f]+$/);
  assert.equal(new Proxy(held, {}).lease, held.lease);
  await held.release();
  assert.deepEqual(deleted, ["leases"]);
  Object.create(held).lease = "a child's";
  assert.match(held.lease, /^[0-9a-f]+$/);
  held.lease = "mine";
  assert.equal({ ...held }.lease, "mine");
});

test("rows and waits work for names that fetch resolves", async () => {
  const db = connect();
  await db.writeRow("javascript", ".", { a: "1" });
  const version = await db.writeRow("javascript", "..", new Map([["__proto__", "2"]]));
  assert.equal((await db.row("javascript", "..")).get("__proto__").version, version);
  const changed = db.waitFor(["javascript", "..", "__proto__"], { version });
  assert.equal(await db.deleteRow("javascript", ".."), true);
  assert.deepEqual([await changed, await db.row("javascript", "..")], [null, null]);
  const [kept] = await db.batch([ops.get(["javascript", ".", "a"])]);
  assert.equal(JSON.parse(JSON.stringify(kept)).value, "1");
});

test("a repeat stays in doubt until a shard decides", async () => {
  const problem = JSON.stringify({ type: "urn:quoring:problem:unavailable", outcome: "none" });
  const refuse = async () => new Response(problem, { status: 503, headers: { "Retry-After": "600" } });
  const answers = [(url, init) => fetch(url, init).then(() => Promise.reject(new TypeError("lost"))), refuse, refuse];
  const send = (url, init) => (url.includes("/kv/") ? (answers.shift() ?? fetch) : fetch)(url, init);
  const db = connect((await connect().nodes())[0], { fetch: send });
  const { idempotencyKey } = await db.add("javascript/doubt").catch((error) => error);
  await assert.rejects(db.add("javascript/doubt", 1, { idempotencyKey }), OutcomeUnknown);
  assert.equal(await db.add("javascript/doubt", 1, { idempotencyKey }), 1n);
});

test("any position of a watch loses nothing", async () => {
  const [db, prefix] = [connect(), "javascript/position/"];
  const keys = new Set(Array.from({ length: 30 }, (_, number) => prefix + number));
  const watch = await db.watch({ prefix }).ready();
  assert(watch.position);
  await db.txn([...keys].map((key) => ops.put(key, "v")));
  for await (const { key } of watch) if (keys.delete(key)) break;
  for await (const { kind, key } of db.watch({ prefix, after: watch.position })) {
    if (kind === "synced") break;
    keys.delete(key);
  }
  assert.equal(keys.size, 0);
});

test("closing a client frees no lock whose function runs", async () => {
  const [db, other] = [connect(), connect()];
  const campaign = db.campaign("javascript/closed", { ttl: "10m" }, async (held) => {
    await db.close();
    assert.deepEqual([held.lost, (await other.holder("javascript/closed")).token], [true, held.token]);
  });
  await assert.rejects(campaign, /the client is closed/);
  assert.equal(await other.holder("javascript/closed"), null);
});

test("a token's function and a session's queue end by a signal or a timeout", async () => {
  const never = () => new Promise(() => {});
  await assert.rejects(connect(undefined, { token: never, timeout: 100 }).get("k"), /has not returned/);
  const stop = new AbortController();
  const hang = (_, { signal }) => new Promise((_, reject) => signal.addEventListener("abort", reject));
  const session = connect(undefined, { fetch: hang, timeout: "10m" }).session();
  const first = session.get("k", { signal: stop.signal });
  await assert.rejects(session.get("k", { signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
  stop.abort();
  await assert.rejects(first, { name: "AbortError" });
});

test("a refusal is not hidden by a function that hangs, nor remembered after a success", async () => {
  let [calls, refusals] = [0, 0];
  const token = () => (calls++ ? new Promise(() => {}) : "secret");
  const problem = { type: "urn:quoring:problem:unauthorized", status: 401, outcome: "none" };
  const headers = { "Content-Type": "application/problem+json", "Quoring-Request-Id": "0" };
  const refuse = async () => new Response(JSON.stringify(problem), { status: 401, headers });
  const send = (...call) => (refusals-- > 0 ? refuse() : fetch(...call));
  const db = connect(undefined, { token, timeout: "10s", fetch: send });
  await db.get("k");
  refusals = Infinity;
  await assert.rejects(db.get("k"), { name: "Unauthorized" });
  for (refusals of [0, 1]) assert.equal(await db.get("javascript/absent"), null);
  assert.equal(calls, 2);
  await db.close();
});

test("options count before or after a function, and no argument is dropped", async () => {
  const [db, name] = [connect(), "javascript/order"];
  const shown = async () => (await db.holder(name)).value;
  assert.equal(await db.lock(name, shown, { value: "a" }), "a");
  assert.equal(await db.campaign(name, shown, { value: "b" }), "b");
  await assert.rejects(db.put(name, "v", { ttl: "1s" }, { version: 7n }), /would ignore its argument 4/);
  await assert.rejects(db.lease({}, shown), /would ignore/);
  assert.throws(() => db.mirror(name, { signal: AbortSignal.abort() }), /would ignore/);
  assert.deepEqual(await db.batch([name].map(ops.get)), [null]);
  assert.deepEqual(await db.batch(await Readable.from([name]).map(ops.get).toArray()), [null]);
});

test("a function that awaits its own lock is told so, and one that only asks for it is not", async (context) => {
  const { prepareStackTrace } = Error;
  context.after(() => Object.assign(Error, { prepareStackTrace }));
  Error.prepareStackTrace = (error) => `${error}`;
  const [db, name] = [connect(), "javascript/own"];
  const inner = () => db.lock(name, () => "granted");
  for (const work of [inner, async () => await Promise.all([inner()])]) {
    await assert.rejects(db.lock(name, work), /already holds/);
  }
  const [later] = await db.lock(name, async () => {
    const begun = inner();
    while (!(await db.holder(name)).waiting);
    return [begun];
  });
  assert.equal(await later, "granted");
});

test("a campaign goes on after any loss, and hides no other error", async () => {
  const [db, name, stop] = [connect(undefined, { onWarning() {} }), "javascript/terms", new AbortController()];
  let terms = 0;
  const campaign = db.campaign(name, { signal: stop.signal }, async ({ lease }) => {
    if (terms++) {
      stop.abort();
      throw new Error("a bug");
    }
    await db.revokeLease(lease);
    await Promise.any([db.put(name, "v", { lease })]);
  });
  await assert.rejects(campaign, /a bug/);
});

test("copies of one client share no idempotency key", async (context) => {
  const drawing = context.mock.method(crypto, "getRandomValues", (array) => array.fill(1));
  const copies = [connect(), connect()];
  drawing.mock.restore();
  assert.deepEqual([await copies[0].add("javascript/copies"), await copies[1].add("javascript/copies")], [1n, 2n]);
});

test("calls, waits and renewals do not starve each other", async () => {
  let [open, most, onRenewal] = [0, 0];
  const renewed = new Promise((resolve) => {
    onRenewal = resolve;
  });
  async function send(url, init) {
    if (init.method === "PATCH") onRenewal();
    if (init.method !== "PUT") return fetch(url, init);
    most = Math.max(most, ++open);
    return renewed.then(() => fetch(url, init)).finally(() => open--);
  }
  const db = connect(undefined, { fetch: send, maxConnections: 3 });
  const waits = [0, 1, 2, 3].map((number) => db.waitFor(`javascript/wait/${number}`));
  await db.lease({ ttl: "1s" });
  await Promise.all(Array.from({ length: 20 }, () => db.put("javascript/burst", "v")));
  while (waits.length) await Promise.all([waits.pop(), db.put(`javascript/wait/${waits.length}`, "v")]);
  await db.close();
  assert.equal(most, 3);
});

test("a session of another cluster is no lost lease", async () => {
  const session = connect().session("ENTG-rYAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAE");
  await assert.rejects(session.put("k", "v"), { name: "Gone" });
  await assert.rejects(session.txn(ops.put("k", "v")), { name: "Gone" });
});
