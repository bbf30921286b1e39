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
   * Milliseconds, from 100 to 60,000, after which each invalidation is applied again, or 0 for never.
   * This covers loads from a lagging database replica. By default, a cache repeats after five
   * seconds, and skips what does not fit into its queue. With an explicit delay, it clears itself
   * instead, and also that long after it has connected.
   */
  repeatAfter?: number | undefined;
}

/** Settings of a load or a write. */
export interface TagOptions {
  /** Tags of 1 to 256 bytes. An entry can have 64. */
  tags?: readonly string[] | undefined;
}

/** An open write, which `changing` passes to its function. */
export interface Write {
  /**
   * Declares that the write has changed nothing and cannot still commit, as after a rollback or a
   * failure to connect. When the function ends, by returning or throwing, nothing is invalidated.
   */
  readonly cancel: () => void;
}

/** The state of a cache in this process. Each call of `getOrLoad` is a hit, a miss or a bypass. */
export interface Stats {
  hits: number;
  /** Calls that started a load or shared one. */
  misses: number;
  /** Calls that ran their loaders without the cache: during a `problem`, or because of a write. */
  bypasses: number;
  /** Stored values, including expired ones that have not been replaced. */
  entries: number;
  /** Keys, tags and patterns that the default repeat has skipped, because its queue was full. */
  droppedRepeats: number;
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
   * none. If it has no tags, a caller that names some loads it again. If its key or a tag is
   * invalidated during the load, the result is not stored, and later callers start another. A caller
   * also starts another after 30 s, or twice that for each further unfinished load. Its result then
   * goes to the waiting callers too.
   */
  getOrLoad(key: Key, loader: () => V | PromiseLike<V>, options?: TagOptions): Promise<V>;

  /**
   * Calls `write`, which must include its commit, and then invalidates the keys and tags. Returns the
   * result of `write`. If this process dies first, the agent invalidates them, and if the agent
   * dies too, another peer does.
   *
   * Inside `write`, reads bypass all caches, and invalidations are repeated at its end. That follows
   * `AsyncLocalStorage`, which a driver's callbacks can lose. So the first eight loads elsewhere of
   * each key, and of the tags, are neither stored nor shared, and later ones are removed at the end.
   *
   * If `write` fails, the database may still commit, so the invalidation is repeated for 36 s, unless
   * it has called {@link Write.cancel}. If the agent is unavailable, `write` is not called, and the
   * error has the `code` `WEFT_NOT_WRITTEN`. `WEFT_UNDELIVERED` means that `write` succeeded.
   */
  changing<T>(
    keys: Key | readonly Key[],
    write: (write: Write) => T | PromiseLike<T>,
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
