// The monotonic clock, and waits that a signal ends.

/** In a process that starts from a snapshot, `performance.now()` alone would begin again, and make old times recent. */
export const now = () => performance.timeOrigin + performance.now();

/** A longer timer would fire at once. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/** @type {WeakMap<AbortSignal, Set<() => void>>} Node warns of a signal with more than ten listeners. */
const listenersOf = new WeakMap();

/**
 * Calls a function when a signal is aborted, or at once if it is. Returns what undoes that.
 * @param {AbortSignal | undefined} signal
 * @param {() => void} listener
 * @returns {() => void}
 */
export function onAbort(signal, listener) {
  if (signal?.aborted) listener();
  if (!signal || signal.aborted) return () => {};
  const listeners = listenersOf.get(signal) ?? new Set();
  if (!listenersOf.has(signal)) {
    listenersOf.set(signal, listeners);
    signal.addEventListener("abort", () => {
      for (const call of listeners) call();
    });
  }
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/**
 * Waits for a promise, and throws the signal's reason if that comes first.
 * @type {<T>(promise: Promise<T>, signal: AbortSignal | undefined) => Promise<T>}
 */
export const unlessAborted = (promise, signal) =>
  new Promise((resolve, reject) => {
    promise.then(resolve, reject).finally(onAbort(signal, () => reject(signal?.reason)));
  });

/** Wakes those who wait for something to change. */
export class Notifier {
  /** @type {Set<() => void>} */
  #waiting = new Set();

  notify() {
    for (const wake of this.#waiting) wake();
  }

  /**
   * Waits for the next `notify`, the end of the time, or the signal, whichever comes first. It never throws.
   * @param {number} ms
   * @param {AbortSignal} [signal]
   * @returns {Promise<void>}
   */
  wait(ms, signal) {
    return new Promise((resolve) => {
      if (ms <= 0 || signal?.aborted) return resolve();
      const wake = () => {
        clearTimeout(timer);
        this.#waiting.delete(wake);
        undo();
        resolve();
      };
      const timer = setTimeout(wake, Math.min(ms, MAX_TIMER_MS));
      const undo = onAbort(signal, wake);
      this.#waiting.add(wake);
    });
  }
}
