// The reads that a view shows. A stale one is repeated behind its old result, and only while it is shown.

import { isLasting } from "../base/api.js";
import { redraw } from "../base/dom.js";

/** The changes of this time share one read. */
const GATHER_MS = 100;
/** The pause between reads grows with their duration, so that a busy table is not counted without end. */
const [PAUSE_MS, PAUSE_PER_DURATION] = [1000, 4];

/** The latest call of each function of the store. */
const reads = new Map();

function schedule(state) {
  if (!state.isStale || state.attempt) return;
  function wake() {
    state.isDue = true;
    redraw();
  }
  state.timer = setTimeout(wake, Math.max(GATHER_MS, state.restsUntil - performance.now()));
}

async function load(state, cursor, { isRepeat = false } = {}) {
  clearTimeout(state.timer);
  const [attempt, beganAt] = [state.read(...state.args, cursor), performance.now()];
  Object.assign(state, { attempt, isStale: false, isDue: false });
  const { result = null, error } = await attempt.then((result) => ({ result }), (error) => ({ error }));
  if (attempt !== state.attempt) return;
  const pauseMs = Math.max(isRepeat ? PAUSE_MS : 0, PAUSE_PER_DURATION * (performance.now() - beganAt));
  const isRefused = Boolean(error) && isLasting(error);
  Object.assign(state, { attempt: null, restsUntil: performance.now() + pauseMs, isRefused });
  if (isRepeat && error && !isRefused) Object.assign(state, { isStale: true, failure: error.message });
  else Object.assign(state, { cursor, result, note: error?.message, failure: null });
  schedule(state);
  redraw();
}

/**
 * Returns the state of `read(...args)`, and begins it if the arguments are new. It has the `result` at `cursor`
 * or else a `note`, the `failure` of the last repeat, and `load(cursor)`.
 */
export function reading(read, ...args) {
  const key = JSON.stringify(args);
  if (reads.get(read)?.key !== key) {
    const fresh = { read, args, key, note: "Loading…", load: (cursor) => load(fresh, cursor) };
    reads.set(read, fresh);
    fresh.load();
  }
  const state = reads.get(read);
  // A dialog gives the focus back to the button that has opened it, so that button must stay.
  if (state.isDue && !document.hidden && !document.querySelector("dialog[open]")) {
    load(state, state.cursor, { isRepeat: true });
  }
  return state;
}

/** Has the reads repeated for which `isAffected(read, args)` holds. Each refusal is a line in the audit log. */
export function markStale(isAffected = () => true) {
  for (const state of reads.values()) {
    if (state.isStale || state.isRefused || !isAffected(state.read, state.args)) continue;
    state.isStale = true;
    schedule(state);
  }
}

export const reload = () => Promise.all([...reads.values()].map((state) => state.load(state.cursor)));
export const forgetReads = () => reads.clear();
