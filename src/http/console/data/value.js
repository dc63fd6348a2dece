// Shows a value. It becomes a text node, or an image by a `data:` URL: there an SVG runs no script, and it does
// not have this page's origin even in a tab of its own.

import { h, redraw } from "../base/dom.js";
import { size, visibleText } from "../base/format.js";
import { button, empty } from "../base/parts.js";
import { hexDump, imageType, indentJson, isJson, toBase64, toText } from "./bytes.js";

const MAX_SHOWN_BYTES = 64 << 10;

/** The format of each viewer, and its content: making that is too slow for every redraw. */
const viewers = new WeakMap();

function text({ bytes }, convert) {
  if (!bytes.length) return empty("The value is empty.");
  return [
    bytes.length > MAX_SHOWN_BYTES && h("p.muted", `The first ${size(MAX_SHOWN_BYTES)}. Download it to see all.`),
    h("pre", visibleText(convert(bytes.subarray(0, MAX_SHOWN_BYTES)))),
  ];
}

function image(cell, shown) {
  const type = imageType(cell.bytes, cell.content_type);
  const onerror = () => {
    shown.content = empty("The value is not an image that this browser can show.");
    redraw();
  };
  return h("img", { src: `data:${type ?? "image/png"};base64,${toBase64(cell.bytes)}`, alt: "The value", onerror });
}

const FORMATS = {
  Text: (cell) => text(cell, toText),
  JSON: (cell) =>
    isJson(cell.value) ? text(cell, (bytes) => indentJson(toText(bytes))) : empty("The value is not JSON."),
  Hex: (cell) => text(cell, hexDump),
  Image: image,
};

function bestFormat({ bytes, value, content_type }) {
  if (imageType(bytes, content_type)) return "Image";
  if (value === undefined || value.includes("\0")) return "Hex";
  return /^\s*[[{]/.test(value) && isJson(value) ? "JSON" : "Text";
}

function download({ bytes }, name) {
  // A blob has this page's origin, so it must not have a type that a browser would render.
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

/** The versions of a cell that are shown in the same `place`, which is any object, keep the user's format. */
export function viewer(cell, name, place = cell) {
  function show(chosen) {
    const shown = { version: cell.version, chosen, format: chosen ?? bestFormat(cell) };
    shown.content = FORMATS[shown.format](cell, shown);
    viewers.set(place, shown);
  }
  if (viewers.get(place)?.version !== cell.version) show(viewers.get(place)?.chosen);
  const { format, content } = viewers.get(place);
  const choice = (one) => button(one, () => {
    show(one);
    redraw();
  }, { "aria-pressed": String(one === format) });
  return h("div.viewer",
    h("div.tools", h("div.choice", Object.keys(FORMATS).map(choice)), button("Download", () => download(cell, name))),
    h("div.value", { class: format.toLowerCase(), tabindex: 0 }, content));
}
