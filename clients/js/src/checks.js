// Checks the arguments of calls before anything is sent, and puts them into the forms of the API.

import { encode, JsonValue } from "./values.js";

/** @typedef {import("../types.js").Key} Key */

export const MAX_NAME_BYTES = 1024;
const MAX_TTL_MS = 100 * 365 * 24 * 3_600_000;
/** @type {Record<string, number>} */
const UNIT_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const LONE_SURROGATE = /\p{Surrogate}/u;

/** @type {(what: string, wanted: string, found: any) => TypeError} */
export function wrongType(what, wanted, found) {
  const kind = found === null ? "null" : typeof found === "object" ? found.constructor?.name : typeof found;
  return new TypeError(`${what} must be ${wanted}, not ${kind ?? "an object"}`);
}

/** @type {(found: unknown) => boolean} */
export function isPlainObject(found) {
  if (typeof found !== "object" || found === null) return false;
  // An object of another realm has another `Object.prototype`.
  const prototype = Object.getPrototypeOf(found);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** @type {<T>(found: T, what: string) => T} */
export function object(found, what) {
  if (!isPlainObject(found)) throw wrongType(what, "an object literal", found);
  return found;
}

/**
 * Refuses an option that would be ignored. A misspelt condition would otherwise make a write unconditional.
 * @type {<T extends {}>(found: T, known: readonly string[]) => T}
 */
export function options(found, known) {
  for (const name in object(found, "the options")) {
    if (!known.includes(name)) throw new TypeError(`there is no option ${name}; the options are ${known.join(", ")}`);
  }
  const { signal } = /** @type {{ signal?: AbortSignal }} */ (found);
  if (signal !== undefined && typeof signal?.aborted !== "boolean") throw wrongType("signal", "an AbortSignal", signal);
  return found;
}

/**
 * Makes methods refuse options or a function beyond their last argument. For example, `put(key, value, { ttl },
 * { version })` would write without its condition. Other values pass, because a callback of `map` gets some.
 * @type {(owner: any, counts: Record<string, number>) => void}
 */
export function refuseSurplus(owner, counts) {
  for (const [name, count] of Object.entries(counts)) {
    const method = owner[name];
    owner[name] = function (/** @type {unknown[]} */ ...args) {
      for (let at = count; at < args.length; at++) {
        if (typeof args[at] !== "function" && !isPlainObject(args[at]) && !(args[at] instanceof AbortSignal)) continue;
        const error = new TypeError(`${name} would ignore its argument ${at + 1}, because it takes only ${count}`);
        if (method.constructor.name === "AsyncFunction") return Promise.reject(error);
        throw error;
      }
      return method.apply(this, args);
    };
  }
}

/** @type {(found: unknown, what: string, maxBytes?: number) => string} */
export function text(found, what, maxBytes = MAX_NAME_BYTES) {
  if (typeof found !== "string") throw wrongType(what, "a string", found);
  if (LONE_SURROGATE.test(found)) throw new RangeError(`${what} has a lone surrogate, which UTF-8 cannot carry`);
  if (found.length * 3 > maxBytes && encode(found).length > maxBytes) {
    throw new RangeError(`${what} has ${encode(found).length} bytes, and may have ${maxBytes}`);
  }
  return found;
}

/** @type {(found: unknown, what: string) => string} */
export function name(found, what) {
  if (found === "") throw new RangeError(`${what} is empty`);
  return text(found, what);
}

/** @type {(found: Key) => Key} */
export function key(found) {
  if (typeof found === "string") return name(found, "a key");
  const wanted = "a string, or for a cell the array [table, row, column]";
  if (!Array.isArray(found)) throw wrongType("a key", wanted, found);
  /** @type {number} */
  const length = found.length;
  if (length !== 3) {
    const advice = length === 2 ? "; for a whole row, call row or deleteRow" : "";
    throw new TypeError(`a key must be ${wanted}, but this array has the length ${length}${advice}`);
  }
  return [name(found[0], "a table"), name(found[1], "a row"), name(found[2], "a column")];
}

/**
 * Returns the bytes of a value, and the content type that its JavaScript type implies. The bytes are a copy, because a
 * retry must send the same ones.
 * @type {(found: unknown) => [Uint8Array, string | undefined]}
 */
export function value(found) {
  if (typeof found === "string") return [encode(text(found, "a value", Infinity)), "text/plain; charset=utf-8"];
  if (found instanceof JsonValue) return [found.encoded, "application/json"];
  if (found instanceof ArrayBuffer) return [new Uint8Array(found.slice(0)), undefined];
  if (!ArrayBuffer.isView(found)) throw wrongType("a value", "a string, bytes or json(…)", found);
  return [new Uint8Array(found.buffer, found.byteOffset, found.byteLength).slice(), undefined];
}

/** @type {(bytes: Uint8Array | undefined, maxBytes: number) => void} */
export function size(bytes, maxBytes) {
  if (bytes && bytes.length > maxBytes) {
    const advice = "if the cluster's max_value is higher, give the client that maxValue";
    throw new RangeError(`a value has ${bytes.length} bytes, and may have ${maxBytes}; ${advice}`);
  }
}

/** @type {(found: unknown, what: string, low?: bigint, high?: bigint) => bigint} */
export function integer(found, what, low = -(2n ** 63n), high = 2n ** 63n - 1n) {
  if (typeof found !== "bigint" && typeof found !== "number") throw wrongType(what, "a bigint or a number", found);
  if (typeof found === "number" && !Number.isSafeInteger(found)) {
    throw new RangeError(`${what} must be an integer, and a bigint if it exceeds 2^53; it is ${found}`);
  }
  if (found < low || found > high) throw new RangeError(`${what} must be from ${low} to ${high}, not ${found}`);
  return BigInt(found);
}

/** @type {(found: unknown, what?: string) => bigint} */
export const version = (found, what = "a version") => integer(found, what, 0n, 2n ** 64n - 1n);

/** @type {(found: unknown) => string} */
export const digest = (found) => text(found, "a digest", Infinity);

/** @type {(found: readonly Key[]) => readonly Key[]} */
export function keys(found) {
  if (!Array.isArray(found)) throw wrongType("the keys", "an array", found);
  // A hole in the array is no key either.
  return Array.from(found, (each) => key(each));
}

/** @type {(found: unknown, what: string) => boolean} */
export function flag(found, what) {
  if (typeof found !== "boolean") throw wrongType(what, "a boolean", found);
  return found;
}

/** @type {<T>(found: T, what: string) => T} */
export function callback(found, what) {
  if (typeof found !== "function") throw wrongType(what, "a function", found);
  return found;
}

/** @type {(found: unknown, what: string, low?: number, high?: number) => number} */
export function milliseconds(found, what, low = 1, high = MAX_TTL_MS) {
  const parts = typeof found === "string" ? /^(\d+)(ms|s|m|h|d|w)$/.exec(found) : null;
  const ms = parts ? Number(parts[1]) * UNIT_MS[parts[2]] : found;
  if (typeof ms !== "number") {
    const hint = found === "keep" ? '; only a put takes "keep"' : "";
    throw new TypeError(`${what} must be milliseconds, or an integer with a unit such as "10s"${hint}`);
  }
  if (!(ms >= low && ms <= high)) throw new RangeError(`${what} must be from ${low} to ${high} ms, not ${ms} ms`);
  return Math.round(ms);
}

/** @type {(found: unknown, what: string, maxBytes?: number) => string} */
export function header(found, what, maxBytes = MAX_NAME_BYTES) {
  const checked = text(found, what, maxBytes);
  if (!checked) throw new RangeError(`${what} is empty`);
  if (!/^[!-~]([ -~]*[!-~])?$/.test(checked)) {
    throw new RangeError(`${what} must be printable ASCII, without spaces at its ends`);
  }
  return checked;
}

/** @type {(name: string) => boolean} Whether a proxy may change a path with this name, for `.`, `..` or `//`. */
export const mayBeCleaned = (name) => /(^|\/)\.{0,2}(\/|$)/.test(name);

/** @type {(name: string) => boolean} Whether `fetch` itself resolves this name in a path, however it is escaped. */
export const isDots = (name) => name === "." || name === "..";

/** @type {(found: unknown, what: string) => string} Checks a name, and escapes it as one segment of a path. */
export function segment(found, what) {
  const checked = name(found, what);
  if (isDots(checked)) throw new RangeError(`fetch cannot send ${what} "${checked}" in the path of this call`);
  return encodeURIComponent(checked);
}

/**
 * Escapes a name as the rest of a path. Harmless slashes stay, because some proxies refuse `%2F`.
 * @type {(found: string, what: string) => string}
 */
export function tail(found, what) {
  const escaped = segment(found, what);
  return mayBeCleaned(found) ? escaped : escaped.replaceAll("%2F", "/");
}

/** @type {(key: Key) => string} */
export function pathOf(key) {
  if (typeof key === "string") return `/kv/${tail(key, "a key")}`;
  return `/data/${key.map((part) => segment(part, "a name")).join("/")}`;
}
