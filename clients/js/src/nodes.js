// The nodes that a client knows, and how it tells a silent node from a slow one.
//
// A frozen process, or a machine without power, breaks no connection. A short timeout would find it, but would also
// give up requests that a slow cluster is about to answer, and so double its load and hide whether they were applied.
// A client therefore asks a node that keeps it waiting for `/healthz`, and breaks off only if that gets no answer.

import * as checks from "./checks.js";
import { CrossOriginFailure } from "./failures.js";
import { now, onAbort } from "./time.js";

/** A node is probed once a request has waited this long, and the node has answered nothing else meanwhile. */
export const PROBE_DELAY_MS = 500;
/** The time that a node has for a probe. It doubles after each failure, as the network may be that slow. */
const [PROBE_MS, MAX_PROBE_MS] = [750, 6000];
const NODE_URL = /^(?:(https?):\/\/)?([\w.-]+|\[[\da-f:.]+\])(?::(\d{1,5}))?\/?$/i;

/**
 * Returns `SCHEME://HOST:PORT`. A URL needs a scheme or a port, so that no stray word passes for one.
 * @param {unknown} server
 */
export function parseUrl(server) {
  const text = server instanceof URL ? server.href : checks.text(server, "the URL of a node");
  const [, scheme, host, port] = NODE_URL.exec(text.trim()) ?? [];
  const isSecure = scheme?.toLowerCase() === "https";
  const url = `${isSecure ? "https" : "http"}://${host?.toLowerCase()}:${Number(port ?? (isSecure ? 443 : 80))}`;
  try {
    if ((scheme || port) && new URL(url).port !== "0") return url;
  } catch {
    // The message below says more than that of `URL`.
  }
  // What stands before an `@` may be a password.
  const shown = text.replace(/^.*@/s, "…@").slice(0, 100);
  throw new TypeError(`"${shown}" is not the URL of a node: use http://HOST:PORT or https://HOST:PORT`);
}

/** @param {unknown} servers */
export function parseUrls(servers) {
  const listed = typeof servers === "string" ? servers.split(",") : servers instanceof URL ? [servers] : servers;
  if (!Array.isArray(listed)) throw checks.wrongType("the servers", "a URL or an array of URLs", servers);
  if (!listed.length) throw new TypeError("a client needs the URL of at least one node");
  return [...new Set(listed.map(parseUrl))];
}

export class Node {
  heardAt = 0;
  /** When the node has last failed a probe. */
  silentAt = -Infinity;
  /** Until when the address is avoided, because it has led to another cluster. */
  foreignUntil = 0;
  /** Whether the client has left the cluster that it has learnt this address from. */
  isLeft = false;
  /** @type {Set<Exchange>} */
  exchanges = new Set();
  /** Whether a page of another origin has ever been allowed to read an answer. */
  hasAllowedPage = false;
  #probeMs = PROBE_MS;
  #isProbing = false;

  /**
   * @param {string} url
   * @param {typeof fetch} send
   * @param {string} [cluster] The id that every request to this address carries.
   */
  constructor(url, send, cluster) {
    this.url = url;
    this.send = send;
    this.cluster = cluster;
    const origin = globalThis.location?.origin;
    /** The origin of the web page that this client runs in, unless that is the node's own. */
    this.page = origin && origin !== new URL(url).origin ? origin : null;
  }

  /** Breaks off all exchanges with the node, unless it answers a probe. */
  async probe() {
    if (this.#isProbing) return;
    this.#isProbing = true;
    this.#probeMs = this.heardAt > this.silentAt ? PROBE_MS : Math.min(2 * this.#probeMs, MAX_PROBE_MS);
    const [began, probe] = [now(), new Exchange(this)];
    try {
      probe.expect(Infinity, this.#probeMs);
      await (await probe.begin("/healthz", {})).arrayBuffer();
    } catch {
      // A node that stops refuses new connections while it finishes its requests, so only silence counts.
    }
    probe.end();
    this.#isProbing = false;
    if (!probe.brokenBy || this.heardAt > began) {
      this.heardAt = now();
    } else {
      this.silentAt = now();
      this.abort("it does not even answer a probe");
    }
  }

  /** @param {string} why */
  abort(why) {
    for (const exchange of this.exchanges) exchange.abort(why);
  }
}

/** A request to one node, and its answer, for as long as the client waits for them. */
export class Exchange {
  /** @type {string | null} Why the client has broken the exchange off. */
  brokenBy = null;
  #controller = new AbortController();
  /** @type {number | undefined} */
  #timer;
  #node;
  #undo;

  /**
   * @param {Node} node
   * @param {AbortSignal} [signal]
   */
  constructor(node, signal) {
    this.#node = node;
    this.#undo = onAbort(signal, () => this.abort("the call was aborted"));
    node.exchanges.add(this);
  }

  /** @type {(target: string, init: RequestInit) => Promise<Response>} */
  begin(target, init) {
    const { url, send, cluster, page } = this.#node;
    if (cluster) init.headers = { ...init.headers, "Quoring-Cluster": cluster };
    const { signal } = this.#controller;
    const response = send(url + target, { ...init, cache: "no-store", redirect: "manual", signal });
    return page ? this.#acrossOrigins(response, page) : response;
  }

  /**
   * A browser reports a refusal by CORS as it reports a node that is down. But only a node that is up answers a request
   * whose answer the page does not read. Once a node has allowed the page, a proxy's error page is the likelier cause.
   * @type {(response: Promise<Response>, page: string) => Promise<Response>}
   */
  async #acrossOrigins(response, page) {
    const [node, { url, send }, { signal }] = [this.#node, this.#node, this.#controller];
    /** @type {(mode: RequestMode) => Promise<boolean>} */
    async function answers(mode) {
      try {
        await send(`${url}/healthz`, { mode, cache: "no-store", signal });
        return true;
      } catch {
        return false;
      }
    }
    try {
      const readable = await response;
      node.hasAllowedPage = true;
      return readable;
    } catch (thrown) {
      if (this.brokenBy || /** @type {Error} */ (thrown)?.name !== "TypeError") throw thrown;
      const isRefused = !node.hasAllowedPage && (await answers("no-cors")) && !(await answers("cors"));
      throw new CrossOriginFailure(/** @type {Error} */ (thrown), page, isRefused && !this.brokenBy);
    }
  }

  /**
   * Has the node probed after each `quietMs` of silence, and breaks off after `limitMs`.
   * @type {(quietMs: number, limitMs: number) => void}
   */
  expect(quietMs, limitMs) {
    const deadline = now() + limitMs;
    const check = () => {
      const [at, node] = [now(), this.#node];
      if (at >= deadline - 1) return this.abort("timed out");
      const quietLeftMs = node.heardAt + quietMs - at;
      if (quietLeftMs <= 1) node.probe();
      this.#timer = setTimeout(check, Math.min(quietLeftMs > 1 ? quietLeftMs : quietMs, deadline - at));
    };
    this.rest();
    this.#timer = setTimeout(check, Math.min(quietMs, limitMs));
  }

  /** Expects nothing for now. The time that an application spends on events is no silence. */
  rest() {
    clearTimeout(this.#timer);
  }

  /** @param {string} why */
  abort(why) {
    this.brokenBy ??= why;
    this.#controller.abort();
  }

  end() {
    this.rest();
    this.#undo();
    this.#node.exchanges.delete(this);
  }
}
