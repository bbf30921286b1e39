// The public store: checks arguments, switches sessions and notifies subscribers.

import { type Cache, createCache, refuse } from "./cache.js";
import { createDiscards } from "./discards.js";
import { type Failure, type Failures, createFailures } from "./failures.js";
import { STREAM_LOCK, inOneTab } from "./leader.js";
import { type Refresh, createLoads } from "./loads.js";
import { isSuperseded, recordLogin } from "./login.js";
import { claimSession } from "./session.js";
import { CONNECT_WAIT_MS, type Login, type State, type StateRow } from "./state.js";
import { isOutdated, lastWrite, stamp } from "./state.js";
import { follow } from "./stream.js";
import type { EntryOptions, Snapshot, Status, Store, StoreOptions, Write } from "./types.js";
import { backOff, childOf, createSequence, openChannel, sleep, whileActive } from "./util.js";
import { sendWrite } from "./writes.js";

/** Selects the session that is already stored. */
const RESTORE = 0;
/** The leader also looks for writes, since a tab can close between its commit and its broadcast. */
const QUEUE_CHECK_MS = 15_000;

/**
 * A message to the other tabs: a new state and the key whose entry it replaced, or only the new
 * session, which also concerns tabs without storage. A tab of 0.1.3 requires `isCurrent`.
 */
type Message = [row: StateRow | undefined, keyOrSession: string | undefined, isCurrent: true];

/** Creates a store. Call `init` or `restoreSession` before using it. */
export function createStore<V = unknown>(options: StoreOptions<V>): Store<V> {
  const { events, schema = 0, maxEntries = 5_000, maxWrites = 1_000 } = options;
  const { ttl = 300_000, staleFor = 7 * 86_400_000, loadTimeout = 30_000 } = options;
  const name = "weft:" + options.name;
  // All limits must be positive, except that `staleFor` can be 0.
  check(options.name, { ttl: Math.min(ttl, maxEntries, maxWrites, loadTimeout, staleFor + 1) });

  /**
   * Called after every change, with the previous state and the key whose entry was replaced. They
   * run application code in a microtask of its own, so that it can call the store, or throw.
   */
  const observers = new Set<(previous?: State<V>, key?: string) => unknown>();
  let cache: Cache<V> | undefined;
  let refresh: Refresh<V>;
  let failures: Failures | undefined;
  /** Aborted when the store opens another session, or closes. */
  let opening: AbortController | undefined;
  /** The number of subscribers of each key, and under `undefined` of all keys. */
  const subscribers = new Map<string | undefined, number>();
  const discards = createDiscards(options.onDiscard);
  /** Why a session was not restored, or a logout has not reached the database. */
  let sessionError: string | undefined;
  let status: Status;
  /** Calls wait for earlier writes and changes of session, and so keep their order. */
  const enqueue = createSequence();

  const isLive = (state: State<V>): boolean => !events || Date.now() < state.liveUntil;
  const notify = (previous?: State<V>, key?: string): void =>
    observers.forEach((observer) => observer(previous, key));

  function observe(observer: (previous?: State<V>, key?: string) => unknown): () => boolean {
    observers.add(observer);
    return () => observers.delete(observer);
  }

  const isSubscribed = (key: string): boolean =>
    !!(subscribers.get(key) || subscribers.get(undefined));

  function subscribe(key: string | undefined, observer: Parameters<typeof observe>[0]): () => void {
    const count = (change: number): unknown => {
      const total = (subscribers.get(key) ?? 0) + change;
      return total ? subscribers.set(key, total) : subscribers.delete(key);
    };
    count(1);
    const stop = observe(observer);
    return () => {
      if (stop()) {
        count(-1);
        if (failures?.byKey.size) {
          notify(cache?.state);
        }
      }
    };
  }

  /** Returns a key's failure, and forgets it once it no longer affects the page. */
  function failureOf(key: string): Failure | undefined {
    if (failures?.byKey.get(key) && (!cache || !isSubscribed(key) || isFresh(key, cache))) {
      failures.byKey.delete(key);
    }
    return failures?.byKey.get(key);
  }

  /** With `isReload`, an entry that was just loaded counts as fresh although the stream is down. */
  function isFresh(key: string, own: Cache<V>, isReload?: boolean): boolean {
    const entry = own.entry(key);
    return (
      !!entry &&
      Date.now() < entry.staleAt &&
      !isOutdated(own.state, entry) &&
      (isLive(own.state) || (!!isReload && Date.now() < entry.reloadAt))
    );
  }

  function peek(key: string): Snapshot<V> | undefined {
    const write = cache && lastWrite(cache.state, key);
    const source = write ?? cache?.entry(key);
    const stale = !!source && !write && !isFresh(key, cache!);
    const failure = failureOf(key);
    const problem = stale && failure && { error: failure.error };
    return source && { value: source.value, stale, pending: !!write, ...problem };
  }

  /** Sends the queued writes in order, and retries failures, until `signal` is aborted. */
  async function sendWrites(own: Cache<V>, signal: AbortSignal): Promise<void> {
    for (let attempts = 0; await own.sync(), !signal.aborted;) {
      const pause = childOf(signal);
      const [write] = own.state.writes;
      const wasLive = isLive(own.state);
      // Continue when there is a new write to send, or the backend is back.
      const stop = observe(
        () =>
          (own.state.writes[0]?.id !== write?.id || isLive(own.state) > wasLive) && pause.abort(),
      );
      try {
        await (write
          ? sendWrite(own, write, options, discards, signal)
          : sleep(QUEUE_CHECK_MS, pause.signal));
        attempts = 0;
      } catch (error) {
        // Starts first, so that it sees the network return during the commit.
        const wait = backOff(attempts++, pause.signal);
        if (!pause.signal.aborted && own.state.sendError !== String(error)) {
          await own.commit((state) => void (state.sendError = String(error)));
        }
        await wait;
      } finally {
        stop();
        pause.abort();
      }
    }
  }

  /** Offers to read the stream and to send the writes for all tabs, as far as the options allow. */
  function lead(own: Cache<V>, period: AbortSignal): void {
    // A tab that has fallen back to memory leads itself.
    const elect: typeof inOneTab = own.storageError
      ? (_, signal, task) => whileActive(signal, task)
      : inOneTab;
    // Both tasks fail only if the session ends.
    const ignore = (): void => undefined;
    if (events) {
      elect(STREAM_LOCK + name, period, (signal) => {
        follow(own, events, { ...options, signal }).catch(ignore);
      });
    }
    if (options.send) {
      elect(name, period, (signal) => void sendWrites(own, signal).catch(ignore));
    }
  }

  const discard = (writes: Write<V>[]): Promise<unknown> =>
    Promise.all(writes.map(async (write) => (await discards.prepare(write, "logout"))()));

  /** Repeats a logout until it has reached the database. */
  async function finishLogout(login: Login, signal: AbortSignal): Promise<void> {
    for (let attempts = 0; await backOff(attempts++, signal), !signal.aborted;) {
      const [, discarded, database] = await claimSession<V>(name, schema, login, () =>
        signal.throwIfAborted(),
      );
      void discard(discarded);
      if (database) {
        sessionError = undefined;
        notify(cache?.state);
        return database.close();
      }
    }
  }

  function end(): void {
    opening?.abort();
    cache?.end();
  }

  /** Ends the current session, and opens `wanted`. Returns the session that is open afterwards. */
  async function open(wanted: string | typeof RESTORE | undefined): Promise<string | undefined> {
    const previous = cache?.state;
    const isSame = previous && (wanted === previous.session || wanted === RESTORE);
    if (isSame && !isSuperseded(name, previous)) {
      return previous.session;
    }
    end();
    opening = childOf();
    const recording = wanted === RESTORE ? undefined : recordLogin(name, wanted);
    const login = recording?.login;
    await recording?.written;
    const claim = await claimSession<V>(name, schema, login);
    const [state, discarded, database, storageError] = claim;
    const { session } = state;
    // Another tab may have logged in while this one was waiting for the database.
    const isOvertaken = login && login.session !== session;
    const finishing = isOvertaken || recording?.finish(!!database);
    sessionError = session === undefined && globalThis.indexedDB ? storageError : undefined;
    const own: Cache<V> = (cache = createCache(name, claim, [maxEntries, ttl, staleFor], {
      isLive,
      post: (state, key) => post([{ ...state, writes: undefined } as StateRow, key, true]),
      onChange(previous, key) {
        if (cache === own) {
          cache = own.lifetime.aborted ? undefined : own;
          notify(cache && previous, key);
        }
      },
      onMove: (period) => lead(own, period),
      onDiscard: discard,
    }));
    const post = openChannel<Message>(name, own.lifetime, ([row, keyOrSession]) => {
      if (row) {
        own.receive(row, keyOrSession);
      } else if (keyOrSession !== session) {
        own.end();
      }
    });
    if (login) {
      post([undefined, session, true]);
    }
    if (session === undefined || isOvertaken) {
      own.end();
      if (login && !database && globalThis.indexedDB) {
        void finishLogout(state, opening.signal);
      }
    } else {
      failures = createFailures(
        own,
        maxEntries,
        isSubscribed,
        (key) => cache === own && notify(own.state, key),
      );
      refresh = createLoads(own, failures, loadTimeout, (key) => !isFresh(key, own, true));
      own.start();
      notify();
    }
    // If the database could not be read, this tab still knows the writes of its previous session.
    const isUnread = !database && !discarded[0] && previous?.session !== session;
    await discard(isUnread ? (previous?.writes ?? []) : discarded);
    await finishing;
    return cache?.state.session;
  }

  const current = (): Promise<Cache<V>> => enqueue(opened);

  function opened(): Cache<V> {
    if (!cache) {
      throw new Error("weft: no session; call init or restoreSession first");
    }
    return cache;
  }

  const store: Store<V> = {
    get status() {
      const state = cache?.state;
      const failure = [...(failures?.byKey.keys() ?? [])].map(failureOf).find((found) => found);
      const next: Status = {
        session: state?.session,
        storage: cache?.storageError ? "memory" : "indexeddb",
        storageError: cache?.storageError ?? sessionError,
        live: !!state && isLive(state),
        streamError: state?.streamError,
        pendingWrites: state?.writes.length ?? 0,
        sendError: state?.writes[0] && state.sendError,
        loadError: failure && String(failure.error),
      };
      return JSON.stringify(next) === JSON.stringify(status) ? status : (status = next);
    },
    async init(session) {
      check(session);
      await enqueue(() => open(session));
    },
    restoreSession: () => enqueue(() => open(RESTORE)),
    async logout() {
      await enqueue(() => open(undefined));
    },
    close: () => enqueue(() => (end(), discards.close())),
    peek,
    async get(key) {
      check(key);
      await (await enqueue(() => cache))?.read(key);
      return peek(key);
    },
    async load(key, loader, entryOptions) {
      const checked = check(key, entryOptions);
      const own = await current();
      const ownRefresh = refresh;
      await own.read(key);
      own.lifetime.throwIfAborted();
      const cached = peek(key);
      if (cached && !cached.stale) {
        return cached;
      }
      const refreshing = (async () => {
        // A new stream may show that the entry is fresh. Without a cursor, it begins with a reset.
        const wait = Math.min(own.state.waitUntil - Date.now(), CONNECT_WAIT_MS);
        if (events && wait > 0 && (cached || !own.state.cursor)) {
          const waiting = childOf();
          const stop = observe(() => own.state.waitUntil || waiting.abort());
          await sleep(wait, waiting.signal);
          stop();
        }
        // Each load calls the subscribers, which would loop if its result had already expired.
        const recent = isSubscribed(key) && own.expiredEarly(key);
        const value = recent ? recent.value : await ownRefresh(key, loader, checked);
        own.lifetime.throwIfAborted();
        return peek(key) ?? { value, stale: true, pending: false };
      })();
      refreshing.catch(() => undefined);
      return cached ? { ...cached, refreshing } : refreshing;
    },
    async set(key, value, entryOptions) {
      const { tags = [], ttl } = check(key, entryOptions);
      value = structuredClone(value);
      const own = await current();
      await own.commit((state) => {
        stamp(state, [key]);
        return own.fill(state, { key, tags, seq: state.seq }, value, ttl);
      });
    },
    async delete(key) {
      check(key);
      const own = await current();
      await own.commit((state) => {
        stamp(state, [key]);
        // An expired entry keeps out the results of earlier loads.
        return own.fill(state, { key, tags: [], seq: state.seq }, undefined, 0);
      });
    },
    async purge() {
      await (await current()).commit((state) => void (state.purged = state.floor = state.seq));
    },
    async mutate(key, value, writeOptions) {
      const checked = check(key, { ...writeOptions, value });
      if (!options.send) {
        throw new TypeError("weft: mutate needs the send option");
      }
      await enqueue(async () => {
        const own = opened();
        let isFull;
        await own.commit(
          (state, stored) => {
            // Memory may not have the result of the previous write yet.
            const edited = lastWrite(state, key) ?? stored ?? own.entry(key);
            const { session = "", writes } = state;
            const { tags = edited?.tags ?? [] } = checked;
            const write = { base: edited?.value, ...checked, key, tags, session, schema };
            if (!(isFull = writes.length >= maxWrites)) {
              writes.push({ ...write, id: discards.newWriteId(), merges: 0 });
            }
          },
          key,
          true,
        );
        if (isFull) {
          refuse(`${maxWrites} are queued`);
        }
      });
    },
    subscribe(key: string | (() => void), listener?: () => void) {
      if (typeof key === "function") {
        return subscribe(undefined, (previous, replaced) => {
          if (!previous || previous !== cache?.state || replaced !== undefined) {
            queueMicrotask(key);
          }
        });
      }
      check(key);
      let tags: readonly string[] = [];
      return subscribe(key, (previous, replaced) => {
        const state = cache?.state;
        tags = cache?.entry(key)?.tags ?? tags;
        if (
          // The session has changed.
          !(previous && state) ||
          key === replaced ||
          isOutdated(state, { key, tags, seq: previous.seq }) ||
          lastWrite(state, key)?.id !== lastWrite(previous, key)?.id ||
          isLive(state) !== isLive(previous) ||
          // The stream was lost after its last ping had already expired.
          (previous.liveUntil && !state.liveUntil)
        ) {
          queueMicrotask(listener!);
        }
      });
    },
    onStatus(listener) {
      let last = store.status;
      return observe(() => last !== (last = store.status) && queueMicrotask(() => listener(last)));
    },
  };
  return store;
}

/** Validates a key and its options, and returns a copy of the options. */
function check<T extends EntryOptions>(key: string, options?: T): T {
  const { tags = [], ttl = 1 } = options ?? {};
  // A number in place of a key or tag would never match an invalidation.
  if ([key, ...tags].some((text) => typeof text !== "string") || !Array.isArray(tags)) {
    throw new TypeError("weft: names, sessions, keys and tags must be strings");
  }
  if (!(ttl > 0)) {
    throw new RangeError("weft: durations and limits must be positive numbers");
  }
  return options ? structuredClone(options) : ({} as T);
}
