// Starts the console: chooses the view, polls the cluster, and listens to the keyboard.

import { may, session } from "../base/api.js";
import { dialog } from "../base/dialog.js";
import { h, mount, redraw } from "../base/dom.js";
import { empty } from "../base/parts.js";
import { href, route } from "../base/route.js";
import { backupsView, refreshBackups } from "../cluster/backups.js";
import { live, refreshCluster } from "../cluster/live.js";
import { nodesView } from "../cluster/nodes.js";
import { overview } from "../cluster/overview.js";
import { refreshShards, shardsView } from "../cluster/shards.js";
import { dataView } from "../data/browser.js";
import { unfollow } from "../data/changes.js";
import { consulView } from "../data/consul.js";
import { leasesView } from "../data/leases.js";
import { forgetReads, markStale } from "../data/reads.js";
import { applyTheme, footer, header, isStale, signInForm, statusLine } from "./frame.js";

/** The pause between polls grows with the cluster, as does their cost to the coordinators' leader. */
const [POLL_MS, POLL_MS_PER_SHARD] = [1000, 1];

/** The page as it was served. It has the node's own map, which is all there is without coordinators. */
const served = document.querySelector(".served:has([data-addr])");

const ofCluster = (view) => (params) => {
  if (!may("read")) return empty("This view takes a token with the right 'cluster: read'.");
  if (!live.cluster) return live.problem && served;
  return h("div.stack", { class: isStale() && "stale" }, view(live.cluster, params));
};

const ofData = (view) => (params) => session.state === "open" && view(params);

const VIEWS = [
  { id: "overview", title: "Overview", draw: ofCluster(overview), refresh: refreshShards },
  { id: "shards", title: "Shards", draw: ofCluster(shardsView), refresh: refreshShards },
  { id: "nodes", title: "Nodes", draw: ofCluster(nodesView) },
  { id: "data", title: "Data", draw: ofData(dataView) },
  { id: "backups", title: "Backups", draw: ofCluster(backupsView), refresh: refreshBackups },
  { id: "leases", title: "Leases", draw: ofData(leasesView), isPolled: true },
  { id: "consul", title: "Consul", draw: ofData(consulView), isPolled: true },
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
  const content = view.draw(route().params);
  return [
    header(VIEWS.map(link)),
    h("main", statusLine(), h("div.stack", { key: view.id }, content)),
    content && footer(),
    dialog(),
  ];
}

/** Fetches what the view needs beside the cluster's state, one request at a time. */
async function refreshView() {
  const view = currentView();
  if (!view.refresh || view.isRefreshing || !live.cluster || live.problem || !may("read")) return;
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
    setTimeout(poll, POLL_MS + POLL_MS_PER_SHARD * (live.cluster?.shards.length ?? 0));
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
  if (view) location.hash = href(view.id);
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
