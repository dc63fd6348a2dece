// Numbers, times and names as a person reads them.

const UNKNOWN = "–";
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export const number = (value) => (value == null ? UNKNOWN : compact.format(value));
export const count = (value, noun) => `${value} ${noun}${value === 1 ? "" : "s"}`;
export const time = (at) => new Date(at).toISOString().slice(11, 19);
export const moment = (at) => (at ? `${at.slice(0, 10)} ${at.slice(11, 19)} UTC` : UNKNOWN);

export function size(bytes) {
  if (bytes == null) return UNKNOWN;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(seconds) {
  const units = [[86400, "days"], [3600, "h"], [60, "min"]];
  const [length, unit] = units.find(([length]) => seconds >= 2 * length) ?? [1, "s"];
  return `${Math.max(0, Math.round(seconds / length))} ${unit}`;
}

const spell = (character) => `\\u{${character.codePointAt(0).toString(16)}}`;

/** Spells out the characters by which one name could pass for another. */
export const visibleName = (name) => name.replace(/[\p{Cc}\p{Cf}\u2800\u3164]|^\s|\s$|[^\S ]/gu, spell);

/** Joins the names of a table, a row and a column. The separator within a name is spelled out. */
export const fullName = (names) => names.map((name) => visibleName(name).replaceAll("›", spell)).join(" › ");

/** Spells out control characters, except those that lay out lines. */
export const visibleText = (text) => text.replace(/(?![\t\n]|\r\n)[\p{Cc}\p{Bidi_Control}]/gu, spell);

/** Makes a sentence of a clause that a node has sent. */
export const sentence = (clause) => `${visibleText(clause).replace(/^./, (first) => first.toUpperCase())}.`;
