// The public methods of a cache. docs/reference/client-protocol.md has the rules that they follow.

import type { Agent } from "./agent.ts";
import { ALL, type Change } from "./changes.ts";
import { Entries, type Entry } from "./entries.ts";
import * as input from "./input.ts";
import { Outbox } from "./outbox.ts";
import { Repeats } from "./repeats.ts";
import type { Task } from "./schedule.ts";
import type { Subscriber, Subscription } from "./subscription.ts";
import type { Cache, Key, Stats, TagOptions, Write } from "./types.ts";
import { Writer, currentWrite } from "./writer.ts";

export class CoherentCache<V> implements Cache<V> {
  readonly #ttl: number;
  readonly #entries: Entries<V>;
  readonly #subscription: Subscription;
  readonly #subscriber: Subscriber;
  readonly #repeats: Repeats;
  readonly #outbox: Outbox;
  readonly #writer: Writer;
  /** `undefined` once the cache is closed. */
  #onClose: (() => unknown) | undefined;
  #hits = 0;
  #misses = 0;
  #bypasses = 0;

  constructor(
    name: string,
    { capacity, ttl, repeatAfter }: input.Settings,
    agent: Agent,
    subscription: Subscription,
    onClose: () => unknown,
  ) {
    this.#ttl = ttl;
    this.#entries = new Entries(capacity);
    this.#subscription = subscription;
    this.#onClose = onClose;
    const remove: Task = (changes) => this.#entries.invalidate(changes);
    this.#repeats = new Repeats(repeatAfter, remove);
    this.#outbox = new Outbox(agent, subscription, name, remove);
    this.#writer = new Writer(this.#outbox, this.#entries);
    this.#subscriber = subscription.add(name, {
      // The stream also has this process's own invalidations, so each is repeated once.
      apply: (changes, isFirst) => {
        remove(changes);
        this.#repeats.add(changes, isFirst);
      },
      onConnected: () => this.#outbox.beginAgain(),
    });
  }

  getOrLoad(key: Key, loader: () => V | PromiseLike<V>, options?: TagOptions): Promise<V> {
    const text = input.uncheckedText(key);
    const entry = text === undefined ? undefined : this.#entries.stored.get(text);
    if (entry !== undefined && serves(entry, options?.tags) && !currentWrite()) {
      // A timer could not end the hits of a process that was suspended, or that never yields.
      const now = performance.now();
      if (now < this.#subscriber.liveUntil && now < entry.expiresAt) {
        this.#hits++;
        return entry.promise;
      }
    }
    return this.#load(key, loader, options);
  }

  async changing<T>(
    keys: Key | readonly Key[],
    write: (write: Write) => T | PromiseLike<T>,
    options?: TagOptions,
  ): Promise<T> {
    const changes: Change[] = [
      { kind: "key", texts: input.keyTexts(keys) },
      { kind: "tag", texts: input.tagsOf(options) },
    ];
    input.checkFunction("write", write);
    return this.#writer.around(changes, write);
  }

  async invalidate(keys: Key | readonly Key[], ...more: Key[]): Promise<void> {
    await this.#writer.publish([{ kind: "key", texts: input.keyTexts(keys, more) }]);
  }

  async invalidateTag(tags: string | readonly string[], ...more: string[]): Promise<void> {
    await this.#writer.publish([{ kind: "tag", texts: input.tagTexts([tags, more].flat()) }]);
  }

  clear(): Promise<void> {
    return this.#writer.publish(ALL);
  }

  stats(): Stats {
    const problem = this.#onClose ? this.#subscription.problem : "the cache is closed";
    return {
      hits: this.#hits,
      misses: this.#misses,
      bypasses: this.#bypasses,
      entries: this.#entries.stored.size,
      droppedRepeats: this.#repeats.dropped,
      problem: this.#isLive() ? undefined : (problem ?? "connecting to the agent"),
    };
  }

  async close(): Promise<void> {
    if (this.#onClose) {
      this.#onClose();
      this.#onClose = undefined;
      this.#subscription.remove(this.#subscriber);
      this.#entries.invalidate(ALL);
    }
    await this.#writer.flush();
  }

  #isLive(): boolean {
    return performance.now() < this.#subscriber.liveUntil;
  }

  async #load(key: Key, loader: () => V | PromiseLike<V>, options?: TagOptions): Promise<V> {
    const [text, tags] = [input.keyText(key), input.tagsOf(options)];
    input.checkTagCount(tags);
    input.checkFunction("loader", loader);
    const delivery = currentWrite() ? undefined : this.#outbox.deliveryOf(text, tags);
    if (delivery) {
      await delivery;
    }
    if (!this.#isLive() && this.#onClose) {
      await this.#subscription.connected();
    }
    if (!this.#isLive() || currentWrite()) {
      this.#bypasses++;
      return loader();
    }
    const stored = this.#entries.stored.get(text);
    const found = stored ?? this.#entries.loading.get(text);
    if (found && serves(found, tags) && performance.now() < found.expiresAt) {
      this.#hits += stored ? 1 : 0;
      this.#misses += stored ? 0 : 1;
      return found.promise;
    }
    if (this.#entries.isPrivate(text, tags)) {
      this.#bypasses++;
      return loader();
    }
    this.#misses++;
    const entry = this.#entries.begin(text, tags);
    // An overdue load's callers get its successor's result, so none may wait for the loader itself.
    Promise.try(loader).then(
      (value) => (entry.resolve(value), this.#entries.end(entry, this.#isLive() ? this.#ttl : 0)),
      (error) => (entry.reject(error), this.#entries.end(entry, 0)),
    );
    return entry.promise;
  }
}

/** An entry without tags would miss the invalidation of those that a caller names. */
function serves(entry: Entry<unknown>, tags: readonly string[] | undefined): boolean {
  return !tags?.length || entry.tags.length > 0;
}
