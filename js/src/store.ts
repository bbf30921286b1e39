// The public store: checks arguments, switches sessions and notifies subscribers.

import { type Cache, createCache } from "./cache.js";
import { type Refresh, createLoads } from "./loads.js";
import { RESTORE, claimSession } from "./session.js";
import { CONNECT_WAIT_MS, type State, isOutdated, lastWrite, stamp } from "./state.js";
import { follow } from "./stream.js";
import type { EntryOptions, Snapshot, Status, Store, StoreOptions } from "./types.js";
import { aborted, backOff, childOf, inOneTab } from "./util.js";
import { newId, sendWrite } from "./writes.js";

/**
 * A message to the other tabs: a new state and the key whose entry it replaced, or only the new
 * session, which also concerns tabs without storage.
 */
type Message<V> = [state: State<V> | undefined, keyOrSession?: string | undefined];

/** Creates a store. Call `init` or `restoreSession` before using it. */
export function createStore<V = unknown>(options: StoreOptions<V>): Store<V> {
  const { events, schema = 0, maxEntries = 5_000, maxWrites = 1_000 } = options;
  const { ttl = 300_000, staleFor = 7 * 86_400_000 } = options;
  const name = "weft:" + options.name;
  // All limits must be positive, except that `staleFor` can be 0.
  check(options.name, { ttl: Math.min(ttl, maxEntries, maxWrites, staleFor + 1) });

  /**
   * Called after every change, with the previous state and the key whose entry was replaced. They
   * run application code in a microtask of its own, so that it can call the store, or throw.
   */
  const observers = new Set<(previous?: State<V>, key?: string) => unknown>();
  let cache: Cache<V> | undefined;
  let refresh: Refresh<V>;
  let sendError: string | undefined;
  let status: Status;
  /** The last write or change of session. Calls wait for it, and so keep their order. */
  let lastQueued: Promise<unknown> = Promise.resolve();

  const isLive = (state: State<V>): boolean => !events || Date.now() < state.liveUntil;
  const notify = (previous?: State<V>, key?: string): void =>
    observers.forEach((observer) => observer(previous, key));

  function observe(observer: (previous?: State<V>, key?: string) => unknown): () => void {
    observers.add(observer);
    return () => observers.delete(observer);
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
    return (
      source && { value: source.value, stale: !write && !isFresh(key, cache!), pending: !!write }
    );
  }

  /** Sends the queued writes in order, and retries failures, until `signal` is aborted. */
  async function sendWrites(own: Cache<V>, signal: AbortSignal): Promise<void> {
    for (let failures = 0; !signal.aborted;) {
      const pause = childOf(signal);
      const [write] = own.state.writes;
      const wasLive = isLive(own.state);
      // Continue when there is a new write to send, or the backend is back.
      const stop = observe(
        () =>
          (own.state.writes[0]?.id !== write?.id || isLive(own.state) > wasLive) && pause.abort(),
      );
      try {
        await (write ? sendWrite(own, write, options, signal) : aborted(pause.signal));
        failures = 0;
        sendError = undefined;
      } catch (error) {
        sendError = String(error);
        notify(own.state);
        await backOff(failures++, pause.signal);
      }
      stop();
      pause.abort();
    }
  }

  /** Ends the current session, and opens `wanted`. Returns the session that is open afterwards. */
  async function open(wanted: string | typeof RESTORE | undefined): Promise<string | undefined> {
    const previous = cache?.state;
    if (previous && (wanted === previous.session || wanted === RESTORE)) {
      return previous.session;
    }
    cache?.end();
    const claim = await claimSession<V>(name, schema, wanted);
    const channel = new BroadcastChannel(name);
    const [state, replaced = previous, database] = claim;
    const { session } = state;
    const post = (...message: Message<V>): void => channel.postMessage(message);
    if (wanted !== RESTORE) {
      post(undefined, session);
    }
    if (replaced?.session !== session) {
      replaced?.writes.forEach((write) =>
        queueMicrotask(() => options.onDiscard?.(write, "logout")),
      );
    }
    const own = (cache = createCache(
      claim,
      { maxEntries, ttl, staleFor },
      {
        isLive,
        post,
        onChange(previous, key) {
          if (own.lifetime.aborted && cache === own) {
            channel.close();
            cache = undefined;
          }
          notify(cache && previous, key);
        },
      },
    ));
    channel.onmessage = ({ data: [next, keyOrSession] }: MessageEvent<Message<V>>) =>
      next ? own.receive(next, keyOrSession) : keyOrSession !== session && own.end();
    if (session === undefined) {
      own.end();
      return;
    }
    refresh = createLoads(own, (key) => !isFresh(key, own, true));
    // The tab that holds the lock reads the stream and sends the writes for all tabs.
    const lead = (signal: AbortSignal): Promise<unknown> => {
      // Both fail only if the session ends.
      void Promise.allSettled([
        events && follow(own, events, { ...options, signal }),
        options.send && sendWrites(own, signal),
      ]);
      return aborted(signal);
    };
    inOneTab(name, own.sharing, lead);
    // A tab that has fallen back to memory leads itself.
    void aborted(own.sharing).then(() => inOneTab(undefined, own.lifetime, lead));
    if (database) {
      post(state);
    }
    notify();
    return session;
  }

  /** Runs `change` after all earlier writes and changes of session. */
  function enqueue<T>(change: () => T | Promise<T>): Promise<T> {
    const done = lastQueued.then(change);
    lastQueued = done.catch(() => undefined);
    return done;
  }

  const current = (): Promise<Cache<V>> => lastQueued.then(opened);

  function opened(): Cache<V> {
    if (!cache) {
      throw new Error("weft: no session; call init or restoreSession first");
    }
    return cache;
  }

  const store: Store<V> = {
    get status() {
      const state = cache?.state;
      const next: Status = {
        session: state?.session,
        storage: cache?.storageError ? "memory" : "indexeddb",
        storageError: cache?.storageError,
        live: !!state && isLive(state),
        streamError: state?.streamError,
        pendingWrites: state?.writes.length ?? 0,
        sendError: state?.writes[0] && sendError,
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
    close: () => enqueue(() => cache?.end()),
    peek,
    async get(key) {
      check(key);
      await lastQueued;
      await cache?.read(key);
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
          let stop!: () => void;
          await new Promise<void>((resume) => {
            stop = observe(() => own.state.waitUntil || resume());
            setTimeout(resume, wait);
          });
          stop();
        }
        const value = await ownRefresh(key, loader, checked);
        own.lifetime.throwIfAborted();
        const stored = peek(key);
        return stored && !stored.stale ? stored : { value, stale: true, pending: false };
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
      await (await current()).commit((state) => (stamp(state, [key]), [key]));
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
        await own.commit((state, stored) => {
          // Memory may not have the result of the previous write yet.
          const edited = lastWrite(state, key) ?? stored ?? own.entry(key);
          const { session = "", writes } = state;
          const { tags = edited?.tags ?? [] } = checked;
          const write = { base: edited?.value, ...checked, key, tags, session, schema };
          if (!(isFull = writes.length >= maxWrites)) {
            writes.push({ ...write, id: newId(), merges: 0 });
          }
        }, key);
        if (isFull) {
          throw new Error(`weft: cannot store the write: ${maxWrites} are queued`);
        }
      });
    },
    subscribe(key: string | (() => void), listener?: () => void) {
      if (typeof key === "function") {
        return observe((previous) => {
          if (!previous || previous !== cache?.state) {
            queueMicrotask(key);
          }
        });
      }
      check(key);
      let tags: readonly string[] = [];
      return observe((previous, replaced) => {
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
