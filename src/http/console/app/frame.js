// What surrounds every view: the header, the line with the cluster's health, and the form to sign in.

import { canSignOut, may, now, session, signIn, signOut } from "../base/api.js";
import { h } from "../base/dom.js";
import { time } from "../base/format.js";
import { badge, button, changesSwitch, field, submitting } from "../base/parts.js";
import { coordinatorsOf, findings, isDiagnosed, live, pageOf } from "../cluster/live.js";
import { health } from "../cluster/reading.js";

const THEME = "quoring.theme";
const MAX_OTHER_NODES = 3;
/** An older state is not shown as the present one, even if no request has failed yet. */
const STALE_MS = 7000;

export function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(THEME) ?? "";
}

/** Switches between the system's theme and the other one. */
function toggleTheme() {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  localStorage.setItem(THEME, localStorage.getItem(THEME) === other ? "" : other);
  applyTheme();
}

const brand = (name) => h("h1.brand", h("strong", "Quoring"), h("span", name));

export const header = (links) => h("header.top",
  brand(live.cluster?.name),
  h("nav", { "aria-label": "Views" }, links),
  h("div.tools",
    changesSwitch(),
    canSignOut() && button("Sign out", signOut, { title: session.token && `Signed in as ${session.token.name}` }),
    button(null, toggleTheme, { class: "theme", "aria-label": "Dark or light", title: "Dark or light" })));

/** A page may ask only its own node, so the user has to go to another one. */
function otherNodes(cluster) {
  const nodes = [...cluster.workers.filter((worker) => worker.joined && worker.active), ...coordinatorsOf(cluster)];
  const pages = [...new Set(nodes.map(pageOf))].filter((page) => page !== `${location.origin}/`);
  const link = (page) => [" ", h("a", { href: page + location.hash }, page.split("/")[2])];
  return pages.length > 0 && [" Try", pages.slice(0, MAX_OTHER_NODES).map(link)];
}

export const isStale = () => live.cluster !== null && (live.problem !== null || now() - live.at > STALE_MS);

function status() {
  const { cluster, problem, at } = live;
  if (!may("read")) return ["idle", "This token may not see the cluster's health."];
  // The findings name the cause of which the failed request is only an effect.
  if (isDiagnosed() && findings()[0]?.severity === "critical") {
    return [...health(cluster, findings()), isStale() && ` The grey parts are as of ${time(at)} UTC.`];
  }
  if (!cluster) return problem ? ["bad", problem.message] : health(null, findings());
  if (!isStale()) return health(cluster, isDiagnosed() ? findings() : cluster.findings ?? []);
  const age = `Not updated since ${time(at)} UTC. `;
  return problem ? ["bad", age, problem.message, otherNodes(cluster)] : ["idle", age];
}

/** The line is always there, so that bad news moves nothing. */
export function statusLine() {
  const [level, ...words] = status();
  return h("div.status", { class: level, role: "status", "aria-label": "Health" }, badge(level, words));
}

export const footer = () => h("footer.bottom",
  h("span", location.host, live.cluster && ` · cluster version ${live.cluster.version} · epoch ${live.cluster.epoch}`),
  h("span", h("kbd", "1"), "–", h("kbd", "9"), " views ", h("kbd", "/"), " search"));

export const signInForm = () => h("main.sign-in", { key: "sign-in" },
  h("form.card", { onsubmit: submitting(({ secret }) => signIn(secret.trim())) },
    brand(),
    field("Token", { name: "secret", type: "password", required: true, autofocus: true, pattern: "[ -~]+" },
      "The token stays in this tab. To create a token, run quoring auth token create"),
    !isSecureContext && badge("warn", "This connection is not encrypted."),
    h("button.primary", "Sign in"),
    h("p.error", { role: "alert" }, session.refusal)));
