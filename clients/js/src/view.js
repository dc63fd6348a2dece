// What all calls about data share: the connection, the consistency of reads, and the session.

import { jsonOf, throwError } from "./connection.js";
import { Failure } from "./failures.js";
import { unlessAborted } from "./time.js";

/** @typedef {import("./connection.js").Request} Request */
/** @typedef {import("./connection.js").Query} Query */
/** @typedef {import("./failures.js").Answer} Answer */
/** @typedef {{ token: string, turn: Promise<unknown> }} Session */

export class View {
  /**
   * @param {import("./connection.js").Connection} connection
   * @param {Query} [freshness] The parameters that ask for the consistency of reads.
   * @param {Session} [session]
   */
  constructor(connection, freshness, session) {
    this.connection = connection;
    this.freshness = freshness;
    this.session = session;
  }

  /** @type {(request: Request) => Promise<Answer>} Returns a successful answer, or throws a `Failure`. */
  send(request) {
    const { connection, session } = this;
    if (!session) return connection.send(request);
    // Each token follows from the one before, so the requests of a session run one at a time.
    const before = session.turn;
    const sent = before.then(() => {
      request.headers = { ...request.headers, "Quoring-Session": session.token };
      return connection.send(request);
    });
    // A 404 or a 412 has shown something, too, behind which no later read may fall.
    const next = sent.then(({ headers }) => headers.get("Quoring-Session"), (failure) => failure?.session);
    session.turn = next.then((token) => {
      session.token = token ?? session.token;
    });
    const own = session.turn;
    // A request that is aborted while it waits for its turn is never sent.
    return unlessAborted(before, request.signal).then(() => own.then(() => sent));
  }

  /** @type {(request: Request) => Promise<Answer>} */
  call(request) {
    return this.send(request).catch(throwError);
  }

  /** @type {(request: Request) => Promise<Answer | null>} Returns `null` if a node says that the thing is missing. */
  find(request) {
    return this.send(request).catch((thrown) => {
      const isMissing = thrown instanceof Failure && thrown.error.kind === "not-found";
      return isMissing && !thrown.error.mayHaveBeenApplied ? null : throwError(thrown);
    });
  }

  /**
   * Yields the pages of a list, and none of a list that does not exist.
   * @param {string} path
   * @param {Query} query
   * @param {AbortSignal} [signal]
   * @returns {AsyncGenerator<import("./values.js").Members, void>}
   */
  async *pages(path, query, signal) {
    let cursor = null;
    do {
      /** @type {Answer | null} */
      const answer = await this.find({ method: "GET", path, query: { ...query, cursor }, signal });
      if (!answer) return;
      const page = jsonOf(answer);
      yield page;
      cursor = page.next;
    } while (cursor);
  }
}
