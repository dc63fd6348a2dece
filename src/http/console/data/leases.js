// The locks that are held, and the leases that the caller may use.

import { mayRow, mayRows, request } from "../base/api.js";
import { openDialog } from "../base/dialog.js";
import { h } from "../base/dom.js";
import { count, duration, fullName, visibleName, visibleText } from "../base/format.js";
import { badge, button, card, empty, input, pager, submitting, table } from "../base/parts.js";
import { href } from "../base/route.js";
import { reading, reload } from "./reads.js";
import { listLeases, listLocks } from "./store.js";

/** The table whose rights are those to locks. */
const LOCKS_TABLE = "locks";
/** The most cells and locks that the question about a lease names. */
const MAX_NAMED = 10;

/** Asks before it ends a lease, and names what goes with it. */
export function endLease(id) {
  const path = `/leases/${encodeURIComponent(id)}`;
  let owned = null;
  async function look() {
    owned = await request("GET", `${path}?limit=${MAX_NAMED}`);
  }
  async function run() {
    await request("DELETE", path);
    await reload();
    return { done: "The lease has ended." };
  }
  openDialog("End the lease", () => {
    const name = h("p.name", id);
    if (!owned) return { body: [name, empty("Looking changes nothing.")], label: "Look", run: look };
    const { cells = [], locks = [], next } = owned;
    const body = [
      name,
      h("p", `Its holder is not told. It has ${next || !mayRows("list", "*", "") ? "at least " : ""}${count(cells.length, "cell")} and ` +
        `${count(locks.length, "lock")}, which are removed with it. This cannot be undone.`),
      h("div",
        cells.map(({ table, row, column }) => h("p.name", fullName([table, row, column]))),
        locks.map((lock) => h("p.name", `lock ${visibleName(lock)}`))),
    ];
    return { body, label: "End it", run, changes: true };
  }, { runsAtOnce: true });
}

/** The fencing token is the condition, so a later holder keeps the lock. */
function breakLock({ name, token, value }) {
  async function run() {
    await request("DELETE", `/locks/${encodeURIComponent(name)}?token=${token}`).catch((problem) => {
      if (problem.status === 404) problem.message = "That holder has lost the lock meanwhile.";
      throw problem;
    });
    await reload();
    return { done: "The lock is broken." };
  }
  const body = [
    h("p.name", visibleName(name)),
    h("p", `The holder with the fencing token ${token}`, value && ` (${visibleText(value)})`, " loses the lock, and " +
      "the next in the queue gets it. The holder may go on working until it notices."),
  ];
  openDialog("Break the lock", () => ({ body, label: "Break it", run, changes: true }));
}

/** A browser would resolve the names `.` and `..` in a path. */
const mayBreak = ({ name }) => mayRow("write", LOCKS_TABLE, name) && name !== "." && name !== "..";

const LOCKS = {
  Name: ["wide wraps", ({ name }) => h("strong", visibleName(name))],
  "Holder's text": ["wide wraps", ({ value }) => visibleText(value)],
  "Fencing token": ["number xl wide", ({ token }) => token],
  Waiting: ["number m", ({ waiting }) => waiting],
  Action: ["actions", (lock) =>
    mayBreak(lock) && button("Break…", () => breakLock(lock), { "aria-label": `Break ${lock.name}` })],
};

const LEASES = {
  Id: ["wide wraps", ({ id, token }) => [h("code", id), token && ` of ${visibleName(token)}`]],
  "Ends unless renewed": ["number xl wide", (lease) => `in ${duration(lease.expires_in_ms / 1000)}`],
  Action: ["actions", ({ id }) =>
    mayRow("write") && button("End…", () => endLease(id), { "aria-label": `End ${id}` })],
};

function records({ result, note, failure, cursor, load }, columns, keyOf) {
  const { items = [], next } = result ?? {};
  return [
    items.length ? table(columns, items, keyOf) : empty(note ?? (next ? "None so far." : "None.")),
    (cursor || next || failure) &&
      h("footer", failure && badge("warn", `Not updated. ${failure}`), pager(cursor, next, load)),
  ];
}

export function leasesView({ prefix = "" }) {
  const onsubmit = submitting((fields) => location.assign(href("leases", fields)));
  const search = h("form", { role: "search", onsubmit },
    input({ type: "search", name: "prefix", value: prefix, placeholder: "Find by prefix", "aria-label": "Prefix" }));
  return [
    mayRow("list", LOCKS_TABLE) &&
      card("Locks", search, records(reading(listLocks, prefix), LOCKS, (lock) => lock.name)),
    card("Leases", null, records(reading(listLeases), LEASES)),
  ];
}
