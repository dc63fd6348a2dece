// Values as text, JSON, hex and image, and the order of names. Pure.

export { compareNames, encode as fromText, fromBase64, toBase64 } from "../client/values.js";

/** Deeper JSON is not indented further, so that the output stays proportional to the input. */
const MAX_INDENT = 32;
const IMAGE_SIGNATURES = {
  png: /^\x89PNG/, jpeg: /^\xff\xd8\xff/, gif: /^GIF8[79]a/, webp: /^RIFF.{4}WEBP/s, "svg+xml": /^<svg\s/,
};

const hex = (value, digits = 2) => value.toString(16).padStart(digits, "0");
const latin1 = (bytes) => String.fromCharCode.apply(null, bytes);
const chunks = (bytes, length) =>
  Array.from({ length: Math.ceil(bytes.length / length) }, (_, at) => bytes.subarray(at * length, (at + 1) * length));

export const toText = (bytes) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
export const toHex = (bytes) => chunks(bytes, 16).map((line) => Array.from(line, (b) => hex(b)).join(" ")).join("\n");

export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error("Write each byte as two hex digits.");
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

export function hexDump(bytes) {
  const line = (part, at) => `${hex(at * 16, 4)}  ${toHex(part).padEnd(47)}  ${latin1(part).replace(/[^ -~]/g, ".")}`;
  return chunks(bytes, 16).map(line).join("\n");
}

export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Returns why bytes are not JSON, or null if they are. */
export function jsonError(bytes) {
  try {
    JSON.parse(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes));
    return null;
  } catch (error) {
    return error.message;
  }
}

/** Indents JSON, or its beginning, token by token. Parsing would round numbers and drop repeated keys. */
export function indentJson(text) {
  let depth = 0;
  const newline = (step) => `\n${"  ".repeat(Math.min((depth += step), MAX_INDENT))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/gs, (token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    return token === ":" ? ": " : token.trim();
  });
}

/** Returns the media type of an image, by its first bytes or else as it was declared. */
export function imageType(bytes, declared = "") {
  const head = latin1(bytes.subarray(0, 12));
  const found = Object.keys(IMAGE_SIGNATURES).find((type) => IMAGE_SIGNATURES[type].test(head));
  return found ? `image/${found}` : declared.match(/^image\/[\w.+-]+/i)?.[0];
}
