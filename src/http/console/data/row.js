// Shows a row: a page of its columns, each with the beginning of its value as text.

import { h } from "../base/dom.js";
import { size, visibleName, visibleText } from "../base/format.js";
import { card, empty, pager } from "../base/parts.js";
import { href } from "../base/route.js";
import { reading } from "./reads.js";
import { readRow } from "./store.js";

function shown({ beginning, isText, isWhole, bytes }) {
  if (!bytes) return h("i.muted", "empty");
  const note = isText ? !isWhole && size(bytes) : `binary, ${size(bytes)}`;
  return [h("pre", visibleText(beginning), !isWhole && "…"), note && h("small.muted", note)];
}

/** `params` are those of the view. Each column leads to its cell, which shows the whole value. */
export function rowCard(params) {
  const { key, result, note, cursor, load } = reading(readRow, params.table, params.row);
  const line = (cell) => h("div", { key: cell.column },
    h("dt", h("a.name", { href: href("data", { ...params, column: cell.column }) }, visibleName(cell.column))),
    h("dd", shown(cell)));
  const none = note ?? (cursor ? "No further columns." : "This row does not exist.");
  return card("Row", null,
    result?.cells.length ? h("dl.columns", { key: key + cursor, tabindex: 0 }, result.cells.map(line)) : empty(none),
    (cursor || result?.next) && h("footer", pager(cursor, result?.next, load)));
}
