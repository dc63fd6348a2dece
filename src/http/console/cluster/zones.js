// The zones: what each holds, what its loss would stop, and how far apart they are.

import { now } from "../base/api.js";
import { h } from "../base/dom.js";
import { count, visibleName } from "../base/format.js";
import { badge, card, empty, table } from "../base/parts.js";
import { live, poll } from "./live.js";

/** Older round trips are not shown. */
const ROUND_TRIPS_STALE_MS = 7000;
/** More columns of round trips could not be read. */
const MAX_ZONES_COMPARED = 12;

/** The milliseconds by the key of each pair of zones, and when they were asked for. */
let measured = { trips: new Map(), at: 0 };

const pair = (from, to) => JSON.stringify([from, to]);

/** A failure forgets the numbers; `refreshCluster` reports an outage. */
export async function refreshRoundTrips() {
  if (!(live.cluster.zones?.length > 1)) return;
  const at = now();
  const trips = (await poll("/cluster/zones").catch(() => null))?.round_trips ?? [];
  measured = { trips: new Map(trips.map(({ from, to, ms }) => [pair(from, to), ms])), at };
}

const zoneName = (name) => h("bdi", visibleName(name));

/** The homes come first, in their order. */
function ordered({ zones = [], home_zones: homes = [] }) {
  const rank = ({ name }) => (homes.includes(name) ? homes.indexOf(name) : homes.length);
  return zones.toSorted((a, b) => rank(a) - rank(b));
}

function title(name, { home_zones: homes = [] }) {
  const rank = homes.indexOf(name);
  return [zoneName(name), rank >= 0 && [" ", h("span.tag", rank === 0 ? "home" : `home ${rank + 1}`)]];
}

/** Returns the groups of a table of nodes, or null if the cluster has no zones. */
export function byZone(cluster, zoneOf) {
  if (!cluster?.zones?.length) return null;
  const headings = new Map(ordered(cluster).map(({ name }) => [name, ["Zone ", title(name, cluster)]]));
  headings.set(null, "Without a zone");
  return { headings, of: (node) => (headings.has(zoneOf(node)) ? zoneOf(node) : null) };
}

export const coordinatorZone = (cluster, id) => cluster.coordinator_zones?.[id];

/** Returns how many coordinators of a zone answer, and whether none or all of its nodes do. */
function census({ name, workers, workers_up, coordinators }, cluster) {
  const silent = cluster.coordinators.silent.filter((id) => coordinatorZone(cluster, id) === name).length;
  const [all, up] = [workers + coordinators, workers_up + coordinators - silent];
  return { coordinators_up: coordinators - silent, isSilent: up === 0, isWhole: up === all };
}

function loss({ survives_loss, loss_stops_coordinators, loss_stops_shards }) {
  if (survives_loss) return badge("good", "the cluster survives");
  const shards = loss_stops_shards > 0 && count(loss_stops_shards, "shard");
  const stopped = [loss_stops_coordinators && "the coordinators", shards];
  return badge("warn", `stops ${stopped.filter(Boolean).join(" and ")}`);
}

function state({ isSilent, isWhole }) {
  if (isSilent) return badge("bad", "silent");
  return isWhole ? badge("good", "active") : badge("warn", "partly down");
}

const part = (up, all) => (all ? [up, h("small", ` of ${all}`)] : "–");

function zoneTable(cluster) {
  const zones = ordered(cluster).map((zone) => ({ ...zone, ...census(zone, cluster) }));
  // The setting may list zones that have no row.
  const homes = (cluster.home_zones ?? []).map((name, rank) => [rank > 0 && ", then ", zoneName(name)]);
  return card("Zones", h("small.wraps", homes.length ? ["leaders are kept in ", homes] : "no home is set"), table({
    Zone: ["wide wraps", ({ name }) => h("strong", title(name, cluster))],
    State: ["l", state],
    Workers: ["number m", ({ workers_up, workers }) => part(workers_up, workers)],
    Coordinators: ["number m", ({ coordinators_up, coordinators }) => part(coordinators_up, coordinators)],
    // Nobody can tell what a silent zone leads.
    Leads: ["number s", ({ leaders, isSilent }) => (isSilent ? "–" : leaders)],
    Holds: ["number s", ({ replicas }) => replicas],
    "Loss of the zone": ["xxxl wide wraps", loss],
  }, zones, ({ name }) => name));
}

/** Both ends measure the same link, so one end is enough if this node cannot ask the other. */
function roundTrip(from, to) {
  const { trips, at } = measured;
  const ms = now() - at < ROUND_TRIPS_STALE_MS ? trips.get(pair(from, to)) ?? trips.get(pair(to, from)) : undefined;
  return ms === undefined ? h("span.muted", "unknown") : `${ms.toFixed(ms < 10 ? 1 : 0)} ms`;
}

function roundTripTable({ zones }, names) {
  const row = (from) => h("tr", { key: from },
    h("th", { scope: "row" }, zoneName(from)), names.map((to) => h("td", from !== to && roundTrip(from, to))));
  return card("Round trips", h("small", "between zones, as their nodes measure them"),
    h("div.scrolls", { tabindex: 0 }, h("table.matrix",
      h("thead", h("tr", h("td"), names.map((to) => h("th", { scope: "col" }, zoneName(to))))),
      h("tbody", names.map(row)))),
    zones.length > names.length && empty(`${zones.length - names.length} more zones are in GET /cluster/zones.`));
}

export const zonesCard = (cluster) => cluster?.zones?.length > 0 && zoneTable(cluster);

export const roundTripsCard = (cluster) => cluster?.zones?.length > 1 &&
  roundTripTable(cluster, ordered(cluster).slice(0, MAX_ZONES_COMPARED).map(({ name }) => name));
