// The entry `quoring/testing`, which starts a throw-away node. `testing.d.ts` describes it.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import process from "node:process";
import { setTimeout } from "node:timers/promises";
import * as checks from "../checks.js";
import { Client } from "../client.js";
import { randomKey } from "../slots.js";
import { now } from "../time.js";
import { readText } from "./files.js";

/** Another program may take a free port before the node does. */
const MAX_STARTS = 3;
const [POLL_MS, PROBE_TIMEOUT_MS] = [20, 2000];
const SHOWN_LOG_CHARACTERS = 2000;

/** @type {Set<() => void>} */
const atExit = new Set();
process.on("exit", () => {
  for (const remove of atExit) remove();
});

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

/** @type {(url: string, name: string) => Promise<boolean>} The name tells the node from that of a parallel test. */
async function isReady(url, name) {
  /** @param {string} path */
  async function ask(path) {
    // TypeScript 4.8 does not know this method.
    const signal = /** @type {any} */ (AbortSignal).timeout(PROBE_TIMEOUT_MS);
    const response = await fetch(url + path, { signal });
    const text = await response.text();
    return response.ok ? text : null;
  }
  return (await ask("/readyz?check=linearizable")) !== null && Boolean((await ask("/cluster"))?.includes(name));
}

/** @type {(binary: string, port: number, name: string) => Promise<{ log: string, isUp(): boolean, end(): unknown }>} */
async function launch(binary, port, name) {
  const cwd = mkdtempSync(resolve(tmpdir(), "quoring-"));
  writeFileSync(resolve(cwd, "cluster.toml"), `[cluster]\nname = "${name}"\ndisk_reserve = "0B"\n`);
  const log = resolve(cwd, "log");
  const output = openSync(log, "w");
  // These variables belong to the user's real cluster.
  const env = Object.fromEntries(Object.entries(process.env).filter(([it]) => !/^(QUORING|OTEL)_/.test(it)));
  const words = ["serve", `${port}`, "--no-persistence", "--threads", "2"];
  const child = spawn(binary, words, { cwd, env, stdio: ["ignore", output, output] });
  closeSync(output);
  const isUp = () => child.exitCode === null && child.signalCode === null;
  function remove() {
    atExit.delete(remove);
    if (child.pid) child.kill("SIGKILL");
    rmSync(cwd, { recursive: true, force: true, maxRetries: 3 });
  }
  atExit.add(remove);
  await once(child, "spawn").catch((cause) => {
    remove();
    throw new Error(`cannot run ${binary}; put it on the PATH, or give its path as binary`, { cause });
  });
  // A test that forgets `stop` must still end.
  child.unref();
  async function end() {
    child.ref();
    remove();
    if (isUp()) await once(child, "exit");
  }
  return { log, isUp, end };
}

/** @type {typeof import("../../testing.js").startNode} */
export async function startNode(options = {}) {
  const { binary = "quoring", timeout = "60s" } = checks.options(options, ["binary", "timeout"]);
  const program = checks.name(binary, "binary").includes("/") ? resolve(binary) : binary;
  const deadline = now() + checks.milliseconds(timeout, "timeout");
  for (let starts = 1; ; starts++) {
    const [port, name] = [await freePort(), `test-${randomKey()}`];
    const [url, { log, isUp, end }] = [`http://127.0.0.1:${port}`, await launch(program, port, name)];
    while (isUp() && now() < deadline) {
      if (await isReady(url, name).catch(() => false)) {
        const db = Client.connect(url, {});
        return { url, db, stop: () => db.close().finally(end) };
      }
      await setTimeout(POLL_MS);
    }
    const why = `${isUp() ? "was not ready in time" : "has ended"}:\n${readText(log).slice(-SHOWN_LOG_CHARACTERS)}`;
    await end();
    if (starts === MAX_STARTS || now() >= deadline) throw new Error(`${binary} ${why}`);
  }
}
