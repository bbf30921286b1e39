// The public types of a store.

import type { WatchOptions } from "./events.js";

/** Settings of a store. Durations are in milliseconds. */
export interface StoreOptions<V> extends Pick<WatchOptions, "headers" | "credentials"> {
  /**
   * Names the database. Tabs that use the same name share entries, writes and one stream. A tab
   * may omit `events` or `send`, and then leaves that work to the tabs that have them.
   */
  name: string;
  /** The URL of the backend's event stream. Without it, entries become stale only by age. */
  events?: string | URL;
  /**
   * The version of the values' shape. A change drops cached entries and keeps queued writes.
   * Default: 0.
   */
  schema?: number;
  /**
   * The maximum number of entries in memory, and in IndexedDB. Above it, the store evicts the least
   * recently used entry from memory, and the 10% that expire first from IndexedDB. Default: 5,000.
   */
  maxEntries?: number;
  /** The maximum number of queued writes. Further ones are rejected. Default: 1,000. */
  maxWrites?: number;
  /**
   * How long an entry is fresh, unless it is invalidated. Default: five minutes.
   *
   * Expiry reloads a subscribed key at most once a second, so that a very short `ttl` cannot cause
   * endless reloads. In between, `load` returns the last value as stale, even past `staleFor`.
   */
  ttl?: number;
  /** How long an entry can be read as stale after its `ttl`. Default: seven days. */
  staleFor?: number;
  /** How long a loader may take before it is aborted and counts as failed. Default: 30 s. */
  loadTimeout?: number;
  /**
   * Sends a queued write to the backend. Required for `mutate`. Throw to have it retried. It may be
   * called more than once for the same `write.id`. The reply to a repeat may be out of date, so the
   * value of every reply is cached as stale.
   */
  send?: (write: Write<V>, context: { signal: AbortSignal }) => Promise<SendResult<V>>;
  /**
   * Merges a conflicting write with the server's value, and returns the value to send instead.
   * Without it, or if it returns `undefined`, the server's value wins. If it throws, the write is
   * retried.
   */
  onConflict?: (write: Write<V>, current: V | undefined) => V | undefined | Promise<V | undefined>;
  /**
   * Reports a queued write that will never be saved, in the tab that made it. If that tab is closed
   * or does not respond within a second, another one reports it. A slow tab or a storage error can
   * cause two reports with the same `write.id`.
   */
  onDiscard?: (write: Write<V>, reason: "conflict" | "rejected" | "logout") => void;
}

/** Settings of one entry. */
export interface EntryOptions {
  /** Tags whose invalidation makes the entry stale. */
  tags?: readonly string[];
  /** Overrides the store's `ttl`. */
  ttl?: number;
}

/** A cached value. It is shared between callers, so do not modify it. */
export interface Snapshot<V> {
  /** `undefined` if the loader found nothing, or a queued write deletes the key. */
  value: V | undefined;
  /** Whether the value has expired, was invalidated, or may have missed an invalidation. */
  stale: boolean;
  /** Whether the value comes from a write that the server has not accepted yet. */
  pending: boolean;
  /** Why the last reload of this stale value failed. Set only while the key has a subscriber. */
  error?: unknown;
}

/** The result of `load`. */
export interface Loaded<V> extends Snapshot<V> {
  /** The reload of a stale value. It is safe to ignore, even if it rejects. */
  refreshing?: Promise<Snapshot<V>>;
}

/**
 * Fetches a value from the backend, or returns `undefined` if there is none. Pass `headers` on, so
 * that the backend can wait until it has applied the invalidations that this browser has seen.
 */
export type Loader<V> = (context: {
  signal: AbortSignal;
  headers: Record<string, string>;
}) => Promise<V | undefined>;

/** A write that is waiting to be sent. */
export interface Write<V> {
  /** An idempotency key. It stays the same when the write is retried, and changes with a merge. */
  id: string;
  key: string;
  /** The new value, or `undefined` to delete the key. */
  value: V | undefined;
  /** The value that was edited. The backend compares its version to detect a conflict. */
  base: V | undefined;
  /** The tags of the entry once the write is saved. */
  tags: readonly string[];
  /** The session that made the write. The backend should refuse it for another user. */
  session: string;
  /** The `schema` of the store that made the write. */
  schema: number;
  /** How often `onConflict` has changed the write. */
  merges: number;
}

/**
 * The backend's verdict on a write. `value` is the key's value on the server afterwards, or
 * `undefined` if it has none. `rejected` is for refusals that a retry cannot change.
 */
export type SendResult<V> =
  | { status: "saved" | "conflict"; value: V | undefined }
  | { status: "rejected"; value?: undefined };

/** The state of a store. The object is replaced whenever a field changes. */
export interface Status {
  /** The current session, or `undefined` before `init` and after `logout`. */
  session: string | undefined;
  /**
   * Where entries are kept. In `memory`, the tab still loads values, receives invalidations and
   * sends the queued writes that it has already read, and it keeps trying to reopen the database.
   */
  storage: "indexeddb" | "memory";
  /**
   * Why the store uses only memory, until the database works again. Without a session, why none was
   * restored, or why a logout has not reached the database.
   */
  storageError: string | undefined;
  /** Whether invalidations are arriving. If not, all entries are stale. */
  live: boolean;
  /** Why the stream was lost, until it is back. */
  streamError: string | undefined;
  /** The number of queued writes. */
  pendingWrites: number;
  /** Why the oldest queued write was not sent. */
  sendError: string | undefined;
  /** Why a subscribed key failed to load in this tab, until it has loaded. */
  loadError?: string | undefined;
}

/** A cache of one namespace. Values must support `structuredClone`. */
export interface Store<V> {
  readonly status: Status;
  /**
   * Opens the store for a session. Use the user's ID, not a secret. Entries and queued writes of
   * any other session are deleted.
   */
  init(session: string): Promise<void>;
  /**
   * Reopens the stored session, and returns its ID. Returns `undefined` if there is none, or if the
   * store could have missed a later login. The data then remains for `init`. That happens:
   *
   * - in a web worker or service worker, which cannot read `localStorage`;
   * - if `localStorage` or Cache Storage cannot be read, or their records of the login disagree;
   * - if a private window of WebKit has dropped such a record;
   * - if the database was deleted, but the record remains;
   * - once after the store has migrated a database from before version 0.1.1.
   */
  restoreSession(): Promise<string | undefined>;
  /**
   * Ends the session in every tab, aborts its loads, and deletes its entries and queued writes.
   * Until a tab opens a session again, its loads and writes reject.
   *
   * If IndexedDB fails, the call still resolves and sets `status.storageError`. A database that
   * fails to open is deleted, and its queued writes may then not reach `onDiscard`.
   */
  logout(): Promise<void>;
  /** Releases this tab's connections. Stored data remains. */
  close(): Promise<void>;
  /** Reads from memory only. */
  peek(key: string): Snapshot<V> | undefined;
  /** Reads from memory, or else from IndexedDB. */
  get(key: string): Promise<Snapshot<V> | undefined>;
  /**
   * Returns the cached value at once, and reloads it in the background if it is stale. Waits for
   * `loader` on a miss. Concurrent calls in one tab share one load.
   *
   * If the key is invalidated during a load, the tab loads it again. If that happens to three loads
   * in a row, the call returns the last result as stale.
   *
   * If the reload of a stale value fails, `refreshing` rejects. A failed load is retried by calling
   * the key's subscriber, with a backoff from 250 ms to 30 s. Without a subscriber, it is not.
   */
  load(key: string, loader: Loader<V>, options?: EntryOptions): Promise<Loaded<V>>;
  /** Caches a value in this browser, without sending it. Use `load` for values from the server. */
  set(key: string, value: V, options?: EntryOptions): Promise<void>;
  /** Removes an entry from this browser. */
  delete(key: string): Promise<void>;
  /** Removes all entries from this browser. Queued writes remain. */
  purge(): Promise<void>;
  /**
   * Queues a write, and resolves once it is on disk. Rejects if it cannot be stored. `base` and
   * `tags` default to those of the cached entry. If an earlier write of the key is still queued,
   * the backend's reply to it becomes the `base`, so that consecutive edits do not conflict.
   */
  mutate(
    key: string,
    value: V | undefined,
    options?: { base?: V | undefined; tags?: readonly string[] },
  ): Promise<void>;
  /**
   * Calls `listener` when a key may have changed in any tab, when its reload fails, and when a
   * failed load is due for a retry. Returns a function that stops it.
   */
  subscribe(key: string, listener: () => void): () => void;
  /** Calls `listener` when any key may have changed. */
  subscribe(listener: () => void): () => void;
  /** Calls `listener` when `status` changes. Returns a function that stops it. */
  onStatus(listener: (status: Status) => void): () => void;
}
