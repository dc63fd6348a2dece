// The driver of the JavaScript client.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, ops, QuoringError } from "../../../clients/js/src/node/index.js";

const KEYS = 1000;
const VALUE = new Uint8Array(256).fill(120);

const trueNow = Date.now;
const bytesOf = (value) => Buffer.from(value, "latin1");
const shown = (bytes) => bytes && Buffer.from(bytes).toString("latin1");
const shownRow = (columns) =>
  columns ? Object.fromEntries(Array.from(columns, ([name, { value }]) => [name, shown(value)])) : null;
const shownValues = (entries) => entries.map((entry) => shown(entry?.value ?? null));

let db, server, watch, mirror, registration, held, observer;

async function bare(op, key) {
  const headers = { Prefer: "handling=strict", ...(op === "put" && { "Idempotency-Key": crypto.randomUUID() }) };
  const init = { method: op.toUpperCase(), headers, body: op === "put" ? VALUE : undefined, cache: "no-store" };
  const response = await fetch(`${server}/kv/${key}`, init);
  if (response.status !== 200 || !(await response.arrayBuffer())) throw new Error(`status ${response.status}`);
}

class Unequal extends Error {
  name = "Unequal";
}

const kindOf = (error) => (error instanceof QuoringError || error instanceof Unequal ? error.name : "BadInput");

function transact({ steps, fenced }) {
  let runs = 0;
  return (fenced ? held : db).transact((tx) => takeSteps(tx, steps, ++runs));
}

async function takeSteps(tx, steps, run) {
  const seen = [];
  for (const { do: step, key, value, prefix, limit, after, reverse, ttl, runs, count, ...rest } of steps) {
    const { table, row, column, keys, patch, seconds, steps: inner } = rest;
    const outside = (key) => run <= runs && (value === null ? db.delete(key) : db.put(key, bytesOf(value)));
    if (step === "stop_at" && seen.at(-1).length >= count) break;
    await {
      get: async () => seen.push(shown((await tx.get(key))?.value ?? null)),
      get_many: async () => seen.push(shownValues(await tx.getMany(keys))),
      row: async () => seen.push(shownRow(await tx.row(table, row))),
      async list() {
        seen.push((await tx.list(prefix, { limit, after, reverse })).map((it) => [it.key, shown(it.value)]));
      },
      put: () => tx.put(key, bytesOf(value), { ttl: typeof ttl === "number" ? ttl * 1000 : ttl }),
      put_cell: () => tx.put([table, row, column], bytesOf(value)),
      merge: () => tx.merge(key, patch),
      delete_row: () => tx.deleteRow(table, row),
      delete: () => tx.delete(key),
      increment: async () => tx.put(key, `${((await tx.get(key))?.number ?? 0n) + 1n}`),
      outside: () => outside(key),
      outside_cell: () => outside([table, row, column]),
      outside_add: () => run <= runs && db.add(key),
      sleep: () => sleep(seconds * 1000),
      nested: () => run <= runs && transact({ steps: inner }),
      stop_at() {},
      compare() {
        if (JSON.stringify(seen.at(-1)) !== JSON.stringify(seen.at(-2))) throw new Unequal("two reads differ");
      },
    }[step]();
  }
  return { runs: run, seen };
}

const calls = {
  async connect({ servers, timeout, token_file: tokenFile, discover, lazily, zone, ...rest }) {
    const { straight_to_leaders: straightToLeaders, max_connections: maxConnections } = rest;
    await db?.close();
    [db, observer, server] = [null, null, servers?.[0]];
    db = connect(servers, { timeout: timeout * 1000, tokenFile, discover, straightToLeaders, zone, maxConnections });
    if (discover && !lazily) await db.nodes();
  },
  skew({ seconds }) {
    Date.now = () => trueNow() + seconds * 1000;
  },
  async get({ key }) {
    const entry = await db.get(key);
    return entry && { value: shown(entry.value), version: `${entry.version}` };
  },
  async get_stale({ key }) {
    return shown((await db.stale().get(key)).value);
  },
  async put({ key, value, version }) {
    return `${await db.put(key, bytesOf(value), { version: version && BigInt(version) })}`;
  },
  delete: ({ key }) => db.delete(key),
  add: async ({ key, by, idempotency_key: idempotencyKey }) => `${await db.add(key, BigInt(by), { idempotencyKey })}`,
  async swap({ key, value, version }) {
    const [result] = await db.txn(ops.ifVersion(key, BigInt(version)), ops.put(key, bytesOf(value)));
    return `${result.version}`;
  },
  transact,
  mix({ calls }) {
    async function call({ steps, after, timeout }) {
      let runs = 0;
      if (after) await sleep(after * 1000);
      try {
        await db.transact((tx) => takeSteps(tx, steps, ++runs), { timeout: timeout ? timeout * 1000 : undefined });
        return { runs };
      } catch (error) {
        return { runs, error: kindOf(error), text: error.message };
      }
    }
    return Promise.all(calls.map(call));
  },
  crowd({ functions, seconds = 0 }) {
    const until = performance.now() + 1000 * seconds;
    const unlessConflict = (error) => (error.name === "Conflict" ? { runs: null } : Promise.reject(error));
    async function repeat(steps) {
      const runs = [];
      do runs.push((await transact({ steps }).catch(unlessConflict)).runs);
      while (performance.now() < until);
      return runs;
    }
    return Promise.all(functions.map(repeat));
  },
  async list({ prefix, limit, after, reverse }) {
    const keys = [];
    for await (const { key } of db.list(prefix, { limit, after, reverse })) keys.push(key);
    return keys;
  },
  async rows({ table, limit, after, reverse }) {
    const names = [];
    for await (const { name } of db.rows(table, "", { limit, after, reverse })) names.push(name);
    return names;
  },
  get_many: async ({ keys }) => shownValues(await db.getMany(keys)),
  async write_row({ table, row, columns }) {
    const values = Object.entries(columns).map(([name, value]) => [name, value === null ? null : bytesOf(value)]);
    await db.writeRow(table, row, new Map(values));
  },
  async row_batch({ table, row }) {
    const [found] = await db.batch(ops.row(table, row), ops.deleteRow(table, row));
    return shownRow(found?.columns);
  },
  async row_txn({ table, row, exists }) {
    const condition = (exists ? ops.ifRowExists : ops.ifRowAbsent)(table, row);
    const [found] = await db.txn(condition, ops.row(table, row), ops.deleteRow(table, row));
    return shownRow(found?.columns);
  },
  async watch({ prefix }) {
    watch = db.watch({ prefix });
    while ((await watch.next()).value.kind !== "synced");
  },
  async next_event() {
    const { kind, key, value, version } = (await watch.next()).value;
    return key ? { kind, key, value: shown(value), version: `${version}` } : { kind };
  },
  async mirror({ prefix }) {
    mirror = await db.mirror(prefix).ready();
  },
  mirrored: () => ({
    keys: Object.fromEntries([...mirror].map(([key, { value }]) => [key, shown(value)])),
    age: mirror.age / 1000,
  }),
  async register({ key, value, ttl }) {
    registration = await db.register(key, bytesOf(value), { ttl: ttl * 1000 });
  },
  registered: () => registration.registered,
  unregister: () => registration.close(),
  async lock({ name, ttl, wait = true }) {
    held = await db.lock(name, { ttl: ttl * 1000, wait: wait ? undefined : 0 });
    return `${held.token}`;
  },
  async fenced_put({ key, value }) {
    await held.txn(ops.put(key, bytesOf(value)));
  },
  until_lost: () => untilLost(held),
  unlock: () => held.release(),
  campaign({ name, key, ttl }) {
    const lead = (term) => term.txn(ops.add(key)).then(() => untilLost(term));
    db.campaign(name, { ttl: ttl * 1000 }, lead).catch(console.error);
  },
  async observe({ name }) {
    observer ??= db.observe(name);
    const { value: holder } = await observer.next();
    return holder && `${holder.token}`;
  },
  async rate({ op, by, callers, seconds }) {
    const began = performance.now();
    const request = by === "bare" ? (key) => bare(op, key) : (key) => (op === "put" ? db.put(key, VALUE) : db.get(key));
    let total = 0;
    async function run(_, number) {
      for (let count = 0; performance.now() < began + seconds * 1000; count++, total++) {
        await request(`bench/${(number * 61 + count) % KEYS}`);
      }
    }
    await Promise.all(Array.from({ length: callers }, run));
    return (total * 1000) / (performance.now() - began);
  },
  drain_list: ({ prefix }) => count(db.list(prefix)),
  drain_watch: ({ prefix }) => count(db.watch({ prefix, snapshot: true })),
};

const untilLost = ({ signal }) =>
  signal.aborted ? null : new Promise((resolve) => signal.addEventListener("abort", () => resolve(null)));

async function count(items) {
  let total = 0;
  for await (const { kind } of items) {
    if (kind === "synced") break;
    total++;
  }
  return total;
}

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: await calls[command.call](command) }));
  } catch (error) {
    console.log(JSON.stringify({ error: kindOf(error), text: error.message, idempotency_key: error.idempotencyKey }));
  }
}
