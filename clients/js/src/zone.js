// Finds the nodes of the zone that a client prefers, and tells which of them are fit for requests.
//
// The client asks each of its own nodes for that node's zone, because an address that the user has given may be a
// tunnel or another name, which no list of the cluster has. An answer is only a hint: any node answers any request.
// Requests prompt the checks, because a timer would keep Node running.
//
// The nodes of a zone share their links, so a failure at one of them makes all unfit until they pass a check. A renewal
// would otherwise wait for each node of a zone that is cut off, and lose its lock meanwhile.

import { Notifier, now } from "./time.js";

/** @typedef {import("./nodes.js").Node} Node */
/** @typedef {{ zone?: string, nodes: { zone?: string }[], urls: string[] }} Listed An older node names no zones. */
/** @typedef {{ list(node: Node): Promise<Listed>, ask(node: Node, path: string): Promise<unknown> }} Questions */

/** How long the client waits for each answer of a check. */
export const CHECK_MS = 2000;
const RECHECK_MS = 60_000;
/** A node that has failed is checked after this time. It doubles, as each return to a failing node delays calls. */
const [FIRST_REST_MS, MAX_REST_MS] = [1000, 8000];
/** How long the first calls wait for a fit node. A mirror would otherwise fetch its snapshot from another zone. */
const FIRST_WAIT_MS = 500;
/** The ranks of nodes. A fit node is in the zone, was ready at its last check, and none there has failed since. */
const [FIT, OTHER, FAILED] = [0, 1, 2];

class Known {
  rank = OTHER;
  isInZone = false;
  /** Whether the cluster lists this address. Any other may be a load balancer, whose next request goes elsewhere. */
  isListed = false;
  /** Whether the node has named its zone in its last check. */
  answers = false;
  isChecked = false;
  checkAt = -Infinity;
  restMs = FIRST_REST_MS;

  fail() {
    [this.rank, this.checkAt, this.restMs] = [FAILED, now() + this.restMs, Math.min(2 * this.restMs, MAX_REST_MS)];
  }
}

/** What the checks have found. */
export class Zone {
  /** @type {WeakMap<Node, Known>} */
  #known = new WeakMap();
  #checked = new Notifier();
  /** @type {number | undefined} */
  #waitsUntil;
  #hasWarned = false;
  #name;
  #questions;
  #warn;

  /**
   * @param {string} name
   * @param {Questions} questions
   * @param {(message: string) => void} warn
   */
  constructor(name, questions, warn) {
    this.#name = name;
    this.#questions = questions;
    this.#warn = warn;
  }

  /** @param {Node} node */
  #of(node) {
    let known = this.#known.get(node);
    if (!known) {
      known = new Known();
      this.#known.set(node, known);
    }
    return known;
  }

  /** @param {Node} node */
  rank(node) {
    return node.silentAt > node.heardAt ? FAILED : this.#of(node).rank;
  }

  /** @param {Node[]} nodes */
  fit(nodes) {
    const fit = nodes.filter((node) => this.rank(node) === FIT);
    const listed = fit.filter((node) => this.#of(node).isListed);
    return listed.length ? listed : fit;
  }

  /**
   * Returns a node of the zone that answers, while none is fit. Stale reads need no other zone.
   * @param {Node[]} nodes
   */
  forStaleRead(nodes) {
    if (this.fit(nodes).length) return undefined;
    return nodes.find((node) => this.#of(node).isInZone && this.#of(node).answers && node.silentAt <= node.heardAt);
  }

  /** @type {(node: Node, nodes: Node[]) => boolean} Whether a stream from this node is to move into the zone. */
  callsBack(node, nodes) {
    const [best] = this.fit(nodes);
    const { isInZone, isListed } = this.#of(node);
    return best !== undefined && (!isInZone || (!isListed && this.#of(best).isListed));
  }

  /**
   * Begins the checks that are due. Only the first calls wait, each for a small part of its timeout at most.
   * @type {(nodes: Node[], timeoutMs: number, signal?: AbortSignal) => Promise<void>}
   */
  async follow(nodes, timeoutMs, signal) {
    // A single node leaves no choice.
    if (nodes.length < 2) return;
    this.#beginChecks(nodes);
    this.#waitsUntil ??= now() + FIRST_WAIT_MS;
    const until = Math.min(this.#waitsUntil, now() + timeoutMs / 4);
    while (now() < until && !signal?.aborted) {
      if (this.fit(nodes).length || nodes.every((node) => this.#of(node).isChecked)) return;
      await this.#checked.wait(until - now(), signal);
    }
  }

  /** @param {Node[]} nodes */
  #beginChecks(nodes) {
    const at = now();
    for (const node of nodes) {
      // The calls that have found the node silent may have been aborted.
      if (this.#of(node).rank === FIT && node.silentAt > node.heardAt) this.#fail(node, nodes);
    }
    for (const node of nodes) {
      const known = this.#of(node);
      if (known.checkAt > at || node.foreignUntil > at) continue;
      known.checkAt = at + 2 * CHECK_MS;
      this.#check(node, known);
    }
  }

  /** @type {(node: Node, known: Known) => Promise<void>} It never throws. */
  async #check(node, known) {
    let listed;
    try {
      listed = await this.#questions.list(node);
      known.isInZone = listed.zone === this.#name;
      known.isListed = listed.urls.includes(node.url);
      known.answers = true;
      if (known.isInZone) {
        // A node that is cut off from the leaders still lists the nodes, and may even be ready.
        await this.#questions.ask(node, known.rank === FAILED ? "/readyz?check=connected" : "/readyz");
      } else if (!this.#hasWarned && listed.nodes.every((other) => other.zone !== this.#name)) {
        this.#hasWarned = true;
        this.#warn(`${node.url} lists no node in the zone ${JSON.stringify(this.#name)}`);
      }
      if (known.rank !== FAILED) known.restMs = FIRST_REST_MS;
      [known.rank, known.checkAt] = [known.isInZone ? FIT : OTHER, now() + RECHECK_MS];
    } catch {
      known.answers = listed !== undefined;
      known.fail();
    }
    known.isChecked = true;
    this.#checked.notify();
  }

  /** @type {(node: Node, nodes: Node[]) => void} */
  noteFailure(node, nodes) {
    if (this.#of(node).rank !== FIT) return;
    this.#fail(node, nodes);
    this.#beginChecks(nodes);
  }

  /** @type {(node: Node, nodes: Node[]) => void} Lets a node rest, and makes the checks of the other ones due. */
  #fail(node, nodes) {
    this.#of(node).fail();
    for (const known of nodes.map((other) => this.#of(other))) {
      if (known.rank === FIT) [known.rank, known.checkAt] = [FAILED, -Infinity];
    }
  }
}
