// Starts the console: chooses the view, polls the cluster, and listens to the keyboard.

import { isRoot, isUnconfirmed, may, mayReadUnder, mayRow, session } from "../base/api.js";
import { dialog } from "../base/dialog.js";
import { h, mount, redraw } from "../base/dom.js";
import { empty } from "../base/parts.js";
import { href, route } from "../base/route.js";
import { backupsView, refreshBackups, refreshSchedule } from "../cluster/backups.js";
import { refreshCharts } from "../cluster/charts.js";
import { keyspacesView, refreshKeyspaces } from "../cluster/keyspaces.js";
import { live, refreshCluster, refreshDiagnosis, refreshEvents } from "../cluster/live.js";
import { nodesView } from "../cluster/nodes.js";
import { overview } from "../cluster/overview.js";
import { refreshShards, shardsView } from "../cluster/shards.js";
import { refreshTokens, tokensView } from "../cluster/tokens.js";
import { refreshRoundTrips } from "../cluster/zones.js";
import { dataView } from "../data/browser.js";
import { unfollow } from "../data/changes.js";
import { consulView } from "../data/consul.js";
import { leasesView } from "../data/leases.js";
import { forgetReads, markStale } from "../data/reads.js";
import { applyTheme, footer, header, isStale, signInForm, statusLine } from "./frame.js";

/** The pause between polls grows with the cluster, as does their cost to the coordinators' leader. */
const [POLL_MS, POLL_MS_PER_SHARD] = [1000, 1];
const pauseMs = () => POLL_MS + POLL_MS_PER_SHARD * (live.cluster?.shards.length ?? 0);

/** How soon the diagnosis follows once the caller's rights are known. */
const FIRST_INSPECTION_MS = 100;

/** The page as it was served. It has the node's own map, which is all there is without coordinators. */
const served = document.querySelector(".served:has([data-addr])");

const uncoordinated = () => empty("This view needs the coordinators.");

/** A view that `standsAlone` also shows something without the cluster's state, if the node has a diagnosis. */
const ofCluster = (view, { standsAlone = false } = {}) => (params) => {
  if (live.cluster) return h("div.stack", { class: isStale() && "stale" }, view(live.cluster, params));
  const isLost = live.problem || live.diagnosis?.findings[0]?.severity === "critical";
  return isLost && (standsAlone && live.diagnosis ? h("div.stack", view(null, params)) : served ?? uncoordinated());
};

const ofNodes = (view) => ofCluster(view, { standsAlone: true });
const ofData = (view) => (params) => session.state === "open" && view(params);

const OBSERVING = { isOffered: () => may("read"), needs: "the permission 'cluster: read'" };
const READING = { isOffered: () => mayRow("read") || mayRow("list") || mayRow("write"), needs: "a permission on data" };
const READING_CONSUL = { isOffered: () => mayReadUnder("consul/"), needs: "permission to read a table consul/NAME" };
const MANAGING = { isOffered: () => isRoot(), needs: "all permissions" };

const refreshOverview = () => Promise.all([refreshShards(), refreshSchedule()]);

const VIEWS = [
  { id: "overview", title: "Overview", draw: ofNodes(overview), refresh: refreshOverview, ...OBSERVING },
  { id: "shards", title: "Shards", draw: ofCluster(shardsView), refresh: refreshShards, ...OBSERVING },
  { id: "nodes", title: "Nodes", draw: ofNodes(nodesView), refresh: refreshRoundTrips, ...OBSERVING },
  { id: "data", title: "Data", draw: ofData(dataView), ...READING },
  { id: "backups", title: "Backups", draw: ofCluster(backupsView), refresh: refreshBackups, ...OBSERVING },
  { id: "leases", title: "Leases", draw: ofData(leasesView), isPolled: true, ...READING },
  { id: "consul", title: "Consul", draw: ofData(consulView), isPolled: true, ...READING_CONSUL },
  { id: "tokens", title: "Tokens", draw: ofCluster(tokensView), refresh: refreshTokens, ...MANAGING },
  { id: "keyspaces", title: "Keyspaces", draw: ofCluster(keyspacesView), refresh: refreshKeyspaces, ...OBSERVING },
];

const viewOf = (id) => VIEWS.find((view) => view.id === id);
const currentView = () => viewOf(route().view) ?? viewOf(may("read") ? "overview" : "data");

let shownView = null;

function page() {
  const view = session.state === "signed-out" ? null : currentView();
  if (view !== shownView) {
    unfollow();
    forgetReads();
    shownView = view;
  }
  // An open dialog stays, so that a draft can still be copied.
  if (!view) return [signInForm(), dialog()];
  const link = ({ id, title }) => h("a", { href: href(id), "aria-current": id === view.id && "page" }, title);
  const refusal = () => (isUnconfirmed() ? uncoordinated() : empty(`This view needs a token with ${view.needs}.`));
  const content = view.isOffered() ? view.draw(route().params) : refusal();
  return [
    header(VIEWS.filter((view) => view.isOffered()).map(link)),
    h("main", statusLine(), h("div.stack", { key: view.id }, content)),
    content && footer(),
    dialog(),
  ];
}

/** Fetches what the view needs beside the cluster's state, one request at a time. */
async function refreshView() {
  const view = currentView();
  if (!view.refresh || view.isRefreshing || !live.cluster || live.problem || !view.isOffered()) return;
  view.isRefreshing = true;
  await view.refresh();
  view.isRefreshing = false;
  redraw();
}

async function poll() {
  try {
    if (document.hidden || session.state === "signed-out") return;
    if (currentView().isPolled) markStale();
    await refreshCluster();
    if (live.cluster) document.title = `${live.cluster.name} · Quoring`;
    redraw();
    refreshView();
  } finally {
    setTimeout(poll, pauseMs());
  }
}

/** Polls what needs no coordinators. In an outage, it must not wait for the requests that do. */
async function inspect() {
  const isKnown = session.state === "open" || isUnconfirmed();
  try {
    if (document.hidden || !isKnown || !may("read")) return;
    const isOverview = currentView().id === "overview";
    await Promise.all([refreshDiagnosis(), isOverview && refreshEvents(), isOverview && refreshCharts()]);
    redraw();
  } finally {
    setTimeout(inspect, isKnown ? pauseMs() : FIRST_INSPECTION_MS);
  }
}

addEventListener("hashchange", () => {
  redraw();
  refreshView();
});

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open], input:focus")) return;
  const view = VIEWS[event.key - 1];
  const search = event.key === "/" && document.querySelector("[type=search]");
  if (view?.isOffered()) location.hash = href(view.id);
  if (search) search.focus();
  if (view || search) event.preventDefault();
});

document.addEventListener("visibilitychange", () => {
  if (document.hidden) unfollow();
  redraw();
});
// A link from another site arrives with an empty query: see `cors::rejection`.
history.replaceState(null, "", `/${location.hash}`);
applyTheme();
document.querySelector(".unloaded")?.remove();
mount(page);
poll();
inspect();
