// Finds the node that leads the shard that decides a request, so that no node has to forward the request.
//
// The client asks each of its own nodes which arcs it leads, and so never learns of another address. An answer is only
// a hint: any node answers any request, so an outdated one costs a hop and nothing else. No request waits for an
// answer. Requests prompt the questions, because a timer would keep Node running.

import { Failure } from "./failures.js";
import { placeIn } from "./gate.js";
import { lastPosition } from "./positions.js";
import { now } from "./time.js";
import { decode } from "./values.js";

/** @typedef {import("./failures.js").Answer} Answer */
/** @typedef {import("./nodes.js").Node} Node */
/**
 * A node's answer. Its arcs are in order, and each ends before its `end`.
 * @typedef {{ at: number, partitioner: string, arcs: { start: bigint, end: bigint }[] }} Claim
 */
/** @typedef {{ claim: Claim | null, askAt: number }} Said */

/** How often a client in use asks each node, and how long it waits for the answer. */
export const REFRESH_MS = 2000;
/** After a pause, a client must not trust a node that may have gone silent meanwhile. */
const MAX_AGE_MS = 3000;
/** An older node refuses the question, as does any node for a token without the right. Audit logs record each time. */
const REFUSED_PAUSE_MS = 300_000;
const RING_END = 2n ** 64n;

/** @param {unknown} text */
function parsePosition(text) {
  if (typeof text !== "string" || !/^[\da-f]{16}$/i.test(text)) throw new TypeError("a position has 16 hex digits");
  return BigInt(`0x${text}`);
}

/** @type {(answer: Answer) => Claim} It throws if the answer is malformed. */
function claimIn({ body }) {
  /** @type {{ partitioner: string, arcs: { start: unknown, end: unknown }[] }} */
  const led = JSON.parse(decode(body));
  const arcs = led.arcs.map(({ start, end }) => ({ start: parsePosition(start), end: parsePosition(end) || RING_END }));
  return { at: now(), partitioner: led.partitioner, arcs: arcs.sort((one, other) => Number(one.start - other.start)) };
}

/** @type {(claim: Claim, place: bigint) => boolean} */
function covers({ arcs }, place) {
  const begun = placeIn(arcs, ({ start }) => start <= place);
  return begun > 0 && place < arcs[begun - 1].end;
}

/**
 * Returns what a request names if it needs a leader. Any replica answers a read with a weaker consistency.
 * @type {(request: import("./connection.js").Request) => import("./positions.js").Place[] | null}
 */
function placesOf({ path, query, places }) {
  if (places) return places;
  const found = query?.consistency ? null : /^\/(?:kv\/(.+)|data\/[^/]+\/([^/]+))/.exec(path);
  return found && [decodeURIComponent(found[1] ?? found[2])];
}

/** What each node has said. */
export class Leaders {
  /** @type {WeakMap<Node, Said>} */
  #said = new WeakMap();
  #warnAt = -Infinity;
  #ask;
  #warn;

  /**
   * @param {(node: Node) => Promise<Answer>} ask
   * @param {(message: string) => void} warn
   */
  constructor(ask, warn) {
    this.#ask = ask;
    this.#warn = warn;
  }

  /**
   * Returns the node that is known to lead a request's shard, and begins to ask those whose answer is due.
   * @type {(nodes: Node[], request: import("./connection.js").Request) => Node | null}
   */
  find(nodes, request) {
    const named = nodes.length > 1 ? placesOf(request) : null;
    if (!named?.length) return null;
    const at = now();
    /** @type {Map<string, bigint | null>} */
    const places = new Map();
    let leader = null;
    let newest = at - MAX_AGE_MS;
    for (const node of nodes) {
      if (node.foreignUntil > at) continue;
      const said = this.#said.get(node) ?? { claim: null, askAt: at };
      if (said.askAt <= at) {
        said.askAt = at + REFRESH_MS;
        this.#said.set(node, said);
        this.#refresh(node, said);
      }
      const { claim } = said;
      if (!claim || claim.at <= newest || node.silentAt > node.heardAt) continue;
      const place = places.get(claim.partitioner) ?? lastPosition(claim.partitioner, named);
      places.set(claim.partitioner, place);
      if (place !== null && covers(claim, place)) [leader, newest] = [node, claim.at];
    }
    return leader;
  }

  /** @type {(node: Node, said: Said) => Promise<void>} It never throws. */
  async #refresh(node, said) {
    try {
      said.claim = claimIn(await this.#ask(node));
    } catch (thrown) {
      said.claim = null;
      if (!(thrown instanceof Failure) || (thrown.error.status !== 403 && thrown.error.status !== 404)) return;
      said.askAt = now() + REFUSED_PAUSE_MS;
      if (this.#warnAt > now()) return;
      this.#warnAt = said.askAt;
      this.#warn(`requests do not go straight to leaders: ${thrown.error}`);
    }
  }

  /** @type {(node: Node) => void} Sends no more requests to a node that has failed, until it answers again. */
  forget(node) {
    const said = this.#said.get(node);
    if (said) said.claim = null;
  }
}
