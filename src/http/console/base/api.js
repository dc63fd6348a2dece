// Requests to the public API of the node that served the page, and the session in which they are made.

import { connect } from "../client/index.js";
import { redraw } from "./dom.js";

/** How long a request may take. Large values need more than the node's `request_timeout`. */
const TIMEOUT_MS = 60_000;
const SECRET = "quoring.secret";

/**
 * `state` is `unknown`, `signed-out` or `open`. An open session has a `token` if the cluster asks for one.
 * `isRefused` says that the node has answered the last question for that token with 503.
 */
export const session = { state: "unknown", token: null, allowsChanges: false, refusal: null, isRefused: false };

let clockOffsetMs = 0;

/** Returns the time by the node's clock, to a second: the browser's clock may be anything. */
export const now = () => Date.now() + clockOffsetMs;

/** A failed request. `status` is 0 without an answer; `isUnknown` means that it may have been applied. */
export class Problem extends Error {
  constructor({ status, detail, outcome }) {
    super(detail.replace(/^./, (first) => first.toUpperCase()).replace(/\.?$/, "."));
    this.status = status;
    this.isUnknown = outcome !== "none";
  }
}

/** Returns whether a repeat would fail in the same way. An error without a status is the console's own. */
export const isLasting = ({ status = 400 }) => status >= 400 && status < 500 && status !== 408 && status !== 429;

const authorization = (secret) => secret && { Authorization: `Bearer ${secret}` };

/** Returns the `Problem` of a response, and ends the session if the node does not accept its `secret`. */
function problemOf({ status }, json, secret) {
  const problem = new Problem({ detail: `status ${status}`, ...json, status });
  if (status === 401 && secret === sessionStorage.getItem(SECRET)) {
    sessionStorage.removeItem(SECRET);
    Object.assign(session, { state: "signed-out", token: null, allowsChanges: false });
    if (secret) session.refusal = problem.message;
    redraw();
  }
  return problem;
}

/** Returns the JSON or the text of the response, or throws a `Problem`. */
export async function request(method, path, { body, headers, timeoutMs = TIMEOUT_MS } = {}) {
  const secret = sessionStorage.getItem(SECRET);
  let response, json;
  try {
    response = await fetch(path, {
      method,
      headers: { Prefer: "handling=strict", ...headers, ...authorization(secret) },
      body: JSON.stringify(body),
      cache: "no-store",
      signal: AbortSignal.timeout(timeoutMs),
    });
    const offsetMs = Date.parse(response.headers.get("Date")) + 500 - Date.now();
    if (Math.abs(offsetMs - clockOffsetMs) > 1000) clockOffsetMs = offsetMs;
    const isJson = !response.ok || response.headers.get("Content-Type")?.includes("json");
    json = await (isJson ? response.json() : response.text());
  } catch {
    const detail = response?.ok === false ? `a proxy answers ${response.status}` : "this node does not answer";
    throw new Problem({ status: 0, detail });
  }
  if (response.ok) return json;
  throw problemOf(response, json, secret);
}

/** Keeps a number as its digits if a double cannot hold it, as the flags of Consul's locks. */
const exact = (_, value, { source } = {}) => (typeof value === "number" && value > 2 ** 53 && source) || value;

/** Works as `request` for a read of Consul's API, whose errors are plain text. Returns null if nothing is found. */
export async function requestConsul(method, path, body) {
  const headers = authorization(sessionStorage.getItem(SECRET)) ?? {};
  const options = { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) };
  const { status, text, isTemporary } = await fetch(path, options)
    .then(async (it) => ({ status: it.status, text: await it.text(), isTemporary: it.headers.has("Retry-After") }))
    .catch(() => ({ status: 0, text: "this node does not answer" }));
  if (status === 200 || status === 404) return status === 200 ? JSON.parse(text, exact) : null;
  // That API has no 401, and only this request tells whether the token itself is refused.
  if (status === 403) identify().catch(() => {});
  // It also answers 500 to what our API refuses for good.
  const ownStatus = status === 500 && !isTemporary ? 409 : status;
  throw new Problem({ status: ownStatus, detail: text || `status ${status}`, outcome: "none" });
}

let client = null;

/** Returns the client that follows streams. Signing in or out loads the page anew, so its token never changes. */
export function streamingClient() {
  const token = sessionStorage.getItem(SECRET) ?? undefined;
  client ??= connect(location.origin, { token, heartbeat: "10s", onWarning() {} });
  return client;
}

/** Finds out whether the cluster asks for a token, and what the caller's token allows. */
export async function identify() {
  const token = await request("GET", "/auth/self").catch((problem) => {
    session.isRefused = problem.status === 503;
    if (problem.status !== 404) throw problem;
  });
  Object.assign(session, { state: "open", token, refusal: null });
}

export async function signIn(secret) {
  sessionStorage.setItem(SECRET, secret);
  try {
    // Without coordinators, a node accepts a token only for its diagnosis.
    await identify().catch(async (outage) => {
      if (outage.status !== 503) throw outage;
      await request("GET", "/cluster/diagnosis").catch((it) => Promise.reject(it.status === 403 ? outage : it));
    });
    // A new document keeps nothing of what another token has seen.
    location.reload();
  } catch (problem) {
    sessionStorage.removeItem(SECRET);
    session.refusal = problem.message;
    redraw();
  }
}

/** Returns false if the session is without a token, or has it by a client certificate. */
export const canSignOut = () => Boolean((session.token || isUnconfirmed()) && sessionStorage.getItem(SECRET));

export function signOut() {
  sessionStorage.removeItem(SECRET);
  location.reload();
}

/** Without coordinators, a node tells nobody the rights of a token, and accepts one only for its diagnosis. */
export const isUnconfirmed = () => session.state === "unknown" && session.isRefused;

const grants = (token, test) => token?.rights.some(test) ?? !isUnconfirmed();

/** Returns whether the caller has a right to the cluster. This only spares requests: the node decides. */
export const may = (right, token = session.token) =>
  grants(token, (grant) => grant.cluster?.includes(right)) || (right === "read" && isUnconfirmed());

const matches = (pattern, name) =>
  name === undefined || (pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : pattern === name);

/** Returns whether the caller has a right to a row. An omitted table or row stands for any. */
export const mayRow = (right, table, row, token = session.token) => grants(token, (grant) =>
  grant.can?.includes(right) && matches(grant.table, table) && matches(grant.rows ?? "*", row));

/** Returns whether the caller has a right to all rows that begin with `prefix`. Only a pattern matches a `*`. */
export const mayRows = (right, table, prefix) => mayRow(right, table, `${prefix}*`);

/** Returns whether the caller may read some table whose name begins with `prefix`. */
export const mayReadUnder = (prefix) => grants(session.token, ({ can, table }) =>
  can?.includes("read") && (table.startsWith(prefix) || matches(table, prefix)));

export const isRoot = (token = session.token) => ["read", "operate", "join"].every((right) => may(right, token)) &&
  ["read", "write", "list"].every((right) => mayRow(right, "*", "*", token));
