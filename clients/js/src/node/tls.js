// A `fetch` with certificates of its own. The `fetch` of Node takes them only from a package.

import { Agent, request } from "node:https";
import { Readable } from "node:stream";
import { createSecureContext } from "node:tls";
import { readText } from "./files.js";

/** Less than the default `idle_timeout` of nodes. */
const IDLE_MS = 30_000;

/** @param {string | URL} path */
function readPem(path) {
  const text = readText(path).replace(/\s*[\r\n]\s*/g, "\n");
  if (!text.includes("-----BEGIN ")) throw new TypeError(`${path} is not in PEM format`);
  return text;
}

/**
 * @param {{ ca?: string | URL, cert?: string | URL, key?: string | URL }} files
 * @returns {typeof fetch}
 */
export function secureFetch({ ca, cert, key = cert }) {
  if (key && !cert) throw new TypeError("key needs cert");
  const [authorities, certificate, secret] = [ca, cert, key].map((path) => (path ? readPem(path) : undefined));
  const secureContext = createSecureContext({ ca: authorities, cert: certificate, key: secret });
  const agent = new Agent({ keepAlive: true, timeout: IDLE_MS, secureContext });
  return (url, init = {}) => {
    if (!String(url).startsWith("https:")) return fetch(url, init);
    return new Promise((resolve, reject) => {
      const { method, headers, signal, body } = init;
      const sent = request(String(url), { method, headers, signal, agent }, (answer) => {
        const status = answer.statusCode;
        const isEmpty = [204, 205, 304].includes(status);
        if (isEmpty) answer.resume();
        try {
          resolve(new Response(isEmpty ? null : Readable.toWeb(answer), { status, headers: answer.headers }));
        } catch (error) {
          reject(error);
        }
      });
      sent.on("error", (cause) => reject(new TypeError("fetch failed", { cause })));
      sent.end(body);
    });
  };
}
