// Folders, which are the beginnings of row names up to a slash, and the dialog that deletes one.

import { openDialog } from "../base/dialog.js";
import { h, redraw } from "../base/dom.js";
import { fullName } from "../base/format.js";
import { empty } from "../base/parts.js";
import { DELIMITER, countRows, deleteRows } from "./store.js";

/** Returns the innermost folder of a name or prefix: `a/b/` for `a/b/c`, and nothing for `a`. */
export const folderOf = (name = "") => name.slice(0, name.lastIndexOf(DELIMITER) + 1);

/** Returns the folders that lead to a name, outermost first, each as `{ label, prefix }`. */
export function foldersTo(name) {
  const labels = folderOf(name).split(DELIMITER).slice(0, -1).map((part) => part + DELIMITER);
  return labels.map((label, index) => ({ label, prefix: labels.slice(0, index + 1).join("") }));
}

const rows = (amount) => `${amount.toLocaleString("en")} row${amount === 1 ? "" : "s"}`;

export const describeCount = ({ count, isWhole }) => `${isWhole ? "" : "at least "}${rows(count)}`;

/** Counts anew before it asks: the number on the page may be old. */
export function deleteFolder({ table, prefix, onChange }) {
  let counted, cursor;
  let [deleted, kept, isInDoubt] = [0, 0, false];
  async function count() {
    counted = await countRows(table, prefix);
  }
  async function run() {
    try {
      do {
        const page = await deleteRows(table, prefix, cursor);
        [deleted, kept, cursor] = [deleted + page.deleted, kept + page.kept, page.next];
        redraw();
      } while (cursor);
    } catch (problem) {
      isInDoubt ||= problem.isUnknown;
      if (isInDoubt) problem.effect = `At least ${rows(deleted)} and perhaps more are deleted.`;
      else if (deleted) problem.effect = `It stopped after deleting ${rows(deleted)}.`;
      onChange();
      throw problem;
    }
    await onChange();
    const rest = kept ? ` Kept ${rows(kept)} that changed meanwhile or had too many cells.` : "";
    return { done: `Deleted ${rows(deleted)}.${rest}` };
  }
  openDialog("Delete the folder", () => {
    const name = h("p.name", fullName([table, prefix]));
    if (!counted) return { body: [name, empty("Counting changes nothing.")], label: "Count", run: count };
    const body = [
      name,
      h("p", `This folder and its subfolders have ${describeCount(counted)}. Deleting them cannot be undone.`),
      h("p.muted", "Whole rows are deleted one by one. Rows that are added meanwhile may be deleted, too."),
      deleted > 0 && h("p", { role: "status" }, `Deleted so far: ${rows(deleted)}.`),
    ];
    const label = deleted || isInDoubt ? "Delete the rest" : `Delete ${describeCount(counted)}`;
    return { body, label, run, changes: true };
  }, { runsAtOnce: true });
}
