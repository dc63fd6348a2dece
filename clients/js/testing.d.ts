import type { Client, Duration } from "./types.js";

/** An empty cluster of one node on loopback, which keeps its data in memory. */
export interface TestNode {
  readonly url: string;
  /** A client of this node. It ignores the `QUORING_…` variables. */
  readonly db: Client;
  /** Closes `db` and ends the node. The node also ends when this process exits, unless a signal kills the process. */
  stop(): Promise<void>;
}

export interface TestNodeOptions {
  /** The name of a program on the PATH, or its path. The default is `quoring`. */
  binary?: string;
  /** The time for the start. The default is 60 s. */
  timeout?: Duration;
}

/** Only in Node: starts a node on a free port, and waits until it serves. An error has the end of the node's log. */
export function startNode(options?: TestNodeOptions): Promise<TestNode>;
