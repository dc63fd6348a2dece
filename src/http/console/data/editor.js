// The dialogs that change a cell. Each write has the version that the user has seen as its condition.

import { now } from "../base/api.js";
import { openDialog } from "../base/dialog.js";
import { h, redraw } from "../base/dom.js";
import { fullName, size, visibleText } from "../base/format.js";
import { badge, field } from "../base/parts.js";
import { fromBase64, fromHex, fromText, isJson, jsonError, toBase64, toHex, toText } from "./bytes.js";
import { prepareWrite, readCell } from "./store.js";
import { viewer } from "./value.js";

const MAX_EDITED_BYTES = 256 << 10;
/** What fits into a batch of 32 MiB as base64. */
const MAX_FILE_BYTES = 23 << 20;
/** How long a shard remembers its answer to an `Idempotency-Key`. */
const REMEMBERED_MS = 600_000;
const LIFETIMES = "A TTL from now, such as 30s, 2h or 7d, or none.";
const JSON_TYPE = /^[^;]*[/+]json\s*(;|$)/i;
/** Types that say nothing of the content. curl sends the last by default. */
const VAGUE_TYPE = /^(|text\/plain|application\/(octet-stream|x-www-form-urlencoded))\s*(;|$)/i;

/** Reads a cell on the way to a write. Its failure says nothing about the outcome of a write. */
const reread = (name) => readCell(name).catch(({ message }) => Promise.reject(new Error(message)));

/**
 * `operation` turns the fields of `body` into an operation of a batch. If `doubt` returns a warning of that
 * operation, the user sees it first, and must confirm.
 */
function openWrite({ name, cell, onChange }, { title, verb, done, body, operation, doubt, keepsDraft }) {
  let seen = cell;
  /** A write whose outcome is unknown. Only the same write may follow it. */
  let unanswered = null;
  let firstSentAt;
  /** The warning of the draft as it is now. */
  let warning = null;
  async function run(fields) {
    let send = unanswered;
    if (!send) {
      const write = await operation(fields);
      if (!warning && (warning = doubt?.(write))) return null;
      firstSentAt = now();
      send = prepareWrite({ ...name, ...write, if_version: seen?.version ?? 0 });
    }
    try {
      await send();
    } catch (problem) {
      // Only the shard's own answer settles an earlier attempt, and only while it remembers that attempt.
      const isDecided = [404, 412].includes(problem.status);
      problem.isUnknown ||= unanswered !== null && (!isDecided || now() - firstSentAt > REMEMBERED_MS);
      unanswered = problem.isUnknown && !isDecided ? send : null;
      if (problem.status === 412) {
        seen = await reread(name);
        onChange();
      }
      throw problem;
    }
    await onChange();
    return { done };
  }
  const conflict = () => h("div.verdict.warn",
    badge("warn", seen ? `Meanwhile, version ${seen.version} was written` : "Meanwhile, it was deleted or expired"),
    seen && viewer(seen, name.column));
  function onEdit() {
    if (!warning) return;
    warning = null;
    redraw();
  }
  openDialog(title, () => ({
    body: [h("p.name", fullName(Object.values(name))), seen !== cell && conflict(), warning, body],
    label: unanswered ? "Repeat safely" : seen === cell && !warning ? verb : `${verb} anyway`,
    locked: unanswered !== null,
    changes: true,
    keepsDraft,
    onEdit,
    run,
  }));
}

/**
 * Returns the members of a put that leave a cell's lease, or the rest of its TTL, as they are. The cell is read anew,
 * because a renewal does not change the version.
 */
async function unchangedLifetime({ name, cell }) {
  const present = await reread(name);
  if (!present && (cell?.expires_at || cell?.lease)) {
    throw new Error("The cell has expired or was deleted. Give it a lifetime.");
  }
  if (present?.lease) return { lease: "keep" };
  return present?.expires_at ? { ttl: `${Math.max(1, Date.parse(present.expires_at) - now())}ms` } : {};
}

/** Warns of a value that is not JSON although its type, its beginning or the value before it says so. */
function brokenJson({ base64, content_type = "" }, before = "") {
  const bytes = fromBase64(base64);
  const looksLikeJson = /^\s*(\{|\[\s*["{[])/.test(toText(bytes.subarray(0, 256)));
  const wasJson = /^\s*[[{]/.test(before) && isJson(before);
  const isMeant = JSON_TYPE.test(content_type) || (VAGUE_TYPE.test(content_type) && (looksLikeJson || wasJson));
  const error = isMeant && jsonError(bytes);
  return error && h("div.verdict.warn", { role: "alert" },
    badge("warn", "This is not valid JSON, and is not saved yet"),
    h("p", visibleText(error)));
}

export function editCell(target) {
  const { bytes, value, content_type } = target.cell ?? { bytes: [], value: "", content_type: "text/plain" };
  const isEditable = bytes.length <= MAX_EDITED_BYTES;
  // A text area would turn each carriage return into a line feed.
  const isHex = value === undefined || /[\0\r]/.test(value);
  const label = isHex ? "Value, in hex" : "Value";
  const area = () => h("textarea", { name: "text", rows: 7, spellcheck: "false", "aria-label": label },
    isHex ? toHex(bytes) : value);
  const takeType = ({ target: { files: [file], form } }) => {
    if (file) form.elements.type.value = file.type;
  };
  const body = [
    isEditable ? h("div.field", h("label", label, area())) : h("p", "The value is too large to be edited here."),
    field("Replace by a file", { name: "file", type: "file", required: !isEditable, onchange: takeType }),
    field("Content type", { name: "type", value: content_type }),
    field("Lifetime", { name: "ttl", placeholder: target.cell ? "unchanged" : "none" },
      target.cell?.lease ? `${LIFETIMES} Setting it detaches the cell from its lease.` : LIFETIMES),
  ];
  async function operation({ text, file, type, ttl }) {
    if (file.size > MAX_FILE_BYTES) throw new Error(`The file has more than ${size(MAX_FILE_BYTES)}.`);
    const content = file.name ? new Uint8Array(await file.arrayBuffer()) : (isHex ? fromHex : fromText)(text);
    const named = ttl.trim();
    const lifetime = named ? { ttl: named === "none" ? undefined : named } : await unchangedLifetime(target);
    return { op: "put", base64: toBase64(content), content_type: type || undefined, ...lifetime };
  }
  const title = target.cell ? "Edit the cell" : "Create the cell";
  const doubt = (write) => brokenJson(write, value);
  openWrite(target, { title, verb: "Save", done: "Saved.", body, operation, doubt, keepsDraft: true });
}

export const setLifetime = (target) => openWrite(target, {
  title: "Set when the cell expires",
  verb: "Set",
  done: "The lifetime is set.",
  body: field("Lifetime", { name: "ttl", required: true }, LIFETIMES),
  operation: ({ ttl }) => ({ op: "touch", ttl: ttl.trim() }),
});

export const deleteCell = (target) => openWrite(target, {
  title: "Delete the cell",
  verb: "Delete",
  done: "Deleted.",
  body: h("p", "This cannot be undone."),
  operation: () => ({ op: "delete" }),
});
