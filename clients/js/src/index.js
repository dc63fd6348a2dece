// The entry of the package for browsers. `types.d.ts` describes all that it exports.

import { Client } from "./client.js";

export * from "./errors.js";
export { ops } from "./ops.js";
export { json } from "./values.js";

/** @type {typeof import("../types.js").connect} */
export const connect = (servers = globalThis.location?.origin, options = {}) => Client.connect(servers, options);
