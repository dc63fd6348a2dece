// Lets a bounded number of callers in, the oldest first.

import { Notifier, now } from "./time.js";

/**
 * One caller's claim, with which it must always `leave`.
 * @typedef {object} Ticket
 * @property {number} since
 * @property {import("./calls.js").Call} [call] The call of the function on whose behalf the caller waits.
 * @property {Notifier} [admitted]
 */

/** @type {<T>(sorted: T[], isAhead: (item: T) => boolean) => number} Returns the number of items that are ahead. */
export function placeIn(sorted, isAhead) {
  let [low, high] = [0, sorted.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isAhead(sorted[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** @param {Ticket} ticket Otherwise each function of a burst would get one request further before the first ends. */
const ageOf = ({ since, call }) => call?.age ?? since;

export class Gate {
  /** When the cluster has last served a caller inside. */
  servedAt = -Infinity;
  /** When it has last done so while others were waiting. */
  movedAt = -Infinity;
  /** @type {Set<Ticket>} */
  #inside = new Set();
  /** @type {Ticket[]} */
  #queue = [];
  #places;

  /** @param {number} places */
  constructor(places) {
    this.#places = places;
  }

  /** @type {(callers: number) => boolean} Whether there is a queue, or so many callers could form one. */
  isCrowded(callers) {
    return this.#queue.length > 0 || callers > this.#places;
  }

  /** @type {(ticket: Ticket) => boolean} Takes a free place, or else joins the queue. */
  tryEnter(ticket) {
    if (this.#inside.size < this.#places) {
      this.#inside.add(ticket);
      return true;
    }
    const at = placeIn(this.#queue, (other) => ageOf(other) <= ageOf(ticket));
    this.#queue.splice(at, 0, ticket);
    return false;
  }

  /** @type {(ticket: Ticket, ms: number, signal?: AbortSignal) => Promise<boolean>} Waits in the queue. */
  async wait(ticket, ms, signal) {
    ticket.admitted ??= new Notifier();
    await ticket.admitted.wait(ms, signal);
    return this.#inside.has(ticket);
  }

  /**
   * Waits in the queue. Returns from when the caller's time counts, or `null` after that time or the signal.
   *
   * Time counts only since the cluster has last served a caller ahead. For example, 10,000 puts with a timeout of 15 s
   * all succeed at 500 a second. If the cluster is down, they all fail after 15 s.
   * @type {(ticket: Ticket, ms: number, signal?: AbortSignal, until?: number) => Promise<number | null>}
   */
  async waitWhileServed(ticket, ms, signal, until = Infinity) {
    const endWait = ticket.call?.waiting(this);
    try {
      for (;;) {
        const began = Math.max(ticket.since, this.servedAt);
        const leftMs = Math.min(began + ms, until) - now();
        if (leftMs <= 0 || signal?.aborted) return null;
        if (this.#inside.has(ticket)) return began;
        await this.wait(ticket, leftMs, signal);
      }
    } finally {
      endWait?.();
    }
  }

  /** @param {Ticket} ticket */
  leave(ticket) {
    if (!this.#inside.delete(ticket)) {
      this.#queue.splice(this.#queue.indexOf(ticket), 1);
      return;
    }
    const following = this.#queue.shift();
    if (!following) return;
    this.movedAt = this.servedAt;
    this.#inside.add(following);
    following.admitted?.notify();
  }
}
