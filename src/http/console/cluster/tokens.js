// The tokens: list, create, rotate and revoke. A secret is shown once, and is kept nowhere.

import { isRoot, now, request, session } from "../base/api.js";
import { openDialog, queueDialog } from "../base/dialog.js";
import { h } from "../base/dom.js";
import { duration, moment, visibleName } from "../base/format.js";
import { badge, button, card, empty, field, input, table } from "../base/parts.js";
import { poll } from "./live.js";

let listing = { note: "Loading…" };

export async function refreshTokens() {
  listing = await poll("/auth/tokens").catch((problem) => ({ note: problem.message }));
}

const pathOf = (name) => `/auth/tokens/${encodeURIComponent(name)}`;

const hasExpired = ({ expires }) => Boolean(expires) && Date.parse(expires) <= now();

/** A secret gets a dialog of its own, so it also appears if the question was closed before the answer came. */
function showSecret({ name, secret }) {
  const body = h("div.stack",
    h("div.verdict.warn", badge("warn", "Copy the secret now"), h("p", "the cluster cannot show it again.")),
    field(`Secret of ${name}`, { value: secret, readonly: true, onfocus: ({ target }) => target.select() }));
  async function run() {
    await navigator.clipboard.writeText(secret);
    return { done: "The secret is in the clipboard." };
  }
  // Only a secure page has a clipboard.
  queueDialog("The new secret", () => (isSecureContext ? { body, label: "Copy and close", run } : { body }));
}

/** Opens a dialog whose action returns a secret. */
function issue(title, label, body, send) {
  async function run(fields) {
    showSecret(await send(fields));
    refreshTokens();
    return {};
  }
  openDialog(title, () => ({ body, label, run, changes: true }));
}

const choices = (legend, group, rights) => h("div.tools", { role: "group", "aria-label": legend }, h("span", legend),
  rights.map((right) => h("label", input({ type: "checkbox", name: `${group} ${right}` }), ` ${right}`)));

function create() {
  const body = [
    field("Name", { name: "name", required: true }),
    choices("Data permissions", "can", ["read", "write", "list"]),
    field("Table", { name: "table", value: "kv", required: true },
      "A name, or a prefix followed by *. Flat keys are in kv."),
    field("Rows", { name: "rows", value: "*", required: true }, "A name, or a prefix followed by *."),
    choices("Cluster permissions", "cluster", ["read", "operate", "join"]),
    field("Lifetime", { name: "ttl", placeholder: "none" }, "Such as 12h or 90d."),
  ];
  issue("Create a token", "Create", body, (fields) => {
    const checked = (group) =>
      Object.keys(fields).filter((name) => name.startsWith(`${group} `)).map((name) => name.split(" ")[1]);
    const [can, cluster] = ["can", "cluster"].map(checked);
    const rights = [can.length && { table: fields.table, rows: fields.rows, can }, cluster.length && { cluster }];
    if (!rights.some(Boolean)) throw new Error("Choose at least one permission.");
    const token = { name: fields.name.trim(), rights: rights.filter(Boolean), ttl: fields.ttl.trim() || undefined };
    return request("POST", "/auth/tokens", { body: token });
  });
}

const ownNote = (name, effect) => name === session.token?.name && badge("warn", `This is your own token. ${effect}`);

function rotate({ name, expires }) {
  const body = [
    h("p", `The token ${name} gets a new secret, and keeps its permissions.`),
    hasExpired({ expires }) && badge("warn", "It stays expired. To extend it, run quoring auth token update."),
    ownNote(name, "You will have to sign in with the new secret."),
    field("Grace", { name: "grace", value: "1h", required: true },
      "How long the old secret stays valid; 0 ends it now."),
  ];
  issue("Rotate the token", "Rotate", body, ({ grace }) =>
    request("POST", `${pathOf(name)}/rotate?grace=${encodeURIComponent(grace.trim())}`));
}

function revoke({ name }) {
  const hasOtherRoot = listing.tokens.some((token) => token.name !== name && isRoot(token) && !token.expires);
  const body = [
    h("p", `The token ${name} stops working at once, and its leases end. This cannot be undone.`),
    ownNote(name, "You will be signed out."),
    session.token && !hasOtherRoot && h("p", badge("bad", "No other token has all permissions and no expiry."),
      " Afterwards only the file local.token in a node's directory can create tokens, on that node's machine."),
  ];
  async function run() {
    await request("DELETE", pathOf(name));
    await refreshTokens();
    return { done: `The token ${name} is revoked.` };
  }
  openDialog("Revoke the token", () => ({ body, label: "Revoke", run, changes: true }));
}

const describe = ({ cluster, can, table, rows }) => h("p", cluster ? `cluster: ${cluster.join(", ")}` :
  `${visibleName(table)} › ${visibleName(rows ?? "*")}: ${can.join(", ")}`);

function relative(at, otherwise) {
  if (!at) return otherwise;
  const seconds = (Date.parse(at) - now()) / 1000;
  return h("span", { title: moment(at) }, seconds > 1 ? `in ${duration(seconds)}` : `${duration(-seconds)} ago`);
}

const action = (label, open, token) =>
  button(`${label}…`, () => open(token), { "aria-label": `${label} ${token.name}` });

const COLUMNS = {
  Name: ["xxl wide wraps", ({ name }) => h("strong", name)],
  Permissions: ["wide wraps", ({ rights }) => (rights.length ? rights.map(describe) : "none")],
  Expires: ["l", (token) => (hasExpired(token) ? badge("bad", "expired") : relative(token.expires, "never"))],
  "Last used": ["l", ({ last_used }) => relative(last_used, "–")],
  Action: ["actions", (token) => [action("Rotate", rotate, token), action("Revoke", revoke, token)]],
};

export function tokensView() {
  const { tokens = [], note = "There is no token yet." } = listing;
  return [
    !session.token && h("p.notice.warn", "This cluster asks for no token. To change that, run quoring auth enable."),
    card("Tokens", button("Create…", create),
      tokens.length ? table(COLUMNS, tokens, ({ name }) => name) : empty(note)),
  ];
}
