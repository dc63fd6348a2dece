/** A flat key, or the table, row and column of a cell. */
export type Key = string | readonly [table: string, row: string, column: string];
/** Text is stored as UTF-8. */
export type Value = string | ArrayBuffer | ArrayBufferView | JsonValue;
/** Milliseconds, or an integer with a unit, such as `"500ms"`, `"10s"`, `"5m"`, `"2h"`, `"7d"` or `"2w"`. */
export type Duration = number | string;
/** Versions, fencing tokens and sums have 64 bits, so calls return a `bigint`. They also take a safe `number`. */
export type Integer = bigint | number;

/** A value from `json`. */
export interface JsonValue {
  readonly encoded: Uint8Array;
}

/** Makes a value that is stored as JSON, such as `json({ port: 80 })`. */
export function json(data: unknown): JsonValue;

interface Decodable {
  /** The value, decoded as UTF-8. It throws if there is no value, or if that is no UTF-8. */
  readonly text: string;
  /** The value as an integer. It throws if the value is none. */
  readonly number: bigint;
  /** Returns the value, parsed as JSON. */
  json<T = unknown>(): T;
  readonly version: bigint;
  readonly contentType: string | null;
  readonly expiresAt: Date | null;
}

/** A stored value. */
export interface Entry extends Decodable {
  /** The flat key, or the row of a cell. */
  readonly key: string;
  readonly value: Uint8Array;
  /** The id of its lease; `hidden` if the lease is another token's. */
  readonly lease: string | null;
  /** For a stale read: an upper bound on its age in milliseconds, if the node knows one. */
  readonly staleness: number | null;
}

/** The result of an operation. A `get` has the value, and an `add` has the sum. */
export interface Result extends Decodable {
  readonly value: Uint8Array | null;
}

/** The result of `ops.row`. A row has no value and no version of its own. */
export interface RowResult extends Result {
  readonly columns: Map<string, Entry>;
  /** What `ops.ifRowDigest` takes. It changes whenever a column appears, vanishes or is written. */
  readonly digest: string;
}

export interface Row {
  readonly name: string;
  readonly columns: Map<string, Entry>;
}

/** An item of a watch. The kinds `synced` and `reset` name no cell. */
export interface WatchEvent extends Decodable {
  readonly kind: "put" | "delete" | "expire" | "synced" | "reset";
  /** The flat key, or the row. */
  readonly key: string;
  readonly column: string;
  readonly value: Uint8Array | null;
  /** Whether the value is left out because it exceeds 256 KiB. Read it by `get`. */
  readonly tooLarge: boolean;
  /** The same text for all events of one transaction. */
  readonly txn: string | null;
}

export interface Holder {
  readonly name: string;
  readonly token: bigint;
  readonly value: string;
  readonly waiting: number;
}

/** A lease that has not ended. In a list of leases, it has neither cells nor locks. */
export interface LeaseInfo {
  readonly id: string;
  /** Milliseconds. */
  readonly expiresIn: number;
  readonly cells: [table: string, row: string, column: string][];
  readonly locks: string[];
}

export interface ConnectOptions {
  /** The secret of a token, or a function that returns it and is called again after a refusal. */
  token?: string | (() => string | Promise<string>);
  /** Only in Node: a file with the secret, which is read again after a refusal. */
  tokenFile?: string | URL;
  /** Only in Node: the PEM file with the authorities of `https` nodes. */
  ca?: string | URL;
  /** Only in Node: the PEM files of a certificate for nodes that ask for one. */
  cert?: string | URL;
  key?: string | URL;
  /** The time of one call, with all its attempts. The default is 15 s. */
  timeout?: Duration;
  /** How often a watch or a wait hears from its node; 2 s by default. It leaves a frozen node soon after that. */
  heartbeat?: Duration;
  /** Whether to learn the other nodes from the cluster, once a minute. */
  discover?: boolean;
  /**
   * Whether a transaction, or a request for a cell or a row, begins at the node that leads its shard, which saves a
   * hop. A token needs the right `cluster: read`.
   */
  straightToLeaders?: boolean;
  /** The zone whose nodes the client uses while one of them is ready. An empty name stands for no zone. */
  zone?: string;
  /** The bytes of the largest value, as the cluster's setting has it. The default is 8 MiB. */
  maxValue?: number;
  /** How many calls are under way at once, while the others wait. As many waits keep a connection. Default: 64. */
  maxConnections?: number;
  /** Hears of failures in the background, which the client goes on retrying. The default is `console.warn`. */
  onWarning?: (message: string) => void;
  fetch?: typeof fetch;
}

export interface CallOptions {
  /** Ends the call with the signal's reason, or with `OutcomeUnknown` if a write is under way. */
  signal?: AbortSignal;
}

export interface WriteOptions extends CallOptions {
  /** Names the write, so that you may repeat it. By default the client makes up a key for one call. */
  idempotencyKey?: string;
}

export interface Conditional {
  /** The version that the cell must have. 0 stands for an absent cell. */
  version?: Integer;
}

export interface RowConditional {
  /** The digest that the row must have. */
  digest?: string;
  /** Whether the row must have a column, or must have none. */
  exists?: boolean;
}

export interface Lifetime {
  /** In an update, it applies only to a new cell. Outside a batch, a put with `"keep"` keeps the expiry. */
  ttl?: Duration;
  /** The id of a lease, or `"keep"` to leave the cell with the lease that it has. */
  lease?: string;
}

export interface PutOptions extends Conditional, Lifetime {
  expiresAt?: Date;
  contentType?: string;
}

export interface AddOptions extends Conditional, Lifetime {
  min?: Integer;
  max?: Integer;
}

/** Beside a prefix, a range may have the first name, and the name before which it ends. */
export interface Bounds {
  start?: string;
  end?: string;
}

/** Selects a page of a list. `null` counts as absent, so the first page needs no special case. */
export interface Page {
  /** The most items that the list has in all. */
  limit?: number | null;
  /** The last name of the page before. The list has only the names that follow it in the list's direction. */
  after?: string | null;
}

/** The range of a condition. With `after`, it also needs the direction of its list. */
export interface Span extends Bounds, Pick<Selection, "after" | "reverse"> {
  table?: string;
}

export interface RangeOptions extends Bounds, CallOptions {}

/** The options of a list in a transaction. Without a `limit`, it has the whole range, or throws `TooLarge`. */
export interface Selection extends Bounds, Page {
  reverse?: boolean;
  /** From 1 to 10,000. A list that has this many items does not depend on the names beyond them. */
  limit?: number | null;
}

export interface TransactOptions extends CallOptions {
  /**
   * The time for all runs, without the wait for a connection while the cluster serves. A request that has begun gets at
   * least 2 s. By default the client's `timeout` applies, which does not count the wait behind rivals that get through.
   */
  timeout?: Duration;
}

export interface ListOptions extends RangeOptions, Page {
  reverse?: boolean;
}

export interface WatchOptions extends CallOptions {
  /** Selects flat keys, or with a `table` its rows. */
  prefix?: string;
  key?: string;
  table?: string;
  column?: string;
  /** Whether every present cell comes as a `put` first, and again after each `reset`. */
  snapshot?: boolean;
  /** The `position` of a watch of the same cells. With `null`, the watch begins as it does after a `reset`. */
  after?: string | null;
  values?: boolean;
  /** Is called when a connection fails, before the watch makes the next one. */
  onInterrupt?: (error: QuoringError) => void;
}

export interface LeaseOptions extends CallOptions {
  /** From 1 s to 24 h, and 10 s by default. */
  ttl?: Duration;
}

export interface CampaignOptions extends LeaseOptions {
  /** The text that observers see. */
  value?: string;
}

export interface LockOptions extends CampaignOptions {
  /**
   * The call throws `Locked` if the lock is not granted within this time. By default it waits without limit. During an
   * outage, the call may take the client's timeout longer, and then throws `Unavailable`.
   */
  wait?: Duration;
}

/** An operation on one cell, from `ops`. */
export interface Operation<R = Result | null> {
  readonly kind: "get" | "put" | "delete" | "touch" | "add" | "append" | "merge";
  readonly key: Key;
  /** Never set. It only carries the type of the result. */
  readonly result?: R;
}

/** An operation on a whole row, from `ops`. */
export interface RowOperation<R = Result | null> {
  readonly kind: "get" | "delete";
  readonly table: string;
  readonly row: string;
  /** Never set. It only carries the type of the result. */
  readonly result?: R;
}

/** An operation of a transaction that reads a range, from `ops`. */
export interface ListOperation<Item = Entry | Row | string> {
  readonly kind: "list";
  /** Never set. It only carries the type of the result. */
  readonly result?: Listing<Item>;
}

/** A range as it was before the writes of its transaction. */
export interface Listing<Item> {
  readonly items: Item[];
  /** What `ops.ifDigest` takes. */
  readonly digest: string;
  /** Whether the list has reached its limit, so that more items may follow. */
  readonly more: boolean;
}

/** A condition of a transaction, from `ops`. */
export interface Condition {
  readonly members: Readonly<Record<string, unknown>>;
}

/** Makes the operations of transactions and batches, and the conditions of transactions. */
export const ops: {
  /** Reads a cell as it was before the transaction or the batch. */
  get(key: Key): Operation;
  put(key: Key, value: Value, options?: PutOptions): Operation<Result>;
  delete(key: Key, options?: Conditional): Operation;
  touch(key: Key, ttl: Duration | null, options?: Conditional): Operation;
  add(key: Key, by?: Integer, options?: AddOptions): Operation<Result>;
  append(key: Key, value: Value, options?: Conditional & Lifetime): Operation<Result>;
  merge(key: Key, patch: object, options?: Conditional & Lifetime): Operation<Result>;
  /** Reads a row as it was before the transaction or the batch. With `values: false`, its values are empty. */
  row(table: string, row: string, options?: RowConditional & { values?: boolean }): RowOperation<RowResult | null>;
  /** Removes all columns of a row, also those that earlier operations have written. */
  deleteRow(table: string, row: string, options?: RowConditional): RowOperation;
  list(prefix?: string, options?: Selection): ListOperation<Entry>;
  keys(prefix?: string, options?: Selection & { table?: string }): ListOperation<string>;
  rows(table: string, prefix?: string, options?: Selection): ListOperation<Row>;
  /** Holds if a range has the names and versions that its list had. Repeat that list's table and bounds. */
  ifDigest(prefix: string, digest: string, options?: Span): Condition;
  ifEmpty(prefix: string, options?: Span): Condition;
  ifNotEmpty(prefix: string, options?: Span): Condition;
  /** Holds if a row has the columns and versions that `ops.row` has found. */
  ifRowDigest(table: string, row: string, digest: string): Condition;
  ifRowExists(table: string, row: string): Condition;
  ifRowAbsent(table: string, row: string): Condition;
  ifVersion(key: Key, version: Integer): Condition;
  ifExists(key: Key): Condition;
  ifAbsent(key: Key): Condition;
  ifValue(key: Key, value: Value): Condition;
  /** Holds if the lease with this id has not ended. */
  ifLease(lease: string): Condition;
  /** Holds if the lease still holds the lock with this fencing token. A lock's `txn` adds it by itself. */
  ifLock(name: string, lease: string, token: Integer): Condition;
};

/** Items, or arrays of them, and perhaps options at the end. */
export type Items<Item> = (Item | readonly Item[] | WriteOptions)[];

/** The results of the operations among some items, in order. */
export type Results<T extends readonly unknown[], Done extends unknown[] = []> = T extends readonly []
  ? Done
  : T extends readonly [infer First, ...infer Rest]
    ? Results<Rest, [...Done, ...ResultsOfItem<First>]>
    : [...Done, ...ResultOf<T[number]>[]];
type ResultsOfItem<T> = [ResultOf<T>] extends [never]
  ? []
  : [T] extends [{ kind: string }]
    ? [ResultOf<T>]
    : ResultOf<T>[];
type ResultOf<T> = T extends readonly (infer Item)[] ? ResultOfOne<Item> : ResultOfOne<T>;
type ResultOfOne<T> = T extends Operation | RowOperation | ListOperation
  ? Exclude<T["result"], undefined>
  : never;

/**
 * What the function of `transact` reads and writes by. Writes are buffered, so they need no `await`. A read shows the
 * writes before its call, with the version 0. After a read has failed, nothing is committed.
 */
export interface Transaction {
  /** Calls that begin together, as in `Promise.all`, share one request. */
  get(key: Key): Promise<Entry | null>;
  getMany(keys: readonly Key[]): Promise<(Entry | null)[]>;
  /** Returns the columns of a row, or `null`. It involves only that row's shard. A new column is a conflict. */
  row(table: string, row: string): Promise<Map<string, Entry> | null>;
  /** Returns flat keys with their values, by name. */
  list(prefix?: string, options?: Selection): Promise<Entry[]>;
  /** Returns the names of flat keys, or of a table's rows. */
  keys(prefix?: string, options?: Selection & { table?: string }): Promise<string[]>;
  rows(table: string, prefix?: string, options?: Selection): Promise<Row[]>;
  /**
   * A cell that the function has read or put keeps its TTL and its lease. Any of `ttl`, `expiresAt` and `lease`
   * replaces both, and `ttl: null` removes both. `ttl: "keep"` keeps the expiry without a read.
   */
  put(key: Key, value: Value, options?: Omit<PutOptions, "version" | "ttl"> & { ttl?: Duration | null }): void;
  delete(key: Key): void;
  /** Removes all columns of a row without reading it. */
  deleteRow(table: string, row: string): void;
  touch(key: Key, ttl: Duration | null): void;
  /** Adds without reading, and so without a conflict. `transact` throws `Refused` if the sum breaks a bound. */
  add(key: Key, by?: Integer, options?: { min?: Integer; max?: Integer; ttl?: Duration }): void;
  append(key: Key, value: Value, options?: { ttl?: Duration }): void;
  /** Applies a JSON merge patch without reading. `transact` throws `Refused` if the value is no JSON. */
  merge(key: Key, patch: object, options?: { ttl?: Duration }): void;
}

/**
 * The changes of some cells. The watch moves to another node when its own fails. Each change comes exactly once, or
 * else the event `reset` does. Only the changes of one row are in order. Leaving a `for await` loop closes the watch.
 */
export interface Watch extends AsyncIterableIterator<WatchEvent> {
  /** Connects, and waits until the watch covers every later write. Otherwise the first `next` connects. */
  ready(): Promise<Watch>;
  /** The last position that was passed, for `after`. Resuming there may repeat events, and loses none. */
  readonly position: string | null;
  /** Whether the watch has a connection that has caught up. */
  readonly isSynced: boolean;
  close(): void;
}

/** A map from keys to entries that follows the store. Until it is ready, a read throws `Unavailable`. */
export interface Mirror extends Iterable<[string, Entry]> {
  /** Waits for the first whole copy. If the call throws, as for a refused token, the mirror goes on trying. */
  ready(options?: CallOptions): Promise<Mirror>;
  get(key: string): Entry | undefined;
  has(key: string): boolean;
  readonly size: number;
  /** Returns all keys at one position, sorted. */
  copy(): Map<string, Entry>;
  keys(): IterableIterator<string>;
  values(): IterableIterator<Entry>;
  /** Yields a copy at once, and then after each change. A slow caller skips to the newest copy. */
  changes(options?: CallOptions): AsyncGenerator<Map<string, Entry>, void>;
  /** The milliseconds since a node has last confirmed the copy. While all is well, that is below the `heartbeat`. */
  readonly age: number;
  /** The last refusal since then, such as that of a revoked token, or an outage that has outlasted the timeout. */
  readonly error: QuoringError | null;
  /** Stops following. The last copy can still be read. */
  close(): void;
}

/** A lease that is renewed in the background, also through an outage. */
export interface Lease {
  /** What the option `lease` of a write takes. */
  readonly id: string;
  /** Whether the lease has ended, or has ever been without a renewal for so long that it might have. */
  readonly lost: boolean;
  /** Is aborted at that loss. */
  readonly signal: AbortSignal;
  /** Ends the lease, which removes its cells. It is no error if the lease has ended before. */
  revoke(): Promise<void>;
}

/**
 * A cell under a lease of its own. It is written again if the lease ends or the cell is deleted. A value that another
 * client writes there stays until it is gone.
 */
export interface Registration {
  /** Whether the cell is known to be there, with this value. */
  readonly registered: boolean;
  /** Removes the cell. If the cluster cannot be reached, the cell goes after its TTL. */
  close(): Promise<void>;
}

/** A holder can lose its lock without knowing. Write by `txn` or `transact`, and give other systems the `token`. */
export interface HeldLock {
  readonly name: string;
  /** The fencing token, which is greater than that of every earlier holder. */
  readonly token: bigint;
  /** The id of the lock's lease, which may own cells as well. */
  readonly lease: string;
  /** Whether the lock is not held any more, or might not be. A loss is final. */
  readonly lost: boolean;
  /** Is aborted with `LockLost` at that loss. */
  readonly signal: AbortSignal;
  /** Works as the client's `txn`, but applies nothing and throws `LockLost` unless the lock is still held. */
  txn<T extends Items<Condition | Operation | RowOperation | ListOperation>>(...items: T): Promise<Results<T>>;
  /** Works as the client's `transact`, with the same fence, even if `work` only reads. */
  transact<T>(work: (tx: Transaction) => T | Promise<T>, options?: TransactOptions): Promise<T>;
  /** Releases the lock. If the cluster cannot be reached, the lock is free after its TTL. */
  release(): Promise<void>;
}

/** A client of one cluster. Make one, and share it. */
export interface Client {
  /** Returns a flat key or a cell, or `null` if it does not exist. */
  get(key: Key, options?: CallOptions): Promise<Entry | null>;
  /** Returns up to 1,000 flat keys or cells as they are at one instant, with `null` for each missing one. */
  getMany(keys: readonly Key[], options?: CallOptions): Promise<(Entry | null)[]>;
  /** Writes a value, and returns its version. Throws `Conflict` if the cell has another than the given `version`. */
  put(key: Key, value: Value, options?: PutOptions & WriteOptions): Promise<bigint>;
  /** Works as `put`, and throws `Conflict` if the cell exists. */
  create(key: Key, value: Value, options?: Omit<PutOptions, "version"> & WriteOptions): Promise<bigint>;
  /** Works as `put`, and demands the `version`. */
  update(key: Key, value: Value, options: PutOptions & WriteOptions & { version: Integer }): Promise<bigint>;
  /** Removes a cell, and returns whether it has existed. */
  delete(key: Key, options?: Conditional & WriteOptions): Promise<boolean>;
  /** Gives a cell a new TTL, or with `null` removes its TTL. Returns whether the cell exists. */
  touch(key: Key, ttl: Duration | null, options?: Conditional & WriteOptions): Promise<boolean>;
  /** Adds to a number, and returns the sum. Throws `Refused` if the sum would break a bound. */
  add(key: Key, by?: Integer, options?: AddOptions & WriteOptions): Promise<bigint>;
  /** Appends to a value, and returns the new version. */
  append(key: Key, value: Value, options?: Conditional & Lifetime & WriteOptions): Promise<bigint>;
  /** Applies a JSON merge patch, in which `null` removes a member. Returns the new version. */
  merge(key: Key, patch: object, options?: Conditional & Lifetime & WriteOptions): Promise<bigint>;
  /** Sends a message about a flat key, and returns the reply. It has no idempotency key, so prefer `put`. */
  message(
    kind: "GET" | "SET" | "DELETE",
    key: string,
    value?: string,
  ): Promise<{ status: "SUCCESS" | "ERROR"; value: string | null; error: string | null }>;

  /**
   * Returns the columns of a row at one instant, or `null`. A row beyond 64 MiB is read in several pages. With `limit`
   * or `after`, it lists a page of the columns by name, and returns `null` if that is empty.
   */
  row(table: string, row: string, options?: Page & CallOptions): Promise<Map<string, Entry> | null>;
  /** Writes columns of a row at one instant, and returns their version. `null` removes a column. */
  writeRow(
    table: string,
    row: string,
    columns: Record<string, Value | null> | Map<string, Value | null>,
    options?: { ttl?: Duration } & WriteOptions,
  ): Promise<bigint>;
  /** Removes a row at one instant, and returns whether it has existed. */
  deleteRow(table: string, row: string, options?: WriteOptions): Promise<boolean>;

  /**
   * Applies all operations if all conditions hold, at one instant. Returns a result for each operation, which is
   * `null` if its cell or row is missing. Throws `Conflict` or `Refused`, whose `failed` is the item.
   */
  txn<T extends Items<Condition | Operation | RowOperation | ListOperation>>(...items: T): Promise<Results<T>>;
  /**
   * Runs `work` as one transaction, and again whenever what it has read has changed. Its result or its error reaches
   * the caller only if all its reads have held at one instant. Throws `Conflict` if conflicts last until the timeout.
   * In Node, it also does so once `work` has spoiled three runs by writing what it has read outside of `tx`.
   */
  transact<T>(work: (tx: Transaction) => T | Promise<T>, options?: TransactOptions): Promise<T>;
  /**
   * Sends many operations at once. Those on one row are atomic, and rows succeed or fail independently. If any
   * operation fails, the call throws `BatchFailed`.
   */
  batch<T extends Items<Operation | RowOperation>>(...operations: T): Promise<Results<T>>;

  /** Yields flat keys with their values, by name. With a `delimiter`, it leaves out the keys in folders. */
  list(prefix?: string, options?: ListOptions & { delimiter?: string }): AsyncGenerator<Entry, void>;
  /**
   * Yields the names of flat keys, or of a table's rows, in order. A name that has the `delimiter` after the prefix is
   * cut behind it, and stands once for its whole folder.
   */
  keys(prefix?: string, options?: ListOptions & { table?: string; delimiter?: string }): AsyncGenerator<string, void>;
  /** Yields the rows of a table with their columns, by name. */
  rows(table: string, prefix?: string, options?: ListOptions): AsyncGenerator<Row, void>;
  tables(options?: Page & CallOptions): AsyncGenerator<string, void>;
  /** Counts flat keys, or the rows of a table. */
  count(prefix?: string, options?: RangeOptions & { table?: string }): Promise<number>;
  /** Removes flat keys, or rows of a table, one by one. Without a bound, the call needs `all: true`. */
  deleteRange(
    prefix?: string,
    options?: RangeOptions & { table?: string; all?: boolean },
  ): Promise<{ deleted: number; kept: number }>;

  /** Returns a view whose reads any replica may answer. They lack no write that is older than `maxAge`. */
  stale(maxAge?: Duration): Client;
  /**
   * Returns a view whose reads any replica may answer, and still show all that the view has written and read. It sends
   * one request at a time, whose timeout begins with its turn. `token` continues the session that had this
   * `sessionToken`.
   */
  session(token?: string | null): Client;
  readonly sessionToken: string | null;

  /**
   * Waits until a cell has another `version` than the given one, by default until it exists. Returns the cell, or
   * `null` if it is gone. Values may be skipped. `AbortSignal.timeout` limits the wait.
   */
  waitFor(key: Key, options?: Conditional & CallOptions): Promise<Entry | null>;
  watch(options?: WatchOptions): Watch;
  /** Begins a local copy of the flat keys with a prefix, which follows the store through all failures. */
  mirror(prefix?: string): Mirror;

  /** Creates a lease that renews itself. */
  lease(options?: LeaseOptions): Promise<Lease>;
  /** Writes a cell that goes `ttl` after this process has died, and is written again if it is lost earlier. */
  register(key: Key, value: Value, options?: LeaseOptions): Promise<Registration>;
  /** Creates a lease that the caller renews, and returns its id. */
  grantLease(ttl: Duration, options?: CallOptions): Promise<string>;
  /** Lets a lease last `ttl` from now. Returns `false` if it has ended. */
  renewLease(lease: string, ttl: Duration, options?: CallOptions): Promise<boolean>;
  /** Ends a lease, which removes its cells and frees its locks. Returns `false` if it had ended before. */
  revokeLease(lease: string, options?: CallOptions): Promise<boolean>;
  leaseInfo(lease: string, options?: CallOptions): Promise<LeaseInfo | null>;
  /** Yields the leases of this client's token. Root gets all. */
  leases(options?: Page & CallOptions): AsyncGenerator<LeaseInfo, void>;

  /** Waits for a lock, in the order of arrival. If this process dies, the lock is free after `ttl`. */
  lock(name: string, options?: LockOptions): Promise<HeldLock>;
  /** Runs `work` with the lock, and releases it. Throws `LockLost` if the lock was lost meanwhile. */
  lock<T>(name: string, options: LockOptions, work: (held: HeldLock) => T | Promise<T>): Promise<T>;
  lock<T>(name: string, work: (held: HeldLock) => T | Promise<T>, options?: LockOptions): Promise<T>;
  /**
   * Calls `lead` whenever this client holds a lock, until `lead` returns while the lock is held. `lead` must end when
   * the lock's `signal` is aborted. After a loss or an outage, the client joins the queue again.
   */
  campaign<T>(name: string, options: CampaignOptions, lead: (held: HeldLock) => T | Promise<T>): Promise<T>;
  campaign<T>(name: string, lead: (held: HeldLock) => T | Promise<T>, options?: CampaignOptions): Promise<T>;
  /** Returns the holder of a lock, or `null` if it is free. */
  holder(name: string, options?: CallOptions): Promise<Holder | null>;
  /** Yields the holder of a lock, and then each next one. `null` stands for a free lock. Some may be skipped. */
  observe(name: string, options?: CallOptions): AsyncGenerator<Holder | null, void>;
  locks(prefix?: string, options?: Page & CallOptions): AsyncGenerator<Holder, void>;
  /** Takes a lock from the holder that has this fencing token. Returns whether there was that holder. */
  breakLock(name: string, token: Integer, options?: CallOptions): Promise<boolean>;

  /** Returns the URLs of the cluster's nodes. Any token may ask. */
  nodes(options?: CallOptions): Promise<string[]>;
  /**
   * Ends the client's watches, leases and locks, so that Node can exit. A lock whose function still runs is lost at
   * once, and is released when that function ends. A view of a client has nothing to close.
   */
  close(): Promise<void>;
}

/**
 * Returns a client of the cluster that these nodes belong to. In Node, the defaults come from `QUORING_SERVER`,
 * `QUORING_TOKEN`, `QUORING_CA` and `QUORING_ZONE`. In a browser, the default server is the page's origin.
 */
export function connect(servers?: string | URL | readonly (string | URL)[], options?: ConnectOptions): Client;

/** A write that fails was not applied and never will be, unless the error says `mayHaveBeenApplied`. */
export class QuoringError extends Error {
  /** The HTTP status, if there was an answer. */
  status: number | null;
  /** The type of the node's problem, such as `over-quota`. */
  kind: string | null;
  /** The id under which the node has logged the request. */
  requestId: string | null;
  /** The item for which a transaction was rejected. */
  failed: Condition | Operation | RowOperation | ListOperation | null;
  mayHaveBeenApplied: boolean;
}
/** The write may have been applied, or may be applied later. */
export class OutcomeUnknown extends QuoringError {
  /** Repeat the call with this key within ten minutes, and it is applied once. */
  idempotencyKey: string | null;
}
/** No node could serve the call in time. A later call may succeed. */
export class Unavailable extends QuoringError {}
/** A condition does not hold. */
export class Conflict extends QuoringError {
  /** The present version of the cell, if it exists. */
  version: bigint | null;
}
/** The present state forbids the call: a sum would break its bound, or a value does not fit its update. */
export class Refused extends QuoringError {}
/** The cluster does not accept the token. */
export class Unauthorized extends QuoringError {}
/** The token lacks a right. */
export class Forbidden extends QuoringError {}
/** The request, or what it asks for, exceeds a limit of the cluster. */
export class TooLarge extends QuoringError {}
/** A session or a cursor is of another cluster, or predates a restore. */
export class Gone extends QuoringError {}
/** Another lease holds the lock. */
export class Locked extends QuoringError {}
/** The lease has ended, or must be presumed to have ended. */
export class LeaseLost extends QuoringError {}
/** The lock is not held any more, or must be presumed to be lost. */
export class LockLost extends LeaseLost {}
/** The answer is not Quoring's. It comes from a proxy, or from another program at that address. */
export class ForeignAnswer extends QuoringError {}
/** Some operations of a batch have failed. The operations on other rows were applied. */
export class BatchFailed extends QuoringError {
  /** The result or the error of each operation. */
  results: (Result | QuoringError | null)[];
}
