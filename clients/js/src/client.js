// The calls of a client. `types.d.ts` describes each of them.

import * as cells from "./cells.js";
import * as checks from "./checks.js";
import { Connection, jsonOf } from "./connection.js";
import { Gate } from "./gate.js";
import { checkTtl, grant, Keeper, Lease, leasePath, renewal } from "./lease.js";
import * as lists from "./lists.js";
import { acquire, campaign, holding, lockPath } from "./lock.js";
import { Mirror } from "./mirror.js";
import { ADD, CONDITIONAL, ops, PUT, UPDATE } from "./ops.js";
import { afterIn, following, itemsIn, UNBOUNDED } from "./pages.js";
import { Registration } from "./registration.js";
import { transact } from "./transact.js";
import { batch, itemsAndOptions, jsonRequest, txn, WRITE } from "./transactions.js";
import { View } from "./view.js";
import { untilChanged } from "./waiting.js";
import { Watch } from "./watch.js";

/** @typedef {import("../types.js").Client} Api */
/** @typedef {import("../types.js").CallOptions} CallOptions */
/** @typedef {import("../types.js").WriteOptions} WriteOptions */
/** @typedef {import("../types.js").Holder} Holder */
/** @typedef {import("./values.js").Members} Members */

const LEASE = ["ttl", "signal"];
const CAMPAIGN = [...LEASE, "value"];

/** @type {(options: CallOptions) => AbortSignal | undefined} */
const signalOf = (options) => checks.options(options, ["signal"]).signal;

/** @type {<T extends WriteOptions>(options: T, known: string[]) => Omit<T, keyof WriteOptions>} */
function ofOperation(options, known) {
  const { signal: _signal, idempotencyKey: _key, ...own } = checks.options(options, [...known, ...WRITE]);
  return own;
}

/** @type {(name: string, lock: Members) => Holder} */
const holderOf = (name, { token, value, waiting }) => ({ name, token: BigInt(token), value, waiting });

/** @type {(lease: Members) => import("../types.js").LeaseInfo} */
const leaseOf = ({ id, expires_in_ms: expiresIn }) => ({ id, expiresIn, cells: [], locks: [] });

/** @type {(first: any, second: any) => [any, any]} Returns the options and the function, which come in any order. */
function optionsAndWork(first, second) {
  const [options = {}, work] = typeof first === "function" ? [second, first] : [first, second];
  return [options, work];
}

export class Client {
  #view;
  /** Leases and locks are read linearizably, and in no session. */
  #plain;
  #connection;

  /** @param {View} view */
  constructor(view) {
    this.#view = view;
    this.#connection = view.connection;
    this.#plain = new View(view.connection);
  }

  /** @type {(servers: unknown, options: import("../types.js").ConnectOptions) => Api} */
  static connect(servers, options) {
    return new Client(new View(new Connection(servers, options)));
  }

  async close() {
    if (!this.#view.freshness) await this.#connection.close();
  }

  /** @type {Api["nodes"]} */
  async nodes(options = {}) {
    const answer = await this.#plain.call({ method: "GET", path: "/nodes", signal: signalOf(options) });
    return this.#connection.urlsIn(answer);
  }

  /** @type {Api["stale"]} */
  stale(maxAge) {
    const bound = maxAge === undefined ? null : `${checks.milliseconds(maxAge, "maxAge", 0)}ms`;
    const freshness = { consistency: bound ? "bounded" : "stale", max_stale: bound };
    return new Client(new View(this.#connection, freshness, this.#view.session));
  }

  /** @type {Api["session"]} */
  session(token) {
    const session = { token: checks.header(token ?? "new", "a session token", 4096), turn: new Gate(1) };
    return new Client(new View(this.#connection, { consistency: "session" }, session));
  }

  get sessionToken() {
    return this.#view.session?.token ?? null;
  }

  /** @type {Api["get"]} */
  async get(key, options = {}) {
    return cells.get(this.#view, key, signalOf(options));
  }

  /** @type {Api["getMany"]} */
  async getMany(keys, options = {}) {
    return cells.getMany(this.#view, checks.keys(keys), signalOf(options));
  }

  /** @type {Api["put"]} */
  async put(key, value, options = {}) {
    return (await cells.createOrChange(this.#view, ops.put(key, value, ofOperation(options, PUT)), options)).version;
  }

  /** @type {Api["create"]} */
  async create(key, value, options = {}) {
    if ("version" in checks.object(options, "the options")) throw new TypeError("create takes no version");
    return this.put(key, value, { ...options, version: 0 });
  }

  /** @type {Api["update"]} */
  async update(key, value, options) {
    checks.version(checks.object(options, "the options").version, "the option version");
    return this.put(key, value, options);
  }

  /** @type {Api["delete"]} */
  async delete(key, options = {}) {
    return (await cells.write(this.#view, ops.delete(key, ofOperation(options, CONDITIONAL)), options)) !== null;
  }

  /** @type {Api["touch"]} */
  async touch(key, ttl, options = {}) {
    return (await cells.write(this.#view, ops.touch(key, ttl, ofOperation(options, CONDITIONAL)), options)) !== null;
  }

  /** @type {Api["add"]} */
  async add(key, by, options = {}) {
    return (await cells.createOrChange(this.#view, ops.add(key, by, ofOperation(options, ADD)), options)).number;
  }

  /** @type {Api["append"]} */
  async append(key, value, options = {}) {
    const append = ops.append(key, value, ofOperation(options, UPDATE));
    return (await cells.createOrChange(this.#view, append, options)).version;
  }

  /** @type {Api["merge"]} */
  async merge(key, patch, options = {}) {
    const merge = ops.merge(key, patch, ofOperation(options, UPDATE));
    return (await cells.createOrChange(this.#view, merge, options)).version;
  }

  /** @type {Api["message"]} */
  async message(type, key, value) {
    if (value !== undefined) checks.text(value, "a value", this.#connection.maxValue);
    const request = jsonRequest("POST", "/message", JSON.stringify({ type, key: checks.name(key, "a key"), value }));
    return jsonOf(await this.#view.call({ ...request, isWrite: type !== "GET" }));
  }

  /** @type {Api["waitFor"]} */
  async waitFor(key, options = {}) {
    const { version = 0, signal } = checks.options(options, [...CONDITIONAL, "signal"]);
    return cells.waitFor(this.#connection, checks.key(key), checks.version(version), signal);
  }

  /** @type {Api["row"]} */
  async row(table, row, options = {}) {
    return cells.pageOfRow(this.#view, table, row, options);
  }

  /** @type {Api["writeRow"]} */
  async writeRow(table, row, columns, options = {}) {
    return cells.writeRow(this.#view, table, row, columns, checks.options(options, ["ttl", ...WRITE]));
  }

  /** @type {Api["deleteRow"]} */
  async deleteRow(table, row, options = {}) {
    return cells.deleteRow(this.#view, table, row, checks.options(options, WRITE));
  }

  /** @param {unknown[]} args */
  async txn(...args) {
    return txn(this.#view, ...itemsAndOptions(args));
  }

  /** @type {Api["transact"]} */
  async transact(work, options = {}) {
    return transact(this.#view, work, options);
  }

  /** @type {(...args: unknown[]) => Promise<any>} */
  async batch(...args) {
    return batch(this.#view, ...itemsAndOptions(args));
  }

  /** @type {Api["list"]} */
  list(prefix = "", options = {}) {
    return lists.list(this.#view, prefix, options);
  }

  /** @type {Api["keys"]} */
  keys(prefix = "", options = {}) {
    return lists.keys(this.#view, prefix, options);
  }

  /** @type {Api["rows"]} */
  rows(table, prefix = "", options = {}) {
    return lists.rows(this.#view, table, prefix, options);
  }

  /** @type {Api["tables"]} */
  tables(options = {}) {
    return lists.tables(this.#view, options);
  }

  /** @type {Api["count"]} */
  async count(prefix = "", options = {}) {
    return lists.count(this.#view, prefix, options);
  }

  /** @type {Api["deleteRange"]} */
  async deleteRange(prefix = "", options = {}) {
    return lists.deleteRange(this.#view, prefix, options);
  }

  /** @type {Api["watch"]} */
  watch(options = {}) {
    return new Watch(this.#connection, options);
  }

  /** @type {Api["mirror"]} */
  mirror(prefix = "") {
    return new Mirror(this.#connection, prefix);
  }

  /** @type {Api["lease"]} */
  async lease(options = {}) {
    const { ttl = "10s", signal } = checks.options(options, LEASE);
    return new Lease(await Keeper.create(this.#connection, checkTtl(ttl), signal));
  }

  /** @type {Api["register"]} */
  async register(key, value, options = {}) {
    const { ttl = "10s", signal } = checks.options(options, LEASE);
    return Registration.begin(this.#connection, ops.put(key, value), checkTtl(ttl), signal);
  }

  /** @type {Api["grantLease"]} */
  async grantLease(ttl, options = {}) {
    return (await grant(this.#connection, checkTtl(ttl), signalOf(options)))[0];
  }

  /** @type {Api["renewLease"]} */
  async renewLease(lease, ttl, options = {}) {
    return (await this.#plain.find({ ...renewal(lease, checkTtl(ttl)), signal: signalOf(options) })) !== null;
  }

  /** @type {Api["revokeLease"]} */
  async revokeLease(lease, options = {}) {
    const request = this.#connection.keyed({ method: "DELETE", path: leasePath(lease) }, { signal: signalOf(options) });
    return (await this.#plain.find(request)) !== null;
  }

  /** @type {Api["leaseInfo"]} */
  async leaseInfo(lease, options = {}) {
    let info = null;
    for await (const page of this.#plain.pages(leasePath(lease), {}, signalOf(options))) {
      info ??= leaseOf(page);
      for (const { table, row, column } of page.cells ?? []) info.cells.push([table, row, column]);
      info.locks.push(...(page.locks ?? []));
    }
    return info;
  }

  /** @type {Api["leases"]} */
  leases(options = {}) {
    return itemsIn(this.#plain, options, UNBOUNDED, () => ({
      path: "/leases",
      query: { after: afterIn(options) },
      itemsOf: (page) => following(Array.from(page.leases, leaseOf), options, ({ id }) => id),
    }));
  }

  /** @type {(name: string, first?: unknown, second?: unknown) => Promise<any>} */
  async lock(name, first = undefined, second = undefined) {
    const [options, work] = optionsAndWork(first, second);
    if (work !== undefined) checks.callback(work, "the work");
    const held = await acquire(this.#view, name, checks.options(options, [...CAMPAIGN, "wait"]));
    return work ? holding(held, work) : held;
  }

  /** @type {(name: string, first: unknown, second?: unknown) => Promise<any>} */
  async campaign(name, first, second = undefined) {
    const [options, lead] = optionsAndWork(first, second);
    return campaign(this.#view, name, checks.options(options, CAMPAIGN), checks.callback(lead, "lead"));
  }

  /** @type {Api["holder"]} */
  async holder(name, options = {}) {
    const answer = await this.#plain.find({ method: "GET", path: lockPath(name), signal: signalOf(options) });
    return answer && holderOf(name, jsonOf(answer));
  }

  /** @type {Api["observe"]} */
  async *observe(name, options = {}) {
    for (let holder = await this.holder(name, options); ; ) {
      yield holder;
      const answer = await untilChanged(this.#connection, lockPath(name), holder?.token ?? 0n, options.signal);
      holder = answer && holderOf(name, jsonOf(answer));
    }
  }

  /** @type {Api["locks"]} */
  locks(prefix = "", options = {}) {
    /** @param {Members} lock */
    const listed = (lock) => holderOf(lock.name, lock);
    return itemsIn(this.#plain, options, UNBOUNDED, () => ({
      path: "/locks",
      query: { prefix: checks.text(prefix, "the prefix") || null, after: afterIn(options) },
      itemsOf: (page) => following(Array.from(page.locks, listed), options, ({ name }) => name),
    }));
  }

  /** @type {Api["breakLock"]} */
  async breakLock(name, token, options = {}) {
    const query = { token: checks.version(token, "a fencing token") };
    const request = { method: "DELETE", path: lockPath(name), query };
    return (await this.#plain.find(this.#connection.keyed(request, { signal: signalOf(options) }))) !== null;
  }
}

checks.refuseSurplus(Client.prototype, {
  ...{ nodes: 1, stale: 1, session: 1, get: 2, put: 3, create: 3, update: 3, delete: 2, touch: 3, add: 3, append: 3 },
  ...{ merge: 3, message: 3, waitFor: 2, row: 3, writeRow: 4, deleteRow: 3, watch: 1, mirror: 1, transact: 2 },
  ...{ getMany: 2, list: 2, keys: 2, rows: 3, tables: 1, count: 2, deleteRange: 2 },
  ...{ lease: 1, register: 3, grantLease: 2, renewLease: 3, revokeLease: 2, leaseInfo: 2, leases: 1 },
  ...{ lock: 3, campaign: 3, holder: 2, observe: 2, locks: 2, breakLock: 3 },
});
