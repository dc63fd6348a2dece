// Elements that several views share.

import { may, mayRow, session } from "./api.js";
import { h, redraw } from "./dom.js";

/** Shows a state as a shape, a colour and words. `level` is `good`, `busy`, `warn`, `bad` or `idle`. */
export const badge = (level, ...words) => h("span.badge", { class: level }, words);
export const empty = (...words) => h("p.empty", words);
export const button = (label, onclick, props) => h("button", { type: "button", onclick, ...props }, label);
export const facts = (pairs) =>
  h("dl.facts", Object.entries(pairs).map(([term, value]) => h("div", h("dt", term), h("dd", value))));

export function card(title, tools, ...content) {
  const header = h("header", h("h2", title), h("div.tools", tools));
  return h("section.card", { key: title, "aria-label": title }, header, content);
}

/**
 * `columns` maps each heading to the classes of its cells and a function from an item to their content.
 * `groups` has the `headings` by the key of each group, in their order, and tells the key `of` an item.
 */
export function table(columns, items, keyOf = (item) => item.id, groups = null) {
  const all = Object.entries(columns);
  const row = (item) => h("tr", { key: keyOf(item) },
    all.map(([name, [classes, cell]]) => h("td", { class: classes, "data-label": name }, h("div", cell(item)))));
  const members = groups && Map.groupBy(items, groups.of);
  const group = ([key, heading]) => members.has(key) && h("tbody", { key: JSON.stringify(key) },
    h("tr.group", h("th", { colspan: all.length, scope: "rowgroup" }, heading)), members.get(key).map(row));
  return h("table.records",
    h("thead", h("tr", all.map(([name, [classes]]) => h("th", { class: classes, scope: "col" }, name)))),
    groups ? [...groups.headings].map(group) : h("tbody", items.map(row)));
}

/** Returns the buttons that `load` other pages of a list, if it has any. */
export const pager = (cursor, next, load) => (cursor || next) && [
  button("First", () => load(), { disabled: !cursor }), button("Next", () => load(next), { disabled: !next }),
];

export const input = (props) => h("input", { autocomplete: "off", spellcheck: "false", ...props });
export const field = (label, props, hint) =>
  h("div.field", h("label", label, input(props)), hint && h("small", hint));

/** Returns a handler that passes the fields of a submitted form to `action`. */
export const submitting = (action) => (event) => {
  event.preventDefault();
  action(Object.fromEntries(new FormData(event.target)));
};

export function changesSwitch() {
  if (!may("operate") && !mayRow("write")) return null;
  const toggle = () => {
    session.allowsChanges = !session.allowsChanges;
    redraw();
  };
  return button("Allow changes", toggle, { role: "switch", "aria-checked": String(session.allowsChanges) });
}
