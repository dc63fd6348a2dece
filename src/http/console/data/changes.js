// The one stream of changes of the data browser. It keeps no position: whenever it begins, all is read anew.

import { isLasting, openStream } from "../base/api.js";
import { redraw } from "../base/dom.js";

/** A node sends `progress` at least every 10 s. */
const SILENCE_MS = 30_000;
const [FIRST_RETRY_MS, LAST_RETRY_MS] = [1000, 30_000];

let current = null;

/** Calls `onEvent(name, data)` until the stream ends. An event has one line of data, after its name. */
async function readEvents(url, signal, onEvent) {
  const ended = new AbortController();
  const watchSilence = () => setTimeout(() => ended.abort(), SILENCE_MS);
  let [timer, rest, name] = [watchSilence(), "", null];
  try {
    const body = await openStream(url, AbortSignal.any([signal, ended.signal]));
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    for (let piece = await reader.read(); !piece.done && !signal.aborted; piece = await reader.read()) {
      clearTimeout(timer);
      timer = watchSilence();
      const lines = (rest + piece.value).split("\n");
      rest = lines.pop();
      for (const line of lines) {
        if (line.startsWith("event:")) name = line.slice("event:".length).trim();
        if (line.startsWith("data:")) onEvent(name, JSON.parse(line.slice("data:".length)));
      }
    }
  } finally {
    clearTimeout(timer);
    ended.abort();
  }
}

async function keepOpen(watch, { onChange, onSynced }) {
  const { signal } = watch.closing;
  let retryMs = FIRST_RETRY_MS;
  function setLive(isLive) {
    watch.isLive = isLive;
    redraw();
  }
  function onEvent(name, data) {
    if (name === "put" || name === "delete" || name === "expire") onChange(data);
    if (name === "reset") setLive(false);
    if (name === "progress") retryMs = FIRST_RETRY_MS;
    if (name !== "synced") return;
    onSynced();
    setLive(true);
  }
  while (!signal.aborted) {
    const error = await readEvents(watch.url, signal, onEvent).catch((error) => error);
    setLive(false);
    // The cluster is too old, or the token lacks a right. The button Reload remains.
    if (error?.status && isLasting(error)) return;
    await new Promise((resolve) => setTimeout(resolve, retryMs));
    retryMs = Math.min(2 * retryMs, LAST_RETRY_MS);
  }
}

export function unfollow() {
  current?.closing.abort();
  current = null;
}

/**
 * Follows the stream at `url` in place of any other, and returns whether it is live. A hidden tab follows none,
 * because all tabs share six HTTP/1.1 connections to a node.
 */
export function follow(url, listeners) {
  if (document.hidden || url !== current?.url) unfollow();
  if (url && !document.hidden && !current) {
    current = { url, isLive: false, closing: new AbortController() };
    keepOpen(current, listeners);
  }
  return current?.isLive ?? false;
}
