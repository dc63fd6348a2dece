// Long polls of a cell or a lock.

import { QuoringError } from "./errors.js";
import { FIRST_PAUSE_MS } from "./failures.js";
import { now } from "./time.js";

/**
 * Reads a resource as soon as its entity tag is not the known one, where 0 stands for its absence. Returns `null` if
 * the resource is gone.
 * @param {import("./connection.js").Connection} connection
 * @param {string} path
 * @param {bigint} known
 * @param {AbortSignal} [signal]
 */
export async function untilChanged(connection, path, known, signal) {
  const request = { method: "GET", path, headers: known ? { "If-None-Match": `"${known}"` } : undefined, signal };
  for (const since = now(); ; ) {
    const began = now();
    try {
      const answer = await connection.endure(request, since, Infinity);
      if (answer.status !== 304) return answer;
    } catch (error) {
      if (!(error instanceof QuoringError) || error.kind !== "not-found") throw error;
      if (known) return null;
    }
    // A node that stops answers at once, so requests keep a distance.
    await connection.pauseUntil(began + FIRST_PAUSE_MS, signal);
  }
}
