// The public types.

/**
 * A key has the same text as in Rust and Python, so `42`, `42n` and `"42"` are one key. A number
 * must be a safe integer, and a string can have 64 KiB.
 */
export type Key = string | number | bigint | boolean | null;

/** Settings of a cache. */
export interface CacheOptions {
  /** The number of entries in each process. The default is 10,000. Each reserves 30 bytes. */
  capacity?: number | undefined;
  /**
   * Milliseconds until an entry expires, or `Infinity`. The default is five minutes. It limits the
   * effect of a change whose invalidation is never published.
   */
  ttl?: number | undefined;
  /**
   * Milliseconds, from 100 to 60,000, after which each invalidation is applied again. This covers
   * loads from a lagging database replica, and a writer that is killed during `changing`. It must
   * exceed the lag plus the duration of a write, and be set in every process. Off by default.
   */
  repeatAfter?: number | undefined;
}

/** Settings of a load or a write. */
export interface TagOptions {
  /** Tags of 1 to 256 bytes. An entry can have 64. */
  tags?: readonly string[] | undefined;
}

/** The state of a cache in this process. Each call of `getOrLoad` is a hit, a miss or a bypass. */
export interface Stats {
  hits: number;
  /** Calls that started a load or shared one. */
  misses: number;
  /** Calls that ran their loaders without the cache: during a `problem`, or inside `changing`. */
  bypasses: number;
  /** Stored values, including expired ones that have not been replaced. */
  entries: number;
  /** Why nothing is cached now, or `undefined` if the cache works. */
  problem: string | undefined;
}

/**
 * A cache whose values stay in this process, and whose invalidations reach the whole mesh.
 *
 * An invalidation resolves once the agent has sent it to the processes of this host and to another
 * peer, if one is live. Each process applies it in the next turn of its event loop, so a busy one
 * can first answer a request that arrived just after it. If attempts have failed for three seconds,
 * it rejects with an error whose `code` is `WEFT_UNDELIVERED`. Attempts then continue for as long
 * as the process runs.
 */
export interface Cache<V> {
  /**
   * Returns the cached value, or calls `loader` and caches its result, even `undefined`. Errors are
   * not cached. Callers share the value, and must not change it.
   *
   * Concurrent misses share one load. The entry has the tags of its first caller, and a hit adds
   * none. If its key or a tag is invalidated during the load, the result is not stored, and later
   * callers start another. A caller also starts another after 30 s, or twice that for each further
   * unfinished load. Its result then goes to the waiting callers too.
   */
  getOrLoad(key: Key, loader: () => V | PromiseLike<V>, options?: TagOptions): Promise<V>;

  /**
   * Invalidates the keys and tags, calls `write`, and invalidates them again. Returns the result of
   * `write`, which must include its commit.
   *
   * Inside `write`, reads bypass all caches, and invalidations are repeated at its end. That follows
   * `AsyncLocalStorage`, so wrap a driver's callbacks in `AsyncLocalStorage.bind`, or use promises.
   * Otherwise a load there can share an uncommitted row until `write` ends.
   *
   * If `write` fails, the database may still commit, so the invalidation is repeated for 36 s, while
   * this process or its agent runs. If the first invalidation cannot be delivered, `write` is not
   * called, and the error has the `code` `WEFT_NOT_WRITTEN`. `WEFT_UNDELIVERED` means that `write`
   * succeeded.
   */
  changing<T>(
    keys: Key | readonly Key[],
    write: () => T | PromiseLike<T>,
    options?: TagOptions,
  ): Promise<T>;

  /** Removes keys in every process, after a change that is already committed. */
  invalidate(keys: Key | readonly Key[], ...more: Key[]): Promise<void>;

  /** Removes the entries that have one of these tags in every process. */
  invalidateTag(tags: string | readonly string[], ...more: string[]): Promise<void>;

  /** Removes all entries of this cache in every process. */
  clear(): Promise<void>;

  /** Returns this process's counts. */
  stats(): Stats;

  /**
   * Stops caching, frees the entries and the name, and waits for undelivered invalidations. Later
   * reads run their loaders, and later invalidations are still delivered. A process can exit without
   * it.
   */
  close(): Promise<void>;
}
