// Reads the small files of a client, however an editor has saved them.

import { readFileSync } from "node:fs";

/** @param {string | URL} path */
export function readText(path) {
  if (typeof path !== "string" && !(path instanceof URL)) throw new TypeError("the path of a file must be a string");
  // The error for a missing file would show its name, and with that a secret.
  if (`${path}`.includes("-----BEGIN ")) throw new TypeError("give the path of a PEM file, and not its text");
  const bytes = readFileSync(path);
  const mark = (bytes[0] << 8) | bytes[1];
  return new TextDecoder(mark === 0xfffe ? "utf-16le" : mark === 0xfeff ? "utf-16be" : "utf-8").decode(bytes);
}
