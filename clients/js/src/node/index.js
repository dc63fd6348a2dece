// The entry of the package for Node, which adds the variables of the command line, and files.

import { AsyncLocalStorage } from "node:async_hooks";
import process from "node:process";
import { setContext } from "../calls.js";
import * as checks from "../checks.js";
import { Client } from "../client.js";
import { parseUrls } from "../nodes.js";
import { readText } from "./files.js";
import { secureFetch } from "./tls.js";

export * from "../errors.js";
export { ops } from "../ops.js";
export { json } from "../values.js";

const DEFAULT_SERVER = "http://127.0.0.1:7001";

setContext(new AsyncLocalStorage());

/** @type {typeof import("../../types.js").connect} */
export function connect(servers = process.env.QUORING_SERVER || DEFAULT_SERVER, options = {}) {
  const urls = parseUrls(servers);
  const { tokenFile, ca, cert, key, ...rest } = checks.object(options, "the options");
  if (tokenFile !== undefined) {
    if (rest.token !== undefined) throw new TypeError("give either token or tokenFile");
    // A wrong path shows now, and not at the first call.
    readText(tokenFile);
    rest.token = () => readText(tokenFile);
  }
  rest.token ??= process.env.QUORING_TOKEN || undefined;
  if (rest.zone === undefined) rest.zone = process.env.QUORING_ZONE;
  const plain = urls.find((url) => url.startsWith("http:"));
  if (plain && (ca || cert || key)) {
    throw new TypeError(`${plain} would be reached without TLS; write its URL with https://`);
  }
  if (rest.fetch && (ca || cert || key)) throw new TypeError("give either fetch, or ca, cert and key");
  const files = { ca: ca ?? (process.env.QUORING_CA || undefined), cert, key };
  if (urls.some((url) => url.startsWith("https:")) && (files.ca || cert || key)) rest.fetch ??= secureFetch(files);
  return Client.connect(urls, rest);
}
