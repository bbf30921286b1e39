// The reads and writes of a cache. docs/reference/client-protocol.md has the rules that they follow.

import { ALL, type Change } from "./changes.ts";
import { Entries } from "./entries.ts";
import * as input from "./input.ts";
import type { Outbox } from "./outbox.ts";
import { later } from "./schedule.ts";
import type { Subscriber, Subscription } from "./subscription.ts";
import type { Cache, Key, Stats, TagOptions } from "./types.ts";
import { isWriting, whileWriting } from "./writing.ts";

/** The seconds from a failed write to each further invalidation, as in Rust. */
const DOUBT_ROUNDS = [1, 2, 4, 8, 16, 34, 36];

export class CoherentCache<V> implements Cache<V> {
  readonly #ttl: number;
  readonly #entries: Entries<V>;
  readonly #subscription: Subscription;
  readonly #subscriber: Subscriber;
  readonly #outbox: Outbox;
  /** `undefined` once the cache is closed. */
  #onClose: (() => unknown) | undefined;
  #hits = 0;
  #misses = 0;
  #bypasses = 0;

  constructor(
    name: string,
    { capacity, ttl, repeatAfter }: input.Settings,
    subscription: Subscription,
    outbox: Outbox,
    onClose: () => unknown,
  ) {
    this.#ttl = ttl;
    this.#entries = new Entries(capacity);
    this.#subscription = subscription;
    this.#outbox = outbox;
    this.#onClose = onClose;
    this.#subscriber = subscription.add(name, (changes) => {
      this.#remove(changes);
      if (repeatAfter !== undefined) {
        later(repeatAfter, this.#remove, changes);
      }
    });
  }

  getOrLoad(key: Key, loader: () => V | PromiseLike<V>, options?: TagOptions): Promise<V> {
    const text = input.uncheckedText(key);
    const entry = text === undefined ? undefined : this.#entries.stored.get(text);
    if (entry !== undefined && !isWriting()) {
      // A timer could not end the hits of a process that was suspended, or that never yields.
      const now = performance.now();
      if (now < this.#subscriber.liveUntil && now < entry.expiresAt) {
        this.#hits++;
        return entry.value;
      }
    }
    return this.#load(key, loader, options);
  }

  async changing<T>(
    keys: Key | readonly Key[],
    write: () => T | PromiseLike<T>,
    options?: TagOptions,
  ): Promise<T> {
    const changes: Change[] = [
      { kind: "key", texts: input.keyTexts(keys) },
      { kind: "tag", texts: input.tagsOf(options) },
    ];
    input.checkFunction("write", write);
    await this.#publish(changes, "WEFT_NOT_WRITTEN", "the write was not run, because ");
    let result: T;
    try {
      result = await whileWriting(write);
    } catch (error) {
      DOUBT_ROUNDS.forEach((seconds) => later(seconds * 1_000, this.#publishAgain, changes));
      // The caller needs the error of its write, and delivery continues anyway.
      await this.#publish(changes).catch(() => undefined);
      throw error;
    }
    await this.#publish(changes, undefined, "the write has succeeded, but ");
    return result;
  }

  async invalidate(keys: Key | readonly Key[]): Promise<void> {
    await this.#publish([{ kind: "key", texts: input.keyTexts(keys) }]);
  }

  async invalidateTag(tags: string | readonly string[]): Promise<void> {
    const texts = input.tagTexts(typeof tags === "string" ? [tags] : tags);
    await this.#publish([{ kind: "tag", texts }]);
  }

  clear(): Promise<void> {
    return this.#publish(ALL);
  }

  stats(): Stats {
    const problem = this.#onClose ? this.#subscription.problem : "the cache is closed";
    return {
      hits: this.#hits,
      misses: this.#misses,
      bypasses: this.#bypasses,
      entries: this.#entries.stored.size,
      problem: this.#isLive() ? undefined : (problem ?? "connecting to the agent"),
    };
  }

  async close(): Promise<void> {
    if (this.#onClose) {
      this.#onClose();
      this.#onClose = undefined;
      this.#subscription.remove(this.#subscriber);
      this.#remove(ALL);
    }
    await this.#outbox.flush().catch(undelivered);
  }

  #isLive(): boolean {
    return performance.now() < this.#subscriber.liveUntil;
  }

  async #load(key: Key, loader: () => V | PromiseLike<V>, options?: TagOptions): Promise<V> {
    const [text, tags] = [input.keyText(key), input.tagsOf(options)];
    input.checkTagCount(tags);
    input.checkFunction("loader", loader);
    if (!this.#isLive() && this.#onClose) {
      await this.#subscription.connected();
    }
    if (!this.#isLive() || isWriting()) {
      this.#bypasses++;
      return loader();
    }
    const stored = this.#entries.stored.get(text);
    const found = stored ?? this.#entries.loading.get(text);
    if (found && performance.now() < found.expiresAt) {
      this.#hits += stored ? 1 : 0;
      this.#misses += stored ? 0 : 1;
      return found.value;
    }
    this.#misses++;
    const { promise, resolve, reject } = Promise.withResolvers<V>();
    const entry = this.#entries.begin(text, tags, promise);
    try {
      resolve(await loader());
      this.#entries.end(entry, this.#isLive() ? this.#ttl : 0);
    } catch (error) {
      reject(error);
      this.#entries.end(entry, 0);
    }
    return promise;
  }

  async #publish(changes: readonly Change[], code?: string, outcome?: string): Promise<void> {
    this.#subscriber.apply(changes);
    try {
      this.#outbox.add(changes);
      await this.#outbox.flush();
    } catch (error) {
      undelivered(error, code, outcome);
    } finally {
      this.#remove(changes);
    }
  }

  readonly #publishAgain = (changes: readonly Change[]): void => {
    this.#subscriber.apply(changes);
    this.#outbox.add(changes);
  };

  readonly #remove = (changes: readonly Change[]): void => {
    changes.forEach((change) => this.#entries.invalidate(change));
  };
}

function undelivered(cause: unknown, code = "WEFT_UNDELIVERED", outcome = ""): never {
  const message = `weft: ${outcome}an invalidation was not delivered: ${(cause as Error).message}`;
  throw Object.assign(new Error(message, { cause }), { code });
}
