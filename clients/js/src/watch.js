// A watch: its stream, the next stream when that one fails, and which events may be given to the application.
//
// A stream resumes at its last position, so the events after that position are held back until the next one. For
// example, a write changes three columns, and the connection breaks after two events. The watch drops both, resumes
// before them, and delivers all three once. A snapshot has no position until it is whole, so its events pass at once,
// and a connection that breaks within it causes a `reset`.

import * as checks from "./checks.js";
import { bodyOf, MAX_BACKGROUND_REST_MS, targetOf } from "./connection.js";
import * as failures from "./failures.js";
import { Failure, Schedule } from "./failures.js";
import { Exchange, PROBE_DELAY_MS } from "./nodes.js";
import { now, onAbort } from "./time.js";
import { encode, parse, WatchEvent } from "./values.js";

/** @typedef {import("./nodes.js").Node} Node */
/**
 * @typedef {object} Step
 * @property {WatchEvent | null} event
 * @property {string | null} position The position right after it, if there is one.
 * @property {boolean} [confirms] Whether the stream has caught up, and all its shards answer.
 */
/**
 * @typedef {object} Link One connection of a watch.
 * @property {Exchange} exchange
 * @property {ReadableStreamDefaultReader<Uint8Array>} reader
 * @property {TextDecoder} decoder
 * @property {Record<string, string>} headers
 * @property {number} openedAt
 * @property {boolean} isSynced
 * @property {string} rest
 */

/** The most events that are held back. Nodes give a position far more often. */
const MAX_HELD_CHARACTERS = 64 << 20;
const MAX_EVENT_CHARACTERS = 4 << 20;
const MAX_REFUSAL_BYTES = 1 << 20;
/** A stream is given up once its `progress` is this late, even if its node answers probes. */
const PROGRESS_GRACE_MS = 8000;
/** The same before `synced`, while a snapshot may wait for its turn. */
const SYNC_MS = 60_000;
const USUAL_PROGRESS_MS = 10_000;
const OPTIONS = ["prefix", "key", "table", "column", "snapshot", "after", "values", "signal", "onInterrupt"];

class Delivery {
  /** @type {Step[]} */
  #ready = [];
  #taken = 0;
  /** @type {Step[]} */
  #held = [];
  #heldSize = 0;
  /** Whether events have passed that no position covers. */
  #isAhead = false;

  /**
   * @param {boolean} hasSnapshot
   * @param {string | null} after
   */
  constructor(hasSnapshot, after) {
    this.hasSnapshot = hasSnapshot;
    this.resumeAt = after;
  }

  get hasSteps() {
    return this.#ready.length > 0;
  }

  /** Whether another connection would go on without a reset. */
  get canResume() {
    return Boolean(this.resumeAt) && !this.#isAhead;
  }

  peek() {
    return this.#ready.at(this.#taken);
  }

  take() {
    const step = this.#ready[this.#taken++];
    if (this.#taken === this.#ready.length) [this.#ready, this.#taken] = [[], 0];
    return step;
  }

  /** @type {(step: Step, size: number) => void} */
  receive(step, size) {
    if (!step.event && !step.position) return;
    this.#held.push(step);
    this.#heldSize += size;
    const isInSnapshot = this.hasSnapshot && !this.resumeAt;
    if (!step.position && !this.#isAhead && !isInSnapshot && this.#heldSize <= MAX_HELD_CHARACTERS) return;
    [this.#isAhead, this.resumeAt] = [!step.position, step.position ?? this.resumeAt];
    for (const held of this.#held) this.#ready.push(held);
    [this.#held, this.#heldSize] = [[], 0];
  }

  reset() {
    [this.#held, this.#heldSize, this.#isAhead, this.resumeAt] = [[], 0, false, null];
    this.#ready.push({ event: new WatchEvent("reset"), position: null });
  }

  interrupt() {
    [this.#held, this.#heldSize] = [[], 0];
    // Another snapshot would not tell of the cells that were deleted since the first one showed them.
    if (this.#isAhead) this.reset();
  }
}

export class Watch {
  /** @type {Link | null} */
  #link = null;
  #schedule = new Schedule(MAX_BACKGROUND_REST_MS);
  #notBefore = 0;
  /** @type {number | null} */
  #troubledSince = null;
  /** @type {Promise<void> | null} Callers that wait at once share one read. */
  #advancing = null;
  #closing = new AbortController();
  #undo = () => {};
  #connection;
  #node;
  #path;
  #query;
  #delivery;
  #signal;
  #onInterrupt;

  /**
   * @param {import("./connection.js").Connection} connection
   * @param {import("../types.js").WatchOptions} options
   */
  constructor(connection, options) {
    const { prefix = "", key, table, snapshot = false, after, values = true } = checks.options(options, OPTIONS);
    const { column = table === undefined ? "value" : undefined, signal, onInterrupt = () => {} } = options;
    if (checks.text(prefix, "the prefix") && key !== undefined) throw new TypeError("give either prefix or key");
    this.#path = `/watch/${checks.segment(table === undefined ? "kv" : table, "a table")}`;
    this.#query = {
      prefix: prefix || null,
      row: key === undefined ? null : checks.name(key, "a key"),
      column: column === undefined ? null : checks.name(column, "a column"),
      values: checks.flag(values, "values") ? null : "false",
      start: checks.flag(snapshot, "snapshot") ? "snapshot" : null,
      progress: connection.heartbeatMs === USUAL_PROGRESS_MS ? null : `${connection.heartbeatMs}ms`,
    };
    this.position = after === undefined || after === null ? null : checks.header(after, "a position", 32 << 10);
    this.#delivery = new Delivery(snapshot, this.position);
    this.#onInterrupt = checks.callback(onInterrupt, "onInterrupt");
    this.#connection = connection;
    this.#node = connection.firstNode();
    this.#signal = signal;
    connection.checkOpen();
    connection.resources.add(this);
    this.#undo = onAbort(signal, () => this.close());
  }

  get isSynced() {
    return this.#link?.isSynced ?? false;
  }

  get #isClosed() {
    if (this.#signal?.aborted) throw this.#signal.reason;
    return this.#closing.signal.aborted;
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  /** @returns {Promise<IteratorResult<WatchEvent, undefined>>} */
  async next() {
    for (let step = await this.step(); step; step = await this.step()) {
      if (step.event) return { done: false, value: step.event };
    }
    return { done: true, value: undefined };
  }

  /** @returns {Promise<IteratorResult<WatchEvent, undefined>>} */
  async return() {
    this.close();
    return { done: true, value: undefined };
  }

  async ready() {
    while (!this.#isClosed && !this.#delivery.hasSteps && !this.#delivery.resumeAt) await this.#advance();
    const first = this.#delivery.peek();
    if (first && !first.event?.key) this.position ??= first.position;
    return this;
  }

  close() {
    this.#closing.abort();
    this.#undo();
    this.#connection.resources.delete(this);
    this.#disconnect();
  }

  /** Returns the next event or position, and `null` once the watch is closed. */
  async step() {
    while (!this.#isClosed) {
      if (this.#delivery.hasSteps) {
        const step = this.#delivery.take();
        this.position = step.event?.kind === "reset" ? null : (step.position ?? this.position);
        return step;
      }
      await this.#advance();
    }
    return null;
  }

  #advance() {
    const { zone } = this.#connection;
    const proceed = () => (this.#link ? this.#read(this.#link) : this.#connect());
    this.#advancing ??= (zone ? this.#follow(zone).then(proceed) : proceed())
      .catch((thrown) => this.#fail(thrown))
      .finally(() => {
        this.#advancing = null;
      });
    return this.#advancing;
  }

  /**
   * Lets the watch begin in the client's zone, or return there. It moves only from a position, so it neither loses nor
   * repeats an event. After a failure, the schedule chooses the node instead.
   * @param {import("./zone.js").Zone} zone
   */
  async #follow(zone) {
    const connection = this.#connection;
    await zone.follow(connection.nodes, connection.timeoutMs, this.#closing.signal);
    const moves = this.#link
      ? this.#link.isSynced && this.#delivery.canResume && zone.callsBack(this.#node, connection.nodes)
      : this.#troubledSince === null;
    if (!moves) return;
    this.#disconnect();
    [this.#schedule, this.#node, this.#notBefore] = [new Schedule(MAX_BACKGROUND_REST_MS), connection.firstNode(), 0];
  }

  async #connect() {
    const [connection, node, { signal }] = [this.#connection, this.#node, this.#closing];
    this.#troubledSince ??= now();
    await connection.pauseUntil(this.#notBefore, signal);
    const headers = await connection.headersOf({ method: "GET", path: this.#path, signal });
    connection.checkOpen(signal);
    connection.checkNode(node);
    const exchange = new Exchange(node, signal);
    exchange.expect(PROBE_DELAY_MS, connection.timeoutMs / 2);
    try {
      const target = targetOf(this.#path, { ...this.#query, after: this.#delivery.resumeAt });
      const response = await exchange.begin(target, { headers: { ...headers, Accept: "text/event-stream" } });
      const isStream = response.status === 200 && response.headers.get("Content-Type")?.startsWith("text/event-stream");
      if (!isStream || !response.body) {
        const body = await bodyOf(response, MAX_REFUSAL_BYTES).catch(() => new Uint8Array());
        const answer = { status: response.status, headers: response.headers, body, sent: 0 };
        throw await connection.refusal(node, failures.ofAnswer(node.url, answer), headers);
      }
      const [reader, decoder] = [response.body.getReader(), new TextDecoder()];
      this.#link = { exchange, reader, decoder, headers, openedAt: now(), isSynced: false, rest: "" };
    } catch (thrown) {
      const failure = thrown instanceof Failure ? thrown : failures.ofSilence(node.url, thrown, exchange.brokenBy);
      exchange.abort("it has failed");
      exchange.end();
      throw failure;
    }
    exchange.rest();
    [node.heardAt, connection.hasAnswered] = [now(), true];
    await connection.discover(node);
  }

  /** @param {Link} link */
  async #read(link) {
    const [{ heartbeatMs }, node, { exchange }] = [this.#connection, this.#node, link];
    exchange.expect(heartbeatMs, heartbeatMs + (link.isSynced ? PROGRESS_GRACE_MS : SYNC_MS));
    const { value } = await link.reader.read().catch((thrown) => {
      throw failures.ofSilence(node.url, thrown, exchange.brokenBy);
    });
    exchange.rest();
    if (!value) throw failures.ofSilence(node.url, null, "its stream has ended");
    node.heardAt = now();
    const frames = (link.rest + link.decoder.decode(value, { stream: true })).split("\n\n");
    link.rest = frames.pop() ?? "";
    if (link.rest.length > MAX_EVENT_CHARACTERS) throw failures.ofForeign(node.url, { status: 200, body: value });
    for (const frame of frames) {
      try {
        this.#receive(link, frame);
      } catch (thrown) {
        if (thrown instanceof Failure) throw await this.#connection.refusal(node, thrown, link.headers);
        throw failures.ofForeign(node.url, { status: 200, body: encode(frame) });
      }
    }
  }

  /** @type {(link: Link, frame: string) => void} */
  #receive(link, frame) {
    const fields = new Map();
    for (const line of frame.split("\n")) {
      const colon = line.indexOf(":");
      fields.set(line.slice(0, colon), line.slice(colon + 1).trim());
    }
    const kind = fields.get("event");
    let event = null;
    if (kind === "put" || kind === "delete" || kind === "expire") {
      event = new WatchEvent(kind, parse(fields.get("data")));
    } else if (kind === "synced") {
      [event, link.isSynced, this.#troubledSince] = [new WatchEvent(kind), true, null];
    } else if (kind === "reset") {
      link.isSynced = false;
      this.#delivery.reset();
      return;
    } else if (kind === "problem") {
      const failure = failures.ofProblem(parse(fields.get("data")), Number(fields.get("retry") ?? 0));
      if (failure.remedy === "none" && ![401, 403].includes(failure.error.status ?? 0)) failure.remedy = "rest";
      throw failure;
    }
    const confirms = link.isSynced && (kind === "synced" || kind === "progress");
    this.#delivery.receive({ event, position: fields.get("id") || null, confirms }, frame.length);
  }

  #disconnect() {
    this.#link?.exchange.abort("the watch has left");
    this.#link?.exchange.end();
    this.#link = null;
    this.#delivery.interrupt();
  }

  /**
   * Closes the connection, and throws the error unless another connection is to be tried.
   * @param {unknown} failure
   */
  #fail(failure) {
    const [connection, delivery, at] = [this.#connection, this.#delivery, now()];
    // Nodes that end every stream at once must meet growing pauses.
    if (this.#link && at > this.#link.openedAt + failures.MAX_PAUSE_MS) {
      this.#schedule = new Schedule(MAX_BACKGROUND_REST_MS);
    }
    this.#disconnect();
    if (this.#closing.signal.aborted) return;
    if (!(failure instanceof Failure)) throw failure;
    this.#onInterrupt(failure.error);
    if (failure.error.status === 410 && failure.problem && delivery.resumeAt) return delivery.reset();
    // The events that came before the failure are delivered first. The next connection meets it again.
    if (failure.remedy === "none" && delivery.hasSteps) return;
    if (failure.remedy === "none") this.#notBefore = Infinity;
    else [this.#node, this.#notBefore] = connection.passOver(this.#schedule, this.#node, failure);
    this.#troubledSince ??= at;
    const isOverdue = this.#notBefore > this.#troubledSince + connection.timeoutMs;
    if (this.#notBefore === Infinity || (isOverdue && !connection.hasAnswered)) {
      // A loop of `for await` does not close an iterator that throws.
      this.close();
      throw failure.error;
    }
    if (isOverdue) {
      connection.warn(`the watch is still trying to reconnect: ${failure.error}`);
      this.#troubledSince = at;
    }
  }
}

checks.refuseSurplus(Watch.prototype, { ready: 0 });
