// Sends a request until it succeeds, or until no retry can succeed in time.
//
// Every attempt sends the same request with the same `Idempotency-Key`. Once an attempt may have been applied, only an
// answer that a shard has recorded under that key ends the doubt. For example, a put times out at one node, and the
// next node says 503. The first attempt may still be applied, so the call throws `OutcomeUnknown`. Had the next node
// said 412, the first attempt would get that answer, too, and the call would throw `Conflict`.

import { birthIn, ClusterTime, KeptBirths, keyWith, TIME_PATIENCE_MS } from "./births.js";
import { currentScope } from "./calls.js";
import * as checks from "./checks.js";
import { QuoringError, Unavailable } from "./errors.js";
import * as failures from "./failures.js";
import { Failure, Schedule } from "./failures.js";
import { Gate } from "./gate.js";
import { Leaders, REFRESH_MS } from "./leaders.js";
import { Exchange, Node, PROBE_DELAY_MS, parseUrl, parseUrls } from "./nodes.js";
import { randomKey, SLOT_HEADER, Slots } from "./slots.js";
import { Notifier, now } from "./time.js";
import { Token } from "./token.js";
import { Lines } from "./turns.js";
import { decode, parse } from "./values.js";
import { CHECK_MS, Zone } from "./zone.js";

/** @typedef {import("./failures.js").Answer} Answer */
/** @typedef {Record<string, string | number | bigint | null | undefined>} Query */
/**
 * @typedef {object} Request
 * @property {string} method
 * @property {string} path
 * @property {Query} [query]
 * @property {Uint8Array} [body]
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {import("./calls.js").Scope} [scope] By default, that of the function that makes the request.
 * @property {boolean} [isWrite] Whether the caller must learn that the request may have been applied.
 * @property {string} [key] The idempotency key, without which a write is not repeated.
 * @property {boolean} [hasOwnKey] Whether the client has made up the key.
 * @property {string} [birth]
 * @property {boolean} [hasRandomKey] Whether a node can skip the round that detects a reused key.
 * @property {import("./positions.js").Place[]} [places] What a transaction names.
 * @property {boolean} [hasLease] Whether a 409 may say that a lease is full, which no shard records.
 * @property {number} [waitsUntil] The end of a long poll.
 * @property {number} [timeoutMs]
 * @property {number} [patienceMs] The time for one attempt. No `Retry-After` of a 503 delays a retry longer.
 * @property {(answer: Answer) => void} [judge] Sees each answer, and may throw a `Failure`.
 * @property {number} [waitsSince] The oldest waits get connections, as they are the next to get their locks.
 * @property {number} [pollMs] The shortest pause before a wait polls for want of a connection.
 * @property {"call" | "renewal" | "revocation" | "poll" | "wait"} [lane] A closed client still sends revocations.
 * @property {boolean} [isHint] Whether no call waits for it, so that its silence is not worth a probe.
 * @property {boolean} [isInDoubt] Whether an attempt may have been applied without saying so.
 */

/** No attempt at a write begins later than this after the first. A shard keeps its answers for twice as long. */
const RETRY_WINDOW_MS = 300_000;
const WAIT_PER_REQUEST_MS = 20_000;
/** The longest that a wait or a stream stays away from a node that has said 503. */
export const MAX_BACKGROUND_REST_MS = 5000;
const [DISCOVERY_MS, DISCOVERY_TIMEOUT_MS] = [60_000, 2000];
/** A call that is aborted sooner than this says nothing about its node. */
const MIN_OWED_MS = 20;
/** How long an address is avoided that has led to another cluster. */
const FOREIGN_PAUSE_MS = 10_000;
const USUAL_CONNECTIONS = 64;
/** The connections beside those of calls and of waits. Each kind of request has its own, so none starves another. */
const LANE_PLACES = { renewal: 16, revocation: 8, poll: 8 };
const MAX_NODES = 64;
const MAX_DOUBTED_KEYS = 256;
/** Well above the largest page of a list. */
const MAX_ANSWER_BYTES = 256 << 20;
const LIMITS = ["timeout", "heartbeat", "maxValue", "maxConnections"];
const OPTIONS = ["token", ...LIMITS, "discover", "straightToLeaders", "zone", "onWarning", "fetch"];

/** @type {typeof fetch} */
const globalFetch = (url, init) => fetch(url, init);
/** @type {(message: string) => void} */
const warn = (message) => console.warn(`quoring: ${message}`);

/** @type {(path: string, query?: Query) => string} */
export function targetOf(path, query = {}) {
  const pairs = Object.entries(query).filter(([, value]) => value !== undefined && value !== null);
  const text = pairs.map(([name, value]) => `${name}=${encodeURIComponent(`${value}`)}`).join("&");
  return text ? `${path}?${text}` : path;
}

/** @type {(response: Response, maxBytes?: number) => Promise<Uint8Array>} Reads a body that may be endless. */
export async function bodyOf(response, maxBytes = MAX_ANSWER_BYTES) {
  const reader = response.body?.getReader();
  const pieces = [];
  let size = 0;
  for (let piece = await reader?.read(); piece?.value; piece = await reader?.read()) {
    pieces.push(piece.value);
    size += piece.value.length;
    if (size > maxBytes) throw new RangeError("the answer is endless");
  }
  const body = new Uint8Array(size);
  size = 0;
  for (const piece of pieces) {
    body.set(piece, size);
    size += piece.length;
  }
  return body;
}

/** @type {(answer: Answer, cause: string) => Error} The error for a node's success that has not arrived whole. */
export function garbled(answer, cause) {
  const { error } = failures.ofForeign(cause, answer);
  return answer.doubt?.(error) ?? error;
}

/** @type {(answer: Answer) => any} */
export function jsonOf(answer) {
  try {
    return parse(decode(answer.body));
  } catch {
    throw garbled(answer, "a proxy");
  }
}

/** All that the views of one client share. */
export class Connection {
  /** Whether the cluster has ever accepted this client. Until then, its address or the token may be wrong. */
  hasAnswered = false;
  isClosed = false;
  /** @type {Set<{ close(): unknown }>} What works in the background until it or its client is closed. */
  resources = new Set();
  /** @type {Map<string, import("./lock.js").HeldLock>} The locks whose functions run, by name. */
  locks = new Map();
  slots = new Slots();
  lines = new Lines();
  /** The calls of `transact` that have not ended. */
  functions = 0;
  /** @type {Zone | undefined} */
  zone;
  #time = new ClusterTime();
  #births = new KeptBirths();
  #closing = new Notifier();
  /** @type {string | undefined} */
  #cluster;
  /** @type {string[]} */
  #doubted = [];
  #token;
  #send;
  #discoveryAt;
  #discoveredAt;
  #lanes;
  #onWarning;
  #leaders;

  /**
   * @param {unknown} servers
   * @param {import("../types.js").ConnectOptions} options
   */
  constructor(servers, options) {
    const { token, timeout = "15s", heartbeat = "2s", discover = false, ...rest } = checks.options(options, OPTIONS);
    this.seeds = parseUrls(servers);
    this.#send = checks.callback(rest.fetch ?? globalFetch, "fetch");
    this.#discoveryAt = checks.flag(discover, "discover") ? 0 : Infinity;
    this.#discoveredAt = this.#discoveryAt;
    const calls = Number(checks.integer(rest.maxConnections ?? USUAL_CONNECTIONS, "maxConnections", 1n, 65_535n));
    const lanes = Object.entries({ call: calls, wait: calls, ...LANE_PLACES });
    this.#lanes = Object.fromEntries(lanes.map(([lane, places]) => [lane, new Gate(places)]));
    this.timeoutMs = checks.milliseconds(timeout, "timeout", 1, 2 ** 30);
    this.#token = new Token(token, this.timeoutMs / 2);
    this.heartbeatMs = checks.milliseconds(heartbeat, "heartbeat", 1000, 300_000);
    this.maxValue = Number(checks.integer(rest.maxValue ?? 8 << 20, "maxValue", 0n, 32n << 20n));
    this.#onWarning = checks.callback(rest.onWarning ?? warn, "onWarning");
    this.nodes = this.seeds.map((url) => new Node(url, this.#send));
    this.current = this.nodes[0];
    const { straightToLeaders = false, zone = "" } = rest;
    if (checks.flag(straightToLeaders, "straightToLeaders")) {
      this.#leaders = new Leaders(
        (node) => this.#attempt(node, { method: "GET", path: "/ring/led", isHint: true }, Infinity, REFRESH_MS),
        (message) => this.warn(message),
      );
    }
    if (checks.text(zone, "zone")) {
      /** @type {(node: Node, path: string) => Promise<Answer>} */
      const ask = (node, path) => this.#attempt(node, { method: "GET", path, isHint: true }, Infinity, CHECK_MS);
      /** @param {Node} node */
      const list = async (node) => {
        const answer = await ask(node, "/nodes");
        return { nodes: [], ...jsonOf(answer), urls: this.urlsIn(answer) };
      };
      this.zone = new Zone(zone, { list, ask }, (message) => this.warn(message));
    }
  }

  async close() {
    this.isClosed = true;
    this.#closing.notify();
    for (const node of this.nodes) node.abort("the client is closed");
    await Promise.all([...this.resources].map((resource) => resource.close()));
  }

  /** @param {string} message */
  warn(message) {
    try {
      this.#onWarning(message);
    } catch (error) {
      // No call that has succeeded, and no renewal, may fail for this.
      warn(`${message}; and onWarning has thrown ${error}`);
    }
  }

  /**
   * Returns the error of a write in doubt. A repeat with its key is in doubt, too, until a shard decides it.
   * @type {(cause: unknown, request: Request) => QuoringError}
   */
  doubt(cause, request) {
    const { key } = request;
    this.#births.keep(request);
    if (key && this.#doubted.push(key) > MAX_DOUBTED_KEYS) this.#doubted.shift();
    return failures.unknown(cause, key);
  }

  /** When the queue of calls, or any line, has last moved on. */
  get servedAt() {
    return Math.max(this.#lanes.call.movedAt, this.lines.servedAt);
  }

  /** Whether the request of a function may have to wait for a connection. */
  get isCrowded() {
    return this.#lanes.call.isCrowded(this.functions);
  }

  /** Returns the node that a call begins with. The calls that have found it silent may have been aborted. */
  firstNode() {
    if (this.current.silentAt > this.current.heardAt) {
      const usable = this.nodes.filter((node) => node === this.current || node.foreignUntil <= now());
      this.current = usable.reduce((best, other) => (other.silentAt < best.silentAt ? other : best));
    }
    const fit = this.zone?.fit(this.nodes);
    if (fit?.length && !fit.includes(this.current)) this.current = fit[0];
    return this.current;
  }

  /** @type {(at: number, signal?: AbortSignal) => Promise<void>} Waits until a time, the signal, or `close`. */
  async pauseUntil(at, signal) {
    if (!this.isClosed) await this.#closing.wait(at - now(), signal);
  }

  /** @param {AbortSignal} [signal] */
  checkOpen(signal) {
    if (signal?.aborted) throw signal.reason;
    if (this.isClosed) throw new QuoringError("the client is closed");
  }

  /** @param {Node} node A retry or a watch may have chosen it before a restore. */
  checkNode(node) {
    if (node.isLeft) throw new Failure(new Unavailable(`the client has left ${node.url}`), "rest", false);
  }

  /** @type {(request: Request, options: import("../types.js").WriteOptions) => Request} Makes a write apply once. */
  keyed(request, { idempotencyKey: key, signal }) {
    request.key = key === undefined ? randomKey() : checks.header(key, "idempotencyKey");
    const isInDoubt = key !== undefined && this.#doubted.includes(key);
    const birth = key === undefined ? undefined : birthIn(key);
    return Object.assign(request, { isWrite: true, isInDoubt, signal, birth, hasOwnKey: key === undefined });
  }

  /** @type {(request: Request) => Promise<Record<string, string>>} */
  async headersOf({ path, key, birth, hasRandomKey, headers: own, signal }) {
    /** @type {Record<string, string>} */
    const headers = { Prefer: hasRandomKey ? "handling=strict, random-key" : "handling=strict", ...own };
    const authorization = await this.#token.header(signal);
    if (authorization) headers.Authorization = authorization;
    if (key) headers["Idempotency-Key"] = key;
    if (birth) headers["Quoring-Birth"] = birth;
    // A proxy may decode this, and then take it for the structure of the path.
    if (path.includes("%2F")) headers["Quoring-Path"] = path;
    return headers;
  }

  /**
   * Lets a request that a node has refused follow a rotation of the token, or leave another cluster.
   * @type {(node: Node, failure: Failure, headers: Record<string, string>) => Promise<Failure>}
   */
  async refusal(node, failure, headers) {
    if (failure.error.kind === failures.OTHER_CLUSTER) {
      if (node.foreignUntil < now()) {
        this.warn(`the client avoids ${node.url}, which belongs to another cluster`);
        this.#discoveryAt = Math.min(this.#discoveryAt, this.#discoveredAt);
      }
      node.foreignUntil = now() + FOREIGN_PAUSE_MS;
    } else if (failure.problem && failure.error.status !== 401) this.hasAnswered = true;
    else if (failure.problem && (await this.#token.mayBeRenewed(headers.Authorization, this.hasAnswered))) {
      failure.remedy = "slow";
    }
    return failure;
  }

  /** @type {(node: Node, request: Request, deadline: number, patienceMs: number) => Promise<Answer>} */
  async #attempt(node, request, deadline, patienceMs) {
    const { method, path, query, body, signal, waitsUntil } = request;
    const headers = await this.headersOf(request);
    if (request.lane !== "revocation") this.checkOpen(signal);
    this.checkNode(node);
    const sent = now();
    const waitMs = Math.ceil(Math.min(Math.max((waitsUntil ?? 0) - sent, 0), WAIT_PER_REQUEST_MS));
    const target = targetOf(path, waitsUntil === undefined ? query : { ...query, wait: `${waitMs}ms` });
    const exchange = new Exchange(node, signal);
    const quietMs = request.isHint ? Infinity : Math.max(PROBE_DELAY_MS, Math.min(waitMs, this.heartbeatMs));
    exchange.expect(quietMs, Math.min(patienceMs + waitMs, deadline - sent));
    /** @type {Answer} */
    let answer;
    try {
      const response = await exchange.begin(target, { method, headers, body });
      answer = { status: response.status, headers: response.headers, body: await bodyOf(response), sent };
    } catch (thrown) {
      const failure = failures.ofSilence(node.url, thrown, exchange.brokenBy);
      exchange.abort("it has failed");
      // A caller may give up before each probe is due. The node owes an answer all the same.
      if (signal?.aborted && !waitMs && node.heardAt < sent && now() > sent + MIN_OWED_MS) node.probe();
      throw failure;
    } finally {
      exchange.end();
    }
    node.heardAt = now();
    if (answer.status >= 500) this.#time.note(answer.headers);
    if (request.isWrite) {
      answer.doubt = (cause) => this.doubt(cause, request);
      this.slots.note(answer, SLOT_HEADER in headers);
    }
    // Every answer of a node has an id, so a proxy's page is never taken for a value.
    const isSuccess = (answer.status < 300 || answer.status === 304) && answer.headers.has("Quoring-Request-Id");
    if (isSuccess || answer.status === 404 || answer.status === 412) this.#token.noteAccepted(sent);
    if (!isSuccess) throw await this.refusal(node, failures.ofAnswer(node.url, answer), headers);
    this.hasAnswered = true;
    request.judge?.(answer);
    return answer;
  }

  /**
   * Returns a successful answer. It throws a `Failure` whose error is the one for the caller, or a signal's reason.
   * @type {(request: Request) => Promise<Answer>}
   */
  async send(request) {
    const { lane = "call", waitsSince = 0, waitsUntil = 0, pollMs = 0, signal, scope = currentScope() } = request;
    let began = now();
    const gate = this.#lanes[lane];
    const ticket = { since: lane === "wait" ? waitsSince : began, call: lane === "call" ? scope?.call : undefined };
    if (scope && request.isWrite) for (const run of scope.runs) run.note(request, this.seeds, scope.isTransaction);
    try {
      if (!gate.tryEnter(ticket)) {
        // A wait without a connection polls instead, at growing distances, so that no wait starves another.
        const pauseMs = Math.min(Math.max(Math.min(began - waitsSince, this.heartbeatMs), pollMs), waitsUntil - began);
        if (lane !== "wait") began = await this.#queue(gate, ticket, request);
        else if (!(await gate.wait(ticket, pauseMs, signal))) {
          return await this.send({ ...request, lane: "poll", waitsUntil: began });
        }
      }
      const answer = await this.#retry(request, began);
      gate.servedAt = now();
      return answer;
    } catch (thrown) {
      if (thrown instanceof Failure && thrown.remedy === "none") gate.servedAt = now();
      if (scope && thrown instanceof Failure && !thrown.error.mayHaveBeenApplied) {
        for (const run of scope.runs) run.spoilers.delete(request);
      }
      throw thrown;
    } finally {
      gate.leave(ticket);
    }
  }

  /**
   * Waits for a connection, and returns from when the request's time counts.
   * @type {(gate: Gate, ticket: import("./gate.js").Ticket, request: Request) => Promise<number>}
   */
  async #queue(gate, ticket, request) {
    const { lane, signal, patienceMs, timeoutMs = this.timeoutMs } = request;
    if (lane === "renewal" && patienceMs) {
      // The renewals ahead may hang on a shard that is down. This lease then takes a connection beyond the bound.
      await gate.waitWhileServed(ticket, patienceMs / 2, signal);
      return now();
    }
    // An attempt that begins just before the deadline would turn "not applied" into "unknown".
    const ms = timeoutMs * 0.9;
    const began = await gate.waitWhileServed(ticket, ms, signal, lane === "revocation" ? ticket.since + ms : Infinity);
    if (began === null) throw this.unsent(request);
    return lane === "revocation" ? ticket.since : began;
  }

  /** @type {(request: Request) => unknown} Returns what a request throws whose wait in a queue has ended. */
  unsent(request) {
    const { signal, isInDoubt } = request;
    const why = "the call was not sent, because the cluster has not served the calls ahead of it in time";
    const cause = signal?.aborted ? signal.reason : new Unavailable(why);
    return isInDoubt ? this.doubt(cause, request) : cause;
  }

  /**
   * Returns whether an answer has come that no outage explains. That of an older node has no time. It fails if the node
   * is down.
   * @type {(node: Node, write: Request, patienceMs: number) => Promise<boolean>}
   */
  async #askForTime(node, { signal }, patienceMs) {
    this.checkOpen(signal);
    this.checkNode(node);
    const exchange = new Exchange(node, signal);
    exchange.expect(PROBE_DELAY_MS, patienceMs);
    try {
      const response = await exchange.begin("/healthz", {});
      this.#time.note(response.headers);
      const answer = { status: response.status, headers: response.headers, body: await bodyOf(response), sent: 0 };
      node.heardAt = now();
      return answer.status < 400 || !failures.isPassing(failures.ofAnswer(node.url, answer).error);
    } catch (thrown) {
      const failure = failures.ofSilence(node.url, thrown, exchange.brokenBy);
      exchange.abort("it has failed");
      this.checkOpen(signal);
      // The write itself has not been sent.
      if (!failure.isInDoubt || failure.remedy === "avoid") throw Object.assign(failure, { isInDoubt: false });
      return false;
    } finally {
      exchange.end();
    }
  }

  /** @type {(request: Request, began: number) => Promise<Answer>} */
  async #retry(request, began) {
    const { isWrite = false, signal, waitsUntil, timeoutMs = this.timeoutMs, patienceMs } = request;
    const deadline = Math.max(began, waitsUntil ?? 0) + timeoutMs;
    const isRepeatable = !isWrite || request.key !== undefined;
    const limitMs = isRepeatable ? (patienceMs ?? timeoutMs / 2) : timeoutMs;
    if (this.zone) await this.zone.follow(this.nodes, timeoutMs, signal);
    // A fit node of the client's zone takes precedence over a leader elsewhere.
    const fit = this.#leaders && this.zone?.fit(this.nodes);
    const near = !isWrite && request.query?.consistency === "stale" ? this.zone?.forStaleRead(this.nodes) : undefined;
    const leader = near ?? this.#leaders?.find(fit?.length ? fit : this.nodes, request);
    let node = leader ?? this.firstNode();
    /** @type {[Schedule?, Failure?]} */
    let [schedule, reported] = [];
    /** @param {Failure} failure */
    const inDoubt = (failure) =>
      Object.assign(failure, request.isInDoubt && { error: this.doubt(failure.error, request) });
    for (;;) {
      const sent = now();
      let failure;
      try {
        if (request.key && !request.birth) {
          if (!this.#time.isKnown()) {
            const isAnswered = await this.#askForTime(node, request, Math.min(TIME_PATIENCE_MS, limitMs / 4));
            // No retry mends a birth from a wrong clock, so the time is worth a second question.
            if (!isAnswered && !schedule && now() + TIME_PATIENCE_MS < deadline) {
              throw new Failure(new Unavailable(`${node.url} does not tell the time`), "rest", false);
            }
            this.#time.noteAsked();
          }
          request.birth = this.#births.get(request) ?? this.#time.birth();
          if (request.hasOwnKey) request.key = keyWith(request.key, request.birth);
        }
        const answer = await this.#attempt(node, request, deadline, limitMs);
        this.#births.drop(request);
        if (schedule) this.#keepUsing(node);
        if (began >= this.#discoveryAt) await this.discover(node, deadline);
        return answer;
      } catch (thrown) {
        if (!(thrown instanceof Failure)) throw request.isInDoubt ? this.doubt(thrown, request) : thrown;
        failure = thrown;
      }
      request.isInDoubt ||= isWrite && failure.isInDoubt;
      const { status } = failure.error;
      // The next attempt throws the signal's reason.
      if (signal?.aborted && !failure.problem) continue;
      if (failure.remedy === "none" || (request.isInDoubt && !isRepeatable)) {
        if (failure.problem && node !== leader) this.#keepUsing(node);
        const isRecorded = status === 404 || status === 412 || (status === 409 && !request.hasLease);
        if (isRecorded) this.#births.drop(request);
        // A client that only polls an absent key gets no other answer.
        if (isRecorded && began >= this.#discoveryAt) await this.discover(node, deadline);
        throw isRepeatable && isRecorded ? failure : inDoubt(failure);
      }
      // What a node has said tells more than the silence of one that is down.
      if (!reported || status || !reported.error.status) reported = failure;
      schedule ??= new Schedule(patienceMs ?? (waitsUntil === undefined ? Infinity : MAX_BACKGROUND_REST_MS));
      const [following, at] = this.passOver(schedule, node, failure);
      // An attempt that the deadline cuts off would turn "not applied" into "unknown". Therefore none begins with less
      // time than the last refusal took.
      const neededMs = timeoutMs / 20 + (status && isWrite && !request.isInDoubt ? now() - sent : 0);
      if (at + neededMs >= deadline || (isWrite && at > began + RETRY_WINDOW_MS)) throw inDoubt(reported);
      await (request.lane === "revocation" ? this.#closing.wait(at - now()) : this.pauseUntil(at, signal));
      node = following;
    }
  }

  /** @type {(request: Request) => Promise<Answer>} Works as `send`, and throws the error. */
  call(request) {
    return this.send(request).catch(throwError);
  }

  /**
   * Works as `call` for a long poll, and goes on through an outage until the poll's end.
   * @type {(request: Request, since: number, until: number) => Promise<Answer>}
   */
  async endure(request, since, until) {
    for (;;) {
      const began = now();
      try {
        const waitsUntil = Math.min(until, began + WAIT_PER_REQUEST_MS);
        return await this.call({ ...request, lane: "wait", waitsSince: since, waitsUntil });
      } catch (error) {
        // The reason of a signal may be any error, such as the outage that another call has met.
        if (request.signal?.aborted || !failures.isPassing(error) || !this.hasAnswered || now() >= until) throw error;
        this.warn(`still waiting for ${request.path}: ${error}`);
      }
      await this.pauseUntil(began + failures.MAX_PAUSE_MS, request.signal);
    }
  }

  /**
   * Returns the node to ask after a failure, and when. Other calls begin there, too.
   * @type {(schedule: Schedule, node: Node, failure: Failure) => [Node, number]}
   */
  passOver(schedule, node, failure) {
    if (failure.remedy !== "slow") {
      // The node may come back as part of a restored cluster.
      this.#discoveryAt = Math.min(this.#discoveryAt, this.#discoveredAt + failures.SILENT_PAUSE_MS);
      this.#leaders?.forget(node);
      this.zone?.noteFailure(node, this.nodes);
    }
    const next = schedule.next(this.nodes, node, failure, (other) => this.zone?.rank(other) ?? 0);
    if (this.current === node) this.#keepUsing(next[0]);
    return next;
  }

  /** @param {Node} node */
  #keepUsing(node) {
    if (this.nodes.includes(node)) this.current = node;
  }

  /**
   * Asks a node that has just answered for the other nodes, if that is due.
   * @type {(node: Node, deadline?: number) => Promise<void>}
   */
  async discover(node, deadline = Infinity) {
    const began = now();
    if (began < this.#discoveryAt) return;
    [this.#discoveredAt, this.#discoveryAt] = [began, began + DISCOVERY_MS];
    try {
      await this.#learn(node, deadline);
    } catch (thrown) {
      if (thrown instanceof Failure && thrown.remedy !== "none") this.#discoveryAt = began + failures.SILENT_PAUSE_MS;
      this.warn(`cannot learn the other nodes from ${node.url}: ${thrown instanceof Failure ? thrown.error : thrown}`);
    }
    if (!this.seeds.includes(node.url)) this.#askSeeds();
  }

  /** Asks the given addresses which cluster they lead to. They may be down, so no call waits for this. */
  async #askSeeds() {
    for (const node of this.nodes.slice(0, this.seeds.length)) {
      try {
        return await this.#learn(node, Infinity);
      } catch {
        // The next address may answer.
      }
    }
  }

  /**
   * Takes over a node's list of nodes. Only an address that the user has given may name the cluster.
   *
   * For example, a node advertises 127.0.0.1:7001, where this machine runs another cluster. Requests to that address
   * carry the id from the given address, and are refused. After a restore, the given address names a new id.
   * @type {(node: Node, deadline: number) => Promise<void>}
   */
  async #learn(node, deadline) {
    const answer = await this.#attempt(node, { method: "GET", path: "/nodes" }, deadline, DISCOVERY_TIMEOUT_MS);
    const [found, cluster] = [this.urlsIn(answer), jsonOf(answer).cluster ?? this.#cluster];
    if (cluster !== this.#cluster) {
      if (!this.seeds.includes(node.url)) return;
      this.#cluster = cluster;
      for (const discovered of this.nodes.splice(this.seeds.length)) {
        discovered.isLeft = true;
        discovered.abort("the client has left its cluster");
      }
    }
    // The first addresses stay, because a client may be unable to reach those that the nodes advertise.
    const urls = [...new Set([...this.seeds, ...found])].slice(0, Math.max(MAX_NODES, this.seeds.length));
    const known = new Map(this.nodes.map((other) => [other.url, other]));
    this.nodes = urls.map((url) => known.get(url) ?? new Node(url, this.#send, cluster));
    if (!this.nodes.includes(this.current)) this.current = this.nodes.includes(node) ? node : this.nodes[0];
  }

  /**
   * Reads the answer to `GET /nodes`. A client with TLS sends its token to no node without.
   * @type {(answer: Answer) => string[]}
   */
  urlsIn(answer) {
    const scheme = this.seeds.some((url) => url.startsWith("https:")) ? "https" : "http";
    /** @type {{ addr: string, url?: string }[]} */
    const nodes = jsonOf(answer).nodes;
    return nodes.map(({ addr, url }) => parseUrl(url ?? `${scheme}://${addr}`)).filter((url) => url.startsWith(scheme));
  }
}

/** @type {(thrown: unknown) => never} */
export function throwError(thrown) {
  throw thrown instanceof Failure ? thrown.error : thrown;
}
