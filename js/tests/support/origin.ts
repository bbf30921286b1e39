// An origin without a browser: storage, locks, broadcasts and an event stream that tests control.
//
// Timers and the clock are fake, and nothing else depends on real time, so runs are repeatable.

import { setMaxListeners } from "node:events";
import { setImmediate } from "node:timers/promises";

import { IDBFactory, IDBKeyRange, IDBObjectStore } from "fake-indexeddb";
import { onTestFinished, vi } from "vitest";

import { type Store, type StoreOptions, createStore } from "../../src/index.js";

/** More turns of the event loop than any chain of transactions in the tests needs. */
const SETTLE_TURNS = 150;

/** A promise that the test resolves. */
export function deferred<T>(): { promise: Promise<T>; resolve: (value: T) => void } {
  let resolve!: (value: T) => void;
  return { promise: new Promise<T>((own) => (resolve = own)), resolve };
}

/** Exclusive Web Locks. */
class Locks {
  readonly #tails = new Map<string, Promise<unknown>>();
  readonly #held = new Set<string>();

  request(name: string, { signal }: { signal: AbortSignal }, task: () => unknown): Promise<void> {
    const done = (this.#tails.get(name) ?? Promise.resolve()).then(async () => {
      signal.throwIfAborted();
      this.#held.add(name);
      await task();
      this.#held.delete(name);
    });
    this.#tails.set(name, Promise.allSettled([done]));
    return done;
  }

  query(): Promise<LockManagerSnapshot> {
    return Promise.resolve({ held: [...this.#held].map((name) => ({ name })) });
  }
}

/** The server's end of one event stream. */
export class Connection {
  isOpen = true;
  readonly body: ReadableStream<Uint8Array>;
  #controller!: ReadableStreamDefaultController<Uint8Array>;

  constructor(
    readonly headers: Headers,
    signal: AbortSignal,
  ) {
    this.body = new ReadableStream({ start: (controller) => (this.#controller = controller) });
    signal.addEventListener("abort", () => this.fail(signal.reason));
  }

  write(bytes: Uint8Array | string): void {
    this.#controller.enqueue(typeof bytes === "string" ? new TextEncoder().encode(bytes) : bytes);
  }

  /** Sends an event at `position`, which serves as its cursor and in its token. */
  send(type: string, position = 0, { keys = [] as string[], tags = [] as string[] } = {}): void {
    const data = { format: 1, type, keys, tags, token: `t${position}` };
    this.write(`id: ${position}\ndata: ${JSON.stringify(data)}\n\n`);
  }

  end(): void {
    this.isOpen = false;
    this.#controller.close();
  }

  fail(reason: unknown = new TypeError("network error")): void {
    this.isOpen = false;
    this.#controller.error(reason);
  }
}

export class Origin {
  /** The page's events, such as `online` and `freeze`. All tabs receive them. */
  readonly window = new EventTarget();
  /** Broadcasts that have not been delivered yet. */
  readonly messages: (() => void)[] = [];
  /** If set, requests for the stream get this response. */
  refusal: (() => Response) | undefined;
  #connections: Connection[] = [];
  readonly #stores: Pick<Store<unknown>, "close">[] = [];

  constructor({ hasLocks = true } = {}) {
    setMaxListeners(0);
    setMaxListeners(0, this.window);
    vi.useFakeTimers({ toFake: ["Date", "setTimeout", "clearTimeout"], now: 1_800_000_000_000 });
    vi.spyOn(Math, "random").mockReturnValue(1);
    vi.stubGlobal("indexedDB", new IDBFactory());
    vi.stubGlobal("IDBKeyRange", IDBKeyRange);
    const items = new Map<string, string>();
    vi.stubGlobal("localStorage", {
      getItem: (key: string) => items.get(key) ?? null,
      setItem: (key: string, value: string) => items.set(key, value),
      removeItem: (key: string) => items.delete(key),
      clear: () => items.clear(),
    });
    vi.stubGlobal("navigator", hasLocks ? { locks: new Locks() } : {});
    vi.stubGlobal("addEventListener", this.window.addEventListener.bind(this.window));
    vi.stubGlobal("BroadcastChannel", channelClass(this.messages));
    vi.stubGlobal("fetch", (_: string, { headers, signal }: RequestInit) => {
      if (this.refusal) {
        return Promise.resolve(this.refusal());
      }
      const connection = new Connection(new Headers(headers), signal!);
      this.#connections.push(connection);
      const init = { headers: { "Content-Type": "text/event-stream; charset=utf-8" } };
      return Promise.resolve(new Response(connection.body, init));
    });
    onTestFinished(async () => {
      await this.close();
      vi.useRealTimers();
    });
  }

  get connections(): Connection[] {
    return (this.#connections = this.#connections.filter((connection) => connection.isOpen));
  }

  /** The only open stream. */
  get stream(): Connection {
    const [only, ...others] = this.connections;
    if (!only || others.length > 0) {
      throw new Error(`${this.connections.length} streams are open`);
    }
    return only;
  }

  /** Creates a store without a session. */
  store<V = string>(options: Partial<StoreOptions<V>> = {}): Store<V> {
    const store = createStore<V>({ name: "shop", events: "/weft/events", ...options });
    this.#stores.push(store);
    return store;
  }

  /** Opens a tab of the session `ann`. If it opens a stream, that stream catches up. */
  async tab<V = string>(options: Partial<StoreOptions<V>> = {}): Promise<Store<V>> {
    const known = this.connections.slice();
    const store = this.store(options);
    await store.init("ann");
    await this.settle();
    for (const stream of this.connections.filter((stream) => !known.includes(stream))) {
      const cursor = stream.headers.get("Last-Event-ID");
      if (cursor === null) {
        stream.send("reset");
      }
      stream.send("ping", Number(cursor));
    }
    await this.settle();
    return store;
  }

  /** Sends an invalidation, and lets every tab handle it. */
  async invalidate(changes: { keys?: string[]; tags?: string[] }, position = 1): Promise<void> {
    this.stream.send("invalidate", position, changes);
    await this.settle();
  }

  /** Runs everything that needs no timer. */
  async settle({ delivers = true } = {}): Promise<void> {
    for (let turn = 0; turn < SETTLE_TURNS; turn++) {
      await setImmediate();
      if (delivers) {
        this.messages.splice(0).forEach((deliver) => deliver());
      }
    }
  }

  async advance(milliseconds: number): Promise<void> {
    vi.advanceTimersByTime(milliseconds);
    await this.settle();
  }

  /** Advances the time until `work` has settled. */
  async finish<T>(work: Promise<T>): Promise<T> {
    let isSettled = false;
    void Promise.allSettled([work]).then(() => (isSettled = true));
    while (!isSettled) {
      await this.advance(250);
    }
    return work;
  }

  /** Makes every write to the database fail, until the returned function is called. */
  fillQuota(): () => void {
    const put = vi.spyOn(IDBObjectStore.prototype, "put").mockImplementation(() => {
      throw new DOMException("The quota has been exceeded.", "QuotaExceededError");
    });
    return () => put.mockRestore();
  }

  async close(): Promise<void> {
    await Promise.all(this.#stores.splice(0).map((store) => store.close()));
    await this.settle();
  }
}

function channelClass(messages: (() => void)[]): unknown {
  const open = new Set<Channel>();
  class Channel {
    onmessage?: (event: { data: unknown }) => void;

    constructor(readonly name: string) {
      open.add(this);
    }

    postMessage(message: unknown): void {
      if (!open.has(this)) {
        throw new DOMException("The channel is closed.", "InvalidStateError");
      }
      for (const other of [...open].filter((other) => other !== this && other.name === this.name)) {
        const data = structuredClone(message);
        messages.push(() => open.has(other) && other.onmessage?.({ data }));
      }
    }

    close(): void {
      open.delete(this);
    }
  }
  return Channel;
}
