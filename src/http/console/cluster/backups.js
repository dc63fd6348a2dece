// The backups, with the progress of those that are running.

import { isRoot, may, request } from "../base/api.js";
import { openDialog } from "../base/dialog.js";
import { h } from "../base/dom.js";
import { duration, moment, size } from "../base/format.js";
import { badge, button, card, empty, field, table } from "../base/parts.js";
import { poll } from "./live.js";

const LEVELS = { running: "busy", done: "good", cancelled: "idle", failed: "bad" };

let listing = { note: "Loading…" };

export async function refreshBackups() {
  [listing] = await Promise.all([poll("/backups").catch((problem) => ({ note: problem.message })), refreshSchedule()]);
}

/** The schedule and the last good backup; null while they are unknown. */
let status = null;

/** How far the cluster is as a standby; null if it is none. */
let standby = null;

export async function refreshSchedule() {
  status = await poll("/backups/schedule").catch(() => null);
  // Only a restored cluster has a paused schedule. A browser logs every 404, so other clusters are not asked.
  standby = status?.paused ? await poll("/cluster/standby").catch(() => null) : null;
  if (standby?.state === "promoted") standby = null;
}

/** Returns the fact about backups that matters most: the lag of a standby, or else the age of the last one. */
export function backupFact() {
  if (!standby) return { "Last good backup": lastGoodBackup() };
  return { "Standby lag": standby.lag_seconds === null ? "–" : duration(standby.lag_seconds) };
}

function lastGoodBackup() {
  if (!status) return "–";
  return status.last_good ? `${duration(status.last_good_age_seconds)} ago` : "none";
}

function summary() {
  if (standby) {
    const reach = standby.moment ? ["It has the data as of ", moment(standby.moment), "."] : "It is loading a backup.";
    return [`This cluster is a standby of ${standby.from}. `, reach, standby.problem && ` It has stopped: ${standby.problem}`];
  }
  const { schedule, paused, restorable_since: since, unrestorable } = status;
  const pruning = schedule?.prune === false ? ", never pruned" : "";
  const plan = schedule && `every ${schedule.every} to ${schedule.to}, kept for ${schedule.keep}${pruning}`;
  return [
    `Last good backup: ${lastGoodBackup()}. Schedule${paused ? " (paused)" : ""}: ${plan ?? "none"}.`,
    since && [" A restore can go back to ", moment(since), "."],
    unrestorable > 0 && ` ${unrestorable} of the kept backups cannot be restored.`,
  ];
}

export const backupProgress = ({ progress }) => `${progress.shards_done} of ${progress.shards} shards`;

function create() {
  const body = [
    field("Location", { name: "to", required: true, placeholder: "file:///backups/monday" },
      "A directory of this node, or s3://bucket/prefix."),
    field("Incremental backup of", { name: "base" }, "Optional: the id or the location of an earlier backup."),
    field("Key file", { name: "key" }, "Optional: a file on this node, to encrypt the backup with."),
    field("Speed limit, MiB/s", { name: "speed", type: "number", min: 0.001, step: "any" }, "Optional."),
  ];
  async function run({ to, base, key, speed }) {
    const order = {
      to,
      incremental_of: base || undefined,
      key_file: key || undefined,
      bytes_per_second: Math.round(speed * 2 ** 20) || undefined,
    };
    await request("POST", "/backups", { body: order });
    return { done: "The backup has begun." };
  }
  openDialog("Back up the cluster", () => ({ body, label: "Begin", run, changes: true }));
}

function cancel({ id, to }) {
  async function run() {
    await request("DELETE", `/backups/${encodeURIComponent(id)}`);
    return { done: "The backup is cancelled." };
  }
  const body = h("p", `The backup to ${to} will not be usable.`);
  openDialog("Cancel the backup", () => ({ body, label: "Cancel it", run, changes: true }));
}

const COLUMNS = {
  Location: ["wide wraps", ({ id, to, base, error }) => [
    h("strong", to), h("p.muted", id, base && `, changes since ${base}`), error && h("p.error", error),
  ]],
  State: ["l", ({ state }) => badge(LEVELS[state], state)],
  Progress: ["xl", (job) => h("label",
    h("progress", { max: job.progress.shards || 1, value: job.progress.shards_done }),
    h("small", backupProgress(job)))],
  Size: ["number m", ({ progress }) => size(progress.bytes)],
  Moment: ["xxl wide", (job) => moment(job.moment)],
  Action: ["actions", (job) => job.state === "running" && may("operate") && button("Cancel…", () => cancel(job))],
};

export function backupsView() {
  const { backups = [], note = "There is no backup yet." } = listing;
  return card("Backups", isRoot() && button("Back up…", create),
    status && h("p.summary", summary()),
    backups.length ? table(COLUMNS, backups.toReversed()) : empty(note));
}
