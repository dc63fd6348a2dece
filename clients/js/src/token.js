// The value of `Authorization`, and its replacement after a rotation.

import * as checks from "./checks.js";
import { Unavailable } from "./errors.js";
import { Notifier, now, unlessAborted } from "./time.js";

/**
 * How long a client waits for a new secret once its old one is refused. A file may follow a rotation late. But the
 * token may also be revoked, which has ended its locks.
 */
const ROTATION_MS = 3000;

/** A refused request waits this long for the token's function. One that hangs must not hide the loss of a lock. */
const ASKING_WAIT_MS = 100;

/** @param {unknown} secret */
function headerOf(secret) {
  const word = checks.text(secret, "a token", 4096).trim();
  if (!/^[!-~]+$/.test(word)) {
    throw new RangeError("a token is one word of printable ASCII, as quoring auth has printed it");
  }
  return `Bearer ${word}`;
}

/** @type {(ms: number, source: () => string | Promise<string>) => Promise<string>} */
const within = (ms, source) =>
  new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Unavailable(`the token's function has not returned in ${ms} ms`)), ms);
    Promise.resolve().then(source).then(resolve, reject).finally(() => clearTimeout(timer));
  });

export class Token {
  /** @type {string | undefined} */
  #header;
  /** @type {(() => Promise<string>) | undefined} */
  #source;
  /** @type {number | null} */
  #refusedAt = null;
  #lastRefusedAt = -Infinity;
  #isAsking = false;
  #answered = new Notifier();

  /**
   * @param {import("../types.js").ConnectOptions["token"]} token
   * @param {number} timeoutMs The time that a function has for its secret.
   */
  constructor(token, timeoutMs) {
    if (typeof token === "function") this.#source = () => within(timeoutMs, token);
    else if (token !== undefined) this.#header = headerOf(token);
  }

  /** @param {AbortSignal} [signal] */
  async header(signal) {
    if (this.#source) this.#header ??= headerOf(await unlessAborted(this.#source(), signal));
    return this.#header;
  }

  /**
   * Asks for a new secret after a 401, and returns whether another attempt may succeed.
   * @type {(refused: string | undefined, hasWorked: boolean) => Promise<boolean>}
   */
  async mayBeRenewed(refused, hasWorked) {
    if (!this.#source) return false;
    const began = now();
    const isFirst = began > this.#lastRefusedAt + ROTATION_MS;
    this.#lastRefusedAt = began;
    if (this.#header === refused) {
      this.#refusedAt ??= began;
      if (!this.#isAsking) this.#ask(this.#source);
      await this.#answered.wait(ASKING_WAIT_MS);
      // A slow function gets its time again after a pause, as its secret may be new by now.
      if (isFirst && this.#isAsking) this.#refusedAt = began;
    }
    if (this.#header !== refused) return true;
    return (hasWorked || this.#isAsking) && now() < (this.#refusedAt ?? now()) + ROTATION_MS;
  }

  /** @param {number} sent When a request was sent that a node has accepted. */
  noteAccepted(sent) {
    if (this.#refusedAt !== null && sent > this.#refusedAt) this.#refusedAt = null;
  }

  /** @param {() => Promise<string>} source */
  async #ask(source) {
    this.#isAsking = true;
    try {
      const header = headerOf(await source());
      if (header !== this.#header) [this.#header, this.#refusedAt] = [header, null];
    } catch {
      // A file may be in the middle of being replaced.
    }
    this.#isAsking = false;
    this.#answered.notify();
  }
}
