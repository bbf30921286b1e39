// The entries of one session: a map in this tab's memory, over the database that all tabs share.
//
// Every change is one transaction, whose resulting state is broadcast. Tabs judge their entries by
// the newest state that they have, so the order and loss of messages do not matter. After a storage
// error, the tab continues with a state of its own and uses only its memory until it can rejoin.

import { isQuotaError, result, writeState } from "./database.js";
import { type Effect, type Host, type Linked, OTHER_SCHEMA, createLink } from "./link.js";
import type { Claim } from "./session.js";
import {
  type Entry,
  type State,
  type StateRow,
  type Ticket,
  isOutdated,
  nextState,
} from "./state.js";
import { childOf } from "./util.js";

/** A full database is reduced to this fraction, because listing its entries is slow. */
const EVICTION_TARGET = 0.9;
/** While the stream is down, a subscriber that reloads every stale value would otherwise loop. */
const RELOAD_INTERVAL_MS = 2_000;
/** Far longer than it takes to store a loaded value and call its subscribers in every tab. */
const JUST_LOADED_MS = 1_000;

export type Limits = [maxEntries: number, ttl: number, staleFor: number];

export interface Cache<V> extends Linked<V> {
  /** Starts the work for this session. */
  start(): void;
  /** Returns an entry from memory. */
  entry(key: string): Entry<V> | undefined;
  /** Returns an entry that has expired although it was only just loaded, even past `staleFor`. */
  expiredEarly(key: string): Entry<V> | undefined;
  /** Copies an entry from the database into memory, unless it is already there. */
  read(key: string): Promise<unknown>;
  /**
   * Changes the state and an entry atomically. `edit` runs again after a storage error.
   *
   * With `key`, `edit` also gets that key's stored entry. With `isWrite`, the change must reach the
   * disk or fail.
   */
  commit(
    edit: (state: State<V>, stored?: Entry<V>) => Effect<V> | void,
    key?: string,
    isWrite?: boolean,
  ): Promise<void>;
  /** Returns the effect of storing a value. With a `ttl` of 0, it cannot be read. */
  fill(state: State<V>, ticket: Ticket, value: V | undefined, ttl?: number): Effect<V>;
  /** Takes a state from another tab, whose change replaced the entry of `key`. */
  receive(row: StateRow, key?: string): void;
  /** Reads the stored state. */
  sync(): Promise<unknown>;
}

export function createCache<V>(
  name: string,
  [state, , database, storageError]: Claim<V>,
  [maxEntries, defaultTtl, staleFor]: Limits,
  host: Host<V>,
): Cache<V> {
  const { session, schema } = state;
  const lifetime = childOf();
  let nextSync: Promise<unknown> | undefined;
  /** In order of last use. */
  const memory = new Map<string, Entry<V>>();

  function keep(entry: Entry<V> | undefined): void {
    if (entry) {
      memory.set(entry.key, entry);
      if (memory.size > maxEntries) {
        memory.delete(memory.keys().next().value!);
      }
    }
  }

  function adopt(next: State<V>, [key, entry]: Effect<V>): void {
    const previous = cache.state;
    if (next.seq > previous.seq) {
      if (next.session !== session) {
        return cache.end();
      }
      if (next.schema !== schema) {
        return fallBack(OTHER_SCHEMA);
      }
      cache.state = next;
    }
    memory.delete(key!);
    keep(entry);
    host.onChange(previous, key);
  }

  const readStored = (key?: string): Promise<unknown> =>
    share("readonly", async ([rows], stored) => [
      stored,
      [undefined, await storedEntry(rows, key)],
    ]).catch(fallBack);

  const storedEntry = async (rows: IDBObjectStore, key?: string) =>
    key === undefined ? key : result<Entry<V> | undefined>(rows.get(key));

  const commit: Cache<V>["commit"] = async (edit, readKey, isWrite) => {
    const store = (skipsEntry?: boolean): Promise<boolean> =>
      share(
        isWrite ? "strict" : "relaxed",
        async (tables, stored) => {
          const [rows] = tables;
          const state = nextState(stored);
          const effect = edit(state, await storedEntry(rows, readKey)) ?? [];
          const [key, entry] = effect;
          if (state.purged === state.seq) {
            rows.clear();
          } else if (entry && !skipsEntry) {
            rows.put(entry, key);
            if (++state.size > maxEntries) {
              const keys = await result<string[]>(rows.index("dropAt").getAllKeys());
              state.size = keys.splice(-Math.ceil(maxEntries * EVICTION_TARGET)).length;
              keys.forEach((key) => rows.delete(key));
            }
          } else if (entry) {
            rows.delete(key!);
          }
          writeState(tables, state, stored);
          return [state, effect];
        },
        skipsEntry,
      );
    if (isWrite && isQuotaError(cache.storageError)) {
      await rejoin();
    }
    const ifFull = (retry: (error: unknown) => Promise<unknown>) => (error: unknown) =>
      isQuotaError(error) ? retry(error) : fallBack(error);
    const isShared = await store()
      .catch(ifFull((error) => makeRoom(error, isWrite).then(() => store())))
      // Firefox reclaims the space of deleted entries only after another quota error.
      .catch(ifFull((error) => (isWrite ? store() : Promise.reject(error as Error))))
      // An entry that still does not fit stays in this tab's memory.
      .catch(ifFull((error) => (isWrite ? refuse(error) : store(true).catch(fallBack))));
    if (!isShared) {
      lifetime.signal.throwIfAborted();
      if (isWrite) {
        refuse(cache.storageError);
      }
      const state = nextState(cache.state);
      const effect = edit(state, memory.get(readKey!)) ?? [];
      noteChange(effect[0], maxEntries);
      adopt(state, effect);
    }
  };

  const cache: Cache<V> = {
    state,
    storageError,
    lifetime: lifetime.signal,
    start: () => move(database, storageError),

    entry(key) {
      const entry = memory.get(key);
      memory.delete(key);
      keep(entry);
      return entry && Date.now() < entry.dropAt && entry.seq >= cache.state.purged
        ? entry
        : undefined;
    },

    expiredEarly(key) {
      const entry = memory.get(key);
      return entry?.loadedAt &&
        Date.now() >= entry.staleAt &&
        Date.now() < entry.loadedAt + JUST_LOADED_MS &&
        !isOutdated(cache.state, entry)
        ? entry
        : undefined;
    },

    read: async (key) => cache.entry(key) ?? inOrder(() => cache.entry(key) ?? readStored(key)),

    commit: (...change) => inOrder(() => commit(...change)),

    fill(state, ticket, value, ttl = defaultTtl) {
      const staleAt = Date.now() + ttl;
      const reloadAt = host.isLive(state) ? 0 : Date.now() + RELOAD_INTERVAL_MS;
      return [
        ticket.key,
        { ...ticket, value, staleAt, dropAt: ttl > 0 ? staleAt + staleFor : 0, reloadAt },
      ];
    },

    receive(row, key) {
      const { state } = cache;
      if (!cache.storageError) {
        // Broadcasts leave out the writes.
        const hasQueue = row.queueSeq <= state.seq;
        adopt(hasQueue ? { ...row, writes: state.writes } : state, [key]);
        if (!hasQueue) {
          void cache.sync();
        }
      }
    },

    sync: () => (nextSync ??= inOrder(() => ((nextSync = undefined), readStored()))),

    end() {
      lifetime.abort(new DOMException("weft: the session has ended", "AbortError"));
      memory.clear();
      host.onChange(cache.state);
    },
  };
  const { inOrder, move, fallBack, makeRoom, rejoin, share, noteChange } = createLink(
    name,
    database,
    cache,
    host,
    adopt,
  );
  return cache;
}

/** Rejects a call of `mutate`. */
export function refuse(reason: unknown): never {
  throw new Error(`weft: cannot store the write: ${String(reason)}`);
}
