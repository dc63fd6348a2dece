// Lets a call that has just got its turn use the read that another call has under way.
//
// A worker that has committed begins its next call at once, whose first run reads the hot key and joins the line. The
// next in line needs that same read. It may take the answer if the request was sent after its turn became free: that
// read then takes effect within its own call, after its last run, and after the last commit of its line.

import { Notifier } from "./time.js";

/** @type {WeakMap<object, Map<string, { sent: number, ended: Notifier, answer?: unknown }>>} */
const flightsOf = new WeakMap();
let moments = 0;

/** Returns a number that grows with each call. A clock may give two events the same time. */
export const moment = () => ++moments;

/**
 * Returns the answer to an equal read that was sent `after` a moment, if it arrives in time. Otherwise it calls `send`.
 * @template {object} T
 * @param {object} owner Only the reads of one owner are shared.
 * @param {string} name
 * @param {{ after: number, ms: number, signal: AbortSignal | undefined }} joining
 * @param {() => Promise<T>} send
 * @returns {Promise<T>}
 */
export async function shared(owner, name, { after, ms, signal }, send) {
  const newest = flightsOf.get(owner) ?? new Map();
  const other = newest.get(name);
  if (other?.sent > after) {
    await other.ended.wait(ms, signal);
    if (other.answer) return other.answer;
  }
  const own = { sent: moment(), ended: new Notifier() };
  flightsOf.set(owner, newest.set(name, own));
  try {
    return Object.assign(own, { answer: await send() }).answer;
  } finally {
    if (newest.get(name) === own) newest.delete(name);
    own.ended.notify();
  }
}
