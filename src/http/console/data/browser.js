// The data browser: tables, folders and rows, columns, and one row or cell, side by side. Data is read on
// demand, and again when it changes.

import { mayRow, mayRows, now } from "../base/api.js";
import { openDialog } from "../base/dialog.js";
import { h } from "../base/dom.js";
import { duration, moment, size, visibleName } from "../base/format.js";
import { badge, button, card, empty, facts, field, input, pager, submitting } from "../base/parts.js";
import { href } from "../base/route.js";
import { compareNames } from "./bytes.js";
import { follow } from "./changes.js";
import { deleteCell, editCell, setLifetime } from "./editor.js";
import { deleteFolder, describeCount, folderOf, foldersTo } from "./folders.js";
import { endLease } from "./leases.js";
import { markStale, reading, reload } from "./reads.js";
import { rowCard } from "./row.js";
import { DELIMITER, countRows, listColumns, listRows, listTables, readCell, readRow } from "./store.js";
import { viewer } from "./value.js";

/** The link of a list that has last had the focus, with its `name` and the `state` of that list. */
let focused = null;

function onChange({ row, column }) {
  markStale((read, args) => {
    if (read === readCell) return args[0].row === row && args[0].column === column;
    return ![listColumns, readRow].includes(read) || args[1] === row;
  });
}

/** Follows the rows in view, and says whether that works. A link may name a row outside its prefix. */
function liveness(table, prefix, row) {
  const isLive = follow(table, !row || row.startsWith(prefix) ? prefix : "", { onChange, onSynced: markStale });
  return table && h("span.liveness.muted", isLive ? badge("good", "Live") : badge("idle", "Not live"));
}

/** Returns the names of a list. A name that is gone stays while it has the focus. */
function namesOf(state) {
  const names = state.result?.names ?? [];
  const hasFocus = focused?.state === state && focused.link === document.activeElement;
  if (!hasFocus || !state.result || names.includes(focused.name)) return { names };
  const before = names.filter((name) => compareNames(name, focused.name) < 0).length;
  return { names: names.toSpliced(before, 0, focused.name), gone: focused.name };
}

function moveFocus(event) {
  const step = { ArrowDown: "nextSibling", ArrowUp: "previousSibling" }[event.key];
  if (!step) return;
  event.preventDefault();
  event.target[step]?.focus();
}

/**
 * A list is one stop of the Tab key; the arrow keys move within it. `describe` returns the `params` that a name
 * leads to, and perhaps its `label` and whether it `isFolder`.
 */
function list(state, chosen, describe, summary) {
  const { key, result, note, cursor, load } = state;
  const [{ names, gone }, next] = [namesOf(state), result?.next];
  const stop = names.includes(chosen) ? chosen : names[0];
  function link(name) {
    const { params, label = visibleName(name), isFolder } = describe(name);
    return h("a.name", {
      key: name,
      class: [isFolder && "folder", name === gone && "gone"].filter(Boolean).join(" "),
      href: href("data", params),
      title: visibleName(name),
      tabindex: name === stop ? 0 : -1,
      "aria-current": !isFolder && name === chosen && "true",
      onfocus({ target }) {
        focused = { state, name, link: target };
      },
    }, label);
  }
  return [
    h("div.names", { key: key + JSON.stringify(cursor), onkeydown: moveFocus },
      names.length ? names.map(link) : empty(note ?? (next ? "None so far." : "None."))),
    (cursor || next || summary) && h("footer", summary, pager(cursor, next, load)),
  ];
}

/** Returns a name without its folder. A row may be named exactly like the folder. */
const labelIn = (folder, name) =>
  name === folder ? h("i", "(the folder's own row)") : visibleName(name.slice(folder.length));

/** Returns the count of the rows that begin with `prefix`, and for a folder the button that deletes them. */
function rowsSummary(table, prefix) {
  const { result, note } = reading(countRows, table, prefix);
  const isFolder = prefix.endsWith(DELIMITER);
  return [
    h("span.count.muted", { title: note }, result ? describeCount(result) : "–"),
    isFolder && mayRows("write", table, prefix) &&
      button("Delete folder…", () => deleteFolder({ table, prefix, onChange: reload })),
  ];
}

function rowList(table, prefix, chosen) {
  const state = reading(listRows, table, prefix);
  const isByName = state.result?.isFlat === false;
  const folder = isByName ? folderOf(prefix) : "";
  function describe(name) {
    const isFolder = isByName && name.includes(DELIMITER, prefix.length);
    const params = isFolder ? { table, prefix: name } : { table, prefix, row: name, column: table === "kv" && "value" };
    return { params, label: labelIn(folder, name), isFolder };
  }
  const unsorted = state.result && h("span.count.muted", "Folders need cluster version 5.");
  return list(state, chosen, describe, isByName ? rowsSummary(table, prefix) : unsorted);
}

function lifetime({ expires_at }) {
  if (!expires_at) return "never";
  const seconds = (Date.parse(expires_at) - now()) / 1000;
  return h("span", { title: moment(expires_at) }, seconds > 0 ? `in ${duration(seconds)}` : "by now");
}

function cellCard(name) {
  const state = reading(readCell, name);
  const { result: cell, note } = state;
  const mayWrite = mayRow("write", name.table, name.row);
  const action = (label, open) => mayWrite && button(label, () => open({ name, cell, onChange: reload }));
  if (note) return card("Cell", null, empty(note));
  if (!cell) return card("Cell", action("Create…", editCell), empty("This cell does not exist."));
  const actions = [action("Edit…", editCell), action("Lifetime…", setLifetime), action("Delete…", deleteCell)];
  return card("Cell", [actions, cell.lease?.id && action("End lease…", () => endLease(cell.lease.id))],
    facts({
      Version: cell.version,
      Size: size(cell.bytes.length),
      Expires: cell.lease && !cell.expires_at ? "with its lease" : lifetime(cell),
      ...(cell.lease && {
        Lease: cell.lease.id ? h("code", cell.lease.id) : "of another token",
        "Lease ends unless renewed": cell.lease.expires_at ? lifetime(cell.lease) : "unknown",
      }),
      Type: visibleName(cell.content_type ?? "–"),
    }),
    viewer(cell, name.column, state));
}

function openByName({ table = "kv", row, column = table === "kv" ? "value" : "" }) {
  const body = Object.entries({ Table: table, Row: row, Column: column })
    .map(([label, value]) => field(label, { name: label.toLowerCase(), value, required: true }));
  function run(name) {
    location.hash = href("data", { ...name, prefix: folderOf(name.row) });
    return { done: null };
  }
  openDialog("Open or create a cell", () => ({ body, label: "Open", run }));
}

function chosenCard({ table, prefix, row, column }) {
  if (!table || !row) return card("Row", null, empty("Choose a row."));
  return column ? cellCard({ table, row, column }) : rowCard({ table, prefix, row });
}

export function dataView({ table, prefix = "", row, column }) {
  const folder = folderOf(prefix);
  const columns = table && row ? reading(listColumns, table, row) : null;
  const crumb = (label, params) => label && h("a.name", { href: href("data", params) }, visibleName(label));
  const onsubmit = submitting((fields) => (location.hash = href("data", { table, ...fields })));
  const search = h("form", { key: table, role: "search", onsubmit },
    input({ type: "search", name: "prefix", value: prefix, placeholder: "Find by prefix", "aria-label": "Prefix" }));
  return [
    h("div.path",
      h("nav", { "aria-label": "Path" },
        crumb("All tables"),
        crumb(table, { table }),
        foldersTo(prefix).map(({ label, prefix }) => crumb(label, { table, prefix })),
        prefix !== folder && crumb(`${prefix.slice(folder.length)}…`, { table, prefix }),
        crumb((row?.startsWith(folder) && row.slice(folder.length)) || row, { table, prefix, row }),
        crumb(column, { table, prefix, row, column })),
      h("div.tools",
        liveness(table, prefix, row),
        button("Reload", reload),
        button(mayRow("write") ? "Open or create…" : "Open…", () => openByName({ table, row, column })))),
    h("div.browser", { "data-depth": [table, row, column, null].findIndex((name) => !name) },
      card("Tables", null, list(reading(listTables), table, (table) => ({ params: { table } }))),
      card("Rows", table && search, table && rowList(table, prefix, row)),
      card("Columns", null, columns && list(columns, column, (column) => ({ params: { table, prefix, row, column } }))),
      chosenCard({ table, prefix, row, column })),
  ];
}
