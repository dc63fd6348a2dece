// The one stream of changes of the data browser. Whenever the stream has caught up, all is read anew.

import { identify, isLasting, streamingClient } from "../base/api.js";
import { redraw } from "../base/dom.js";

/** The pause before a new watch, after the node has never answered the last one. */
const RETRY_MS = 5000;

let current = null;

async function keepOpen(followed, selection, { onChange, onSynced }) {
  const { signal } = followed.closing;
  function setLive(isLive) {
    followed.isLive = isLive;
    redraw();
  }
  while (!signal.aborted) {
    try {
      const watch = streamingClient().watch({ ...selection, values: false, signal, onInterrupt: () => setLive(false) });
      for await (const { kind, key, column } of watch) {
        if (key) onChange({ row: key, column });
        if (kind === "synced") onSynced();
        if (!key) setLive(kind === "synced");
      }
    } catch (error) {
      // The console's own request ends the session if the token is refused.
      if (error.status === 401) identify().catch(() => {});
      // The cluster is too old, the token lacks a right, or no path can name the table. The button Reload remains.
      if (error.status !== null && isLasting(error)) return;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

export function unfollow() {
  current?.closing.abort();
  current = null;
}

/**
 * Follows the rows of a table that have a prefix, in place of any others, and returns whether that is live. A hidden
 * tab follows none, because all tabs share six HTTP/1.1 connections to a node.
 */
export function follow(table, prefix, listeners) {
  if (document.hidden || table !== current?.table || prefix !== current?.prefix) unfollow();
  if (table && !document.hidden && !current) {
    current = { table, prefix, isLive: false, closing: new AbortController() };
    keepOpen(current, { table, prefix }, listeners);
  }
  return current?.isLive ?? false;
}
