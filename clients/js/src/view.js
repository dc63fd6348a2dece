// What all calls about data share: the connection, the consistency of reads, and the session.

import { currentScope } from "./calls.js";
import { jsonOf, throwError } from "./connection.js";
import { Failure } from "./failures.js";
import { now } from "./time.js";

/** @typedef {import("./connection.js").Request} Request */
/** @typedef {import("./connection.js").Query} Query */
/** @typedef {import("./failures.js").Answer} Answer */
/** @typedef {{ token: string, turn: import("./gate.js").Gate }} Session */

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
    return this.session ? this.#sendInTurn(request, this.session) : this.connection.send(request);
  }

  /**
   * Each token follows from the one before, so the requests of a session run one at a time.
   * @type {(request: Request, session: Session) => Promise<Answer>}
   */
  async #sendInTurn(request, session) {
    const [{ connection }, { turn }] = [this, session];
    const ticket = { since: now(), call: (request.scope ?? currentScope())?.call };
    try {
      const isIn = turn.tryEnter(ticket) || (await turn.waitWhileServed(ticket, connection.timeoutMs, request.signal));
      if (!isIn) throw connection.unsent(request);
      request.headers = { ...request.headers, "Quoring-Session": session.token };
      const answer = await connection.send(request);
      [session.token, turn.servedAt] = [answer.headers.get("Quoring-Session") ?? session.token, now()];
      return answer;
    } catch (thrown) {
      // A 404 or a 412 has shown something, too, behind which no later read may fall.
      if (thrown instanceof Failure) session.token = thrown.session ?? session.token;
      if (thrown instanceof Failure && thrown.remedy === "none") turn.servedAt = now();
      throw thrown;
    } finally {
      turn.leave(ticket);
    }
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
   * @param {() => number | null} [size] Tells the limit of the next page, if not that of the query.
   * @returns {AsyncGenerator<import("./values.js").Members, void>}
   */
  async *pages(path, query, signal, size) {
    // An older node is to ignore `after` instead of refusing it.
    const headers = query.after ? { Prefer: "handling=lenient" } : undefined;
    let cursor = null;
    do {
      const limit = size?.() ?? query.limit;
      /** @type {Answer | null} */
      const answer = await this.find({ method: "GET", path, query: { ...query, limit, cursor }, headers, signal });
      if (!answer) return;
      const page = jsonOf(answer);
      yield page;
      cursor = page.next;
    } while (cursor);
  }
}
