// The stored values and running loads of one cache. An invalidation removes both alike.

import { LRUCache } from "lru-cache";

import type { Change } from "./changes.ts";
import { matcherOf } from "./pattern.ts";

/** Callers share a load for this long, because it may have hung. Each successor gets twice that. */
const SHARED_MS = 30_000;

/** A hit returns the `promise` of the entry's load, and so allocates nothing. */
export interface Entry<V> {
  readonly key: string;
  readonly tags: readonly string[];
  readonly promise: Promise<V>;
  resolve(value: V): void;
  reject(error: unknown): void;
  readonly sharedMs: number;
  /** Until when callers get this entry, on the clock of `performance.now`. */
  expiresAt: number;
}

export class Entries<V> {
  /** A key is in at most one of these two. */
  readonly stored: LRUCache<string, Entry<V>>;
  readonly loading = new Map<string, Entry<V>>();
  readonly #tagged = new Map<string, Set<Entry<V>>>();

  constructor(capacity: number) {
    this.stored = new LRUCache({ max: capacity, dispose: (entry) => this.#untag(entry) });
  }

  /** Registers a load, which replaces the key's expired value or overdue load. */
  begin(key: string, tags: readonly string[]): Entry<V> {
    const overdue = this.loading.get(key);
    const sharedMs = overdue ? 2 * overdue.sharedMs : SHARED_MS;
    const { promise, resolve, reject } = Promise.withResolvers<V>();
    const expiresAt = performance.now() + sharedMs;
    const entry = { key, tags, promise, resolve, reject, sharedMs, expiresAt };
    if (overdue) {
      promise.then(
        (value) => overdue.resolve(value),
        () => undefined,
      );
    }
    this.#remove(key);
    this.loading.set(key, entry);
    for (const tag of tags) {
      this.#tagged.getOrInsertComputed(tag, () => new Set()).add(entry);
    }
    return entry;
  }

  /** Ends a load, and stores it for `ttl` unless that is 0 or the load was invalidated. */
  end(entry: Entry<V>, ttl: number): void {
    if (this.loading.get(entry.key) !== entry) {
      return;
    }
    if (ttl === 0) {
      return this.#remove(entry.key);
    }
    entry.expiresAt = performance.now() + ttl;
    this.loading.delete(entry.key);
    this.stored.set(entry.key, entry);
  }

  invalidate(change: Change): void {
    switch (change.kind) {
      case "key":
        return change.texts.forEach((key) => this.#remove(key));
      case "tag":
        for (const tag of change.texts) {
          this.#tagged.get(tag)?.forEach(({ key }) => this.#remove(key));
        }
        return;
      case "prefix":
        return this.#removeIf((key) => change.texts.some((prefix) => key.startsWith(prefix)));
      case "pattern": {
        const matchers = change.texts.map(matcherOf);
        return this.#removeIf((key) => matchers.some((matches) => matches(key)));
      }
      case "all":
        // The storage's own `clear` takes time in proportion to its capacity.
        return this.#removeIf(() => true);
    }
  }

  #removeIf(matches: (key: string) => boolean): void {
    const keys = [...this.stored.keys(), ...this.loading.keys()];
    keys.filter(matches).forEach((key) => this.#remove(key));
  }

  #remove(key: string): void {
    const load = this.loading.get(key);
    if (load) {
      this.loading.delete(key);
      this.#untag(load);
    } else {
      this.stored.delete(key);
    }
  }

  #untag(entry: Entry<V>): void {
    for (const tag of entry.tags) {
      const entries = this.#tagged.get(tag);
      if (entries?.delete(entry) && entries.size === 0) {
        this.#tagged.delete(tag);
      }
    }
  }
}
