// The position of a row on the ring, as the partitioners of a cluster compute it.

import { afterPrefix } from "./pages.js";
import { endsBy } from "./ranges.js";
import { encode } from "./values.js";
import { MAX_BYTES, xxh3 } from "./xxh3.js";

/** @typedef {string | import("./ranges.js").Range | null} Place A row, a range, or something at an unknown position. */

const SLASH = 0x2f;
const LAST = 2n ** 64n - 1n;
/** @type {[RegExp, bigint][]} A name's inner and outer folder, each with the bits that it leaves open. */
const FOLDERS = [
  [/^.[^/]*\/[^/]*\//s, 0xfffffn],
  [/^.[^/]*\//s, 0xffffffffffn],
];

/** @param {Uint8Array} name */
function inFolders(name) {
  const [whole, first] = [xxh3(name), name.indexOf(SLASH) + 1];
  if (!first) return whole;
  const [top, second] = [xxh3(name.subarray(0, first)) & 0xffffff0000000000n, name.indexOf(SLASH, first) + 1];
  if (!second) return top | (whole & 0x000000ffffffffffn);
  return top | (xxh3(name.subarray(0, second)) & 0x000000fffff00000n) | (whole & 0x00000000000fffffn);
}

/** @param {Uint8Array} name */
function crc32(name) {
  let sum = -1;
  for (const byte of name) {
    sum ^= byte;
    for (let bit = 0; bit < 8; bit++) sum = (sum >>> 1) ^ (sum & 1 ? 0xedb88320 : 0);
  }
  return ~sum >>> 0;
}

/**
 * Returns `null` for an unknown partitioner, for `md5`, which browsers lack, and for a name that is too long for this
 * client's XXH3.
 * @type {(partitioner: string, row: string) => bigint | null}
 */
export function position(partitioner, row) {
  const name = encode(partitioner === "folders" && row.startsWith("/") ? row.slice(1) : row);
  switch (partitioner) {
    case "xxh3":
      return name.length <= MAX_BYTES ? xxh3(name) : null;
    case "folders":
      return name.length <= MAX_BYTES ? inFolders(name) : null;
    case "crc32":
      return BigInt(crc32(name)) << 32n;
    case "ordered":
      return new DataView(Uint8Array.from({ length: 8 }, (_, at) => name[at] ?? 0).buffer).getBigUint64(0);
    default:
      return null;
  }
}

/** @type {(partitioner: string, range: import("./ranges.js").Range) => bigint | null} */
function endOfArc(partitioner, { from, to }) {
  if (partitioner === "ordered" && to !== undefined) return position(partitioner, to);
  for (const [pattern, open] of partitioner === "folders" ? FOLDERS : []) {
    const folder = pattern.exec(from)?.[0];
    if (!folder || !endsBy(to, afterPrefix(folder))) continue;
    const within = position(partitioner, folder);
    return within === null ? null : within | open;
  }
  return LAST;
}

/** @type {(partitioner: string, places: Place[]) => bigint | null} The shard there decides a transaction. */
export function lastPosition(partitioner, places) {
  let last = 0n;
  for (const place of places) {
    const found = typeof place === "string" ? position(partitioner, place) : place && endOfArc(partitioner, place);
    if (found === null) return null;
    if (found > last) last = found;
  }
  return last;
}
