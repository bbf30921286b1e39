// A cache's connection to its database. After a storage error it falls back to memory, and tries to
// rejoin the other tabs.

import { type Mode, type Tables, readState, transact } from "./database.js";
import { isSuperseded, recordedLogin } from "./login.js";
import { type Outage, reconcile } from "./outage.js";
import { claimSession } from "./session.js";
import type { Entry, State } from "./state.js";
import type { Write } from "./types.js";
import { BACKOFF_MAX_MS, aborted, backOff, childOf, createSequence, listen } from "./util.js";

export const OTHER_SCHEMA = "another tab uses another schema; reload this one";

/** Replaces a key's entry. Without a new one, it removes the copy in memory. */
export type Effect<V> = [key?: string | undefined, entry?: Entry<V> | undefined];

/** The cache's view of its store. */
export interface Host<V> {
  isLive(state: State<V>): boolean;
  post(state: State<V>, key?: string): void;
  /** Reports a change from `previous`, and the key whose entry was replaced. */
  onChange(previous: State<V>, key?: string): void;
  /** Reports a move to memory or to the database, which lasts until `period` is aborted. */
  onMove(period: AbortSignal): void;
  /** Reports the deleted writes of other sessions. */
  onDiscard(writes: Write<V>[]): unknown;
}

/** The link's view of its cache. */
export interface Linked<V> {
  state: State<V>;
  storageError: string | undefined;
  /** Aborted when the session ends or the store is closed. */
  readonly lifetime: AbortSignal;
  /** Stops all work for this session. */
  end(): void;
}

/** `adopt` receives the result of each transaction. */
export function createLink<V>(
  name: string,
  database: IDBDatabase | undefined,
  cache: Linked<V>,
  host: Host<V>,
  adopt: (next: State<V>, effect: Effect<V>) => void,
) {
  const { lifetime } = cache;
  const { session, schema } = cache.state;
  let period: AbortController | undefined;
  let outage: Outage<V> | undefined;
  let hasShared = false;
  /** The recent attempts to rejoin. A database that fails again at once must not cause a loop. */
  let attempts = 0;
  let rejoinedAt = 0;
  let rejoining: Promise<void> | undefined;
  /** One operation runs at a time, so that each has its whole timeout, and one kind of state. */
  const inOrder = createSequence();

  // A frozen tab still receives broadcasts. A transaction that it started in response could not
  // finish, and would block those of all other tabs.
  let resumed: Promise<unknown> | undefined;
  const onFreeze = (): void => {
    const frozen = childOf(lifetime);
    listen("resume", () => frozen.abort(), frozen.signal);
    resumed = aborted(frozen.signal);
  };
  listen("freeze", onFreeze, lifetime);

  /** Continues with `next` as the database, or in memory because of `error`. */
  function move(next: IDBDatabase | undefined, error?: string): void {
    period?.abort();
    period = childOf(lifetime);
    database = next;
    cache.storageError = error;
    outage = next ? undefined : { start: cache.state, changed: new Set() };
    if (next) {
      hasShared = true;
      next.onversionchange = next.onclose = () => fallBack("the database was deleted or upgraded");
      host.post(cache.state);
    } else if (globalThis.indexedDB) {
      void recover(period.signal);
    }
    host.onMove(period.signal);
  }

  function fallBack(reason: unknown): void {
    if (database) {
      database.close();
      move(undefined, String(reason));
      host.onChange(cache.state);
    }
  }

  async function recover(signal: AbortSignal): Promise<void> {
    attempts = Date.now() - rejoinedAt < BACKOFF_MAX_MS ? attempts : 0;
    while ((await backOff(attempts++, signal), await resumed, !signal.aborted)) {
      await rejoin();
    }
  }

  const rejoin = (isFull?: boolean): Promise<void> =>
    (rejoining ??= claim(isFull).finally(() => (rejoining = undefined)));

  /** Frees a full database. Unless `isUrgent`, entries that never fit must not cause a loop. */
  async function makeRoom(error: unknown, isUrgent?: boolean): Promise<void> {
    if (isUrgent || Date.now() - rejoinedAt > BACKOFF_MAX_MS) {
      fallBack(error);
      await rejoin(true);
    }
  }

  async function claim(isFull?: boolean): Promise<void> {
    // Operations continue in memory while the database is slow to answer, and wait only from the
    // moment at which their changes are reconciled.
    const done = childOf();
    const [next, discarded, opened] = await claimSession<V>(
      name,
      schema,
      cache.state,
      (next, stored, [rows]) => {
        lifetime.throwIfAborted();
        if (next.session !== session) {
          return;
        }
        if (hasShared && stored && stored.schema !== schema) {
          throw new Error(OTHER_SCHEMA);
        }
        void inOrder(() => aborted(done.signal));
        reconcile(outage!, cache.state, next, rows);
        if (hasShared && !stored) {
          next.writes = next.writes[0] ? next.writes : cache.state.writes;
          // Clearing the site's data is a way to log out.
          next.isUnconfirmed = !recordedLogin(name);
        }
      },
      isFull,
    );
    host.onDiscard(discarded);
    if (next.session !== session || lifetime.aborted) {
      opened?.close();
      cache.end();
    } else if (opened) {
      const previous = cache.state;
      cache.state = next;
      rejoinedAt = Date.now();
      move(opened);
      host.onChange(previous);
    }
    done.abort();
  }

  /** Runs a transaction. Returns `false` if this tab no longer shares the stored state. */
  async function share(
    mode: Mode,
    body: (tables: Tables, stored: State<V>) => Promise<[State<V>, Effect<V>]>,
    /** Keeps the change of an entry from the other tabs. */
    isPrivate?: boolean,
  ): Promise<boolean> {
    await resumed;
    if (isSuperseded(name, cache.state)) {
      cache.end();
    }
    const used = database;
    if (!used) {
      return false;
    }
    const [next, effect] = await transact<[State<V>, Effect<V>]>(used, mode, async (tables) => {
      const stored = await readState(tables, cache.state);
      if (!stored) {
        throw new Error("the database is corrupt");
      }
      const isOwn = stored.session === session && stored.schema === schema;
      return isOwn ? body(tables, stored) : [stored, []];
    });
    if (database === used) {
      if (mode !== "readonly") {
        host.post(next, isPrivate ? undefined : effect[0]);
      }
      adopt(next, effect);
    }
    return database === used;
  }

  /** Notes an entry that changed only in memory. Beyond `limit` keys, all count as changed. */
  function noteChange(key: string | undefined, limit: number): void {
    if (key !== undefined && outage?.changed && outage.changed.add(key).size > limit) {
      outage.changed = undefined;
    }
  }

  lifetime.addEventListener("abort", () => (database = void database?.close()));
  return { inOrder, move, fallBack, makeRoom, rejoin, share, noteChange };
}
