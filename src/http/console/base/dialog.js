// The one modal dialog. Every change goes through it, so it is where read-only mode is enforced.

import { now, session } from "./api.js";
import { h, redraw } from "./dom.js";
import { badge, button, changesSwitch, submitting } from "./parts.js";

const NOTICE_MS = 6000;

let current = null;
let notice = null;
let opened = 0;
/** The dialogs that open when the present one closes. */
const waiting = [];

const element = () => document.querySelector("dialog");

/**
 * Opens a dialog. `describe` returns its present state:
 * - `body`, and whether its fields are `locked`;
 * - `label` and `run(fields)` of its action, if it has one, and whether that `changes` anything;
 * - `keepsDraft`, if typed text is worth a question before it is discarded;
 * - `onEdit`, to hear that a field has changed.
 *
 * `run` returns `{ done }` to close the dialog, with a sentence if there is one to tell. Its errors are shown.
 * An error has an `effect` if a part of the change was made.
 */
export function openDialog(title, describe, { runsAtOnce = false } = {}) {
  current = { key: ++opened, title, describe };
  notice = null;
  redraw();
  element().showModal();
  if (runsAtOnce) submit({});
}

/** Works as `openDialog`, but replaces no other dialog: that one may hold a draft or a secret. */
export function queueDialog(title, describe) {
  if (element().open) waiting.push([title, describe]);
  else openDialog(title, describe);
}

async function submit(fields) {
  const own = current;
  const { run, changes } = own.describe();
  if (own.isBusy || !run || (changes && !session.allowsChanges)) return;
  Object.assign(own, { isBusy: true, error: null });
  redraw();
  try {
    const result = await run(fields);
    if (result) {
      tell("good", result.done);
      if (own === current) element().close();
    }
  } catch (error) {
    const outcome = error.isUnknown ? "The outcome is unknown: it may have been applied." : "Nothing was changed.";
    own.error = changes ? `${error.effect ?? outcome} ${error.message}` : error.message;
    if (own !== current) tell("bad", own.error);
  }
  own.isBusy = false;
  redraw();
}

/** Bad news stays until the next dialog opens. */
function tell(level, text) {
  if (text && notice?.level !== "bad") notice = { level, text, until: level === "bad" ? Infinity : now() + NOTICE_MS };
}

function cancel(event) {
  event.preventDefault();
  // A file input has an event of the same name.
  if (event.target.type === "file") return;
  const hasDraft = current.isEdited && current.describe().keepsDraft;
  if (!hasDraft || confirm("Discard what you have typed?")) element().close();
}

function closed() {
  // The event comes late: the next dialog may be open by now.
  if (!element().open) current = null;
  if (!current && waiting.length) openDialog(...waiting.shift());
  redraw();
}

function form({ key, title, describe, isBusy, error }) {
  const { body, locked, label, changes, onEdit } = describe();
  const isBarred = changes && !session.allowsChanges;
  function oninput() {
    current.isEdited = true;
    onEdit?.();
  }
  return h("form", { key, onsubmit: submitting(submit), oninput },
    h("h2", { id: "dialog-title" }, title),
    h("div.scrolls", h("fieldset", { disabled: locked }, body)),
    h("p.error", { role: "alert" }, error),
    h("footer",
      changes && changesSwitch(),
      button("Close", cancel),
      // By the key, a second Enter cannot take the next step unseen.
      label && h("button.primary", { key: label, disabled: isBarred, "aria-disabled": isBusy && "true" }, label)));
}

export const dialog = () => [
  h("dialog", { key: "dialog", "aria-labelledby": "dialog-title", oncancel: cancel, onclose: closed },
    current && form(current)),
  h("div.toast", { key: "toast", role: "status" }, notice?.until > now() && badge(notice.level, notice.text)),
];
