// The entries of one session: a map in this tab's memory, over the database that all tabs share.
//
// Every change is one transaction, whose resulting state is broadcast. Tabs judge their entries by
// the newest state that they have, so the order and loss of messages do not matter. After a storage
// error, the tab continues with a state of its own and uses only its memory.

import { type Mode, STATE_KEY, result, transact } from "./database.js";
import type { Claim } from "./session.js";
import { type Entry, type State, type Ticket } from "./state.js";
import { aborted, childOf, listen } from "./util.js";

/** A full database is reduced to this fraction, because listing its entries is slow. */
const EVICTION_TARGET = 0.9;
/** While the stream is down, a subscriber that reloads every stale value would otherwise loop. */
const RELOAD_INTERVAL_MS = 2_000;

/** Replaces a key's entry, or removes it if there is none. */
type Effect<V> = [key?: string | undefined, entry?: Entry<V> | undefined];

export interface Limits {
  maxEntries: number;
  ttl: number;
  staleFor: number;
}

/** The cache's view of its store. */
export interface Host<V> {
  isLive(state: State<V>): boolean;
  post(state: State<V>, key?: string): void;
  /** Reports a change from `previous`, and the key whose entry was replaced. */
  onChange(previous: State<V>, key?: string): void;
}

export interface Cache<V> {
  state: State<V>;
  storageError: string | undefined;
  /** Aborted when the session ends or the store is closed. */
  readonly lifetime: AbortSignal;
  /** Also aborted when the tab falls back to memory. */
  readonly sharing: AbortSignal;
  /** Returns an entry from memory. */
  entry(key: string): Entry<V> | undefined;
  /** Copies an entry from the database into memory, unless it is already there. */
  read(key: string): Promise<unknown>;
  /**
   * Changes the state and an entry atomically. `edit` runs again after a storage error.
   *
   * With the key of a queued write, `edit` also gets that key's stored entry, and the change must
   * reach the disk or fail.
   */
  commit(
    edit: (state: State<V>, stored?: Entry<V>) => Effect<V> | void,
    writeKey?: string,
  ): Promise<void>;
  /** Returns the effect of storing a value. */
  fill(state: State<V>, ticket: Ticket, value: V | undefined, ttl?: number): Effect<V>;
  /** Takes a state from another tab, whose change replaced the entry of `key`. */
  receive(state: State<V>, key?: string): void;
  /** Stops all work for this session. */
  end(): void;
}

export function createCache<V>(
  [state, , database, storageError]: Claim<V>,
  { maxEntries, ttl: defaultTtl, staleFor }: Limits,
  host: Host<V>,
): Cache<V> {
  const { session, schema } = state;
  const lifetime = new AbortController();
  const sharing = childOf(lifetime.signal);
  /** In order of last use. */
  const memory = new Map<string, Entry<V>>();

  // A frozen tab still receives broadcasts. A transaction that it started in response could not
  // finish, and would block those of all other tabs.
  let resumed: Promise<unknown> | undefined;
  const onFreeze = (): void => {
    const frozen = childOf(lifetime.signal);
    listen("resume", () => frozen.abort(), frozen.signal);
    resumed = aborted(frozen.signal);
  };
  listen("freeze", onFreeze, lifetime.signal);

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
        return fallBack("another tab uses another schema");
      }
      cache.state = next;
    }
    memory.delete(key!);
    keep(entry);
    host.onChange(previous, key);
  }

  function fallBack(reason: unknown): void {
    if (!sharing.signal.aborted) {
      cache.storageError = String(reason);
      sharing.abort();
      database?.close();
      host.onChange(cache.state);
    }
  }

  /** Runs a transaction. Returns `false` if this tab no longer shares the stored state. */
  async function share(
    mode: Mode,
    body: (rows: IDBObjectStore, state: State<V>) => Promise<Effect<V>>,
  ): Promise<boolean> {
    await resumed;
    try {
      const [next, effect] = await transact<V, [State<V>, Effect<V>]>(
        database!,
        mode,
        async (rows, state) => [
          state!,
          state!.session === session && state!.schema === schema ? await body(rows, state!) : [],
        ],
      );
      if (!sharing.signal.aborted) {
        if (mode !== "readonly") {
          host.post(next, effect[0]);
        }
        adopt(next, effect);
      }
    } catch (error) {
      fallBack(error);
    }
    return !sharing.signal.aborted;
  }

  const cache: Cache<V> = {
    state,
    storageError,
    lifetime: lifetime.signal,
    sharing: sharing.signal,

    entry(key) {
      const entry = memory.get(key);
      memory.delete(key);
      if (entry && Date.now() < entry.dropAt && entry.seq >= cache.state.purged) {
        memory.set(key, entry);
      }
      return memory.get(key);
    },

    read: async (key) =>
      cache.entry(key) ??
      share("readonly", async (rows) => [undefined, await result<Entry<V>>(rows.get(key))]),

    async commit(edit, writeKey) {
      const isWrite = writeKey !== undefined;
      const apply = (state: State<V>, stored?: Entry<V>): Effect<V> => {
        state.seq++;
        return edit(state, stored) ?? [];
      };
      const isShared = await share(isWrite ? "strict" : "relaxed", async (rows, state) => {
        const effect = apply(state, isWrite ? await result(rows.get(writeKey)) : undefined);
        const [key, entry] = effect;
        if (state.purged === state.seq) {
          rows.clear();
        } else if (entry) {
          rows.put(entry, key);
          if (++state.size > maxEntries) {
            const keys = await result<string[]>(rows.index("dropAt").getAllKeys());
            state.size = keys.splice(-Math.ceil(maxEntries * EVICTION_TARGET)).length;
            keys.forEach((key) => rows.delete(key));
          }
        } else if (key !== undefined) {
          rows.delete(key);
        }
        rows.put(state, STATE_KEY);
        return effect;
      });
      if (!isShared) {
        lifetime.signal.throwIfAborted();
        if (isWrite) {
          throw new Error(`weft: cannot store the write: ${cache.storageError}`);
        }
        const next = structuredClone(cache.state);
        adopt(next, apply(next));
      }
    },

    fill(state, ticket, value, ttl = defaultTtl) {
      const staleAt = Date.now() + ttl;
      const reloadAt = host.isLive(state) ? 0 : Date.now() + RELOAD_INTERVAL_MS;
      return [ticket.key, { ...ticket, value, staleAt, dropAt: staleAt + staleFor, reloadAt }];
    },

    receive: (next, key) => void (sharing.signal.aborted || adopt(next, [key])),

    end() {
      lifetime.abort(new DOMException("weft: the session has ended", "AbortError"));
      memory.clear();
      database?.close();
      host.onChange(cache.state);
    },
  };
  if (database) {
    database.onversionchange = database.onclose = () => fallBack("the database was deleted");
  } else {
    sharing.abort();
  }
  return cache;
}
