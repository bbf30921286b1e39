// The stored values and running loads of one cache. An invalidation removes both alike.

import { LRUCache } from "lru-cache";

import type { Change } from "./changes.ts";
import type { Guard } from "./guard.ts";
import { matcherOf } from "./pattern.ts";

/** Callers share a load for this long, because it may have hung. Each successor gets twice that. */
const SHARED_MS = 30_000;

/** A hit returns the `promise` of the entry's load, and so allocates nothing. */
export interface Entry<V> {
  readonly key: string;
  readonly tags: readonly string[];
  /** Entries are numbered in the order in which they are stored. Infinite until then. */
  number: number;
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
  readonly #guards = new Set<Guard>();
  #nextNumber = 0;

  constructor(capacity: number) {
    this.stored = new LRUCache({ max: capacity, dispose: (entry) => this.#untag(entry) });
  }

  /** Starts to keep the uncommitted rows of a write from other callers. */
  addGuard(guard: Guard): Guard {
    guard.firstNumber = this.#nextNumber;
    this.#guards.add(guard);
    return guard;
  }

  /** Removes the guard's suspects that are loading, or were stored since `addGuard`. */
  removeGuard(guard: Guard, hasFailed: boolean): void {
    this.#guards.delete(guard);
    if (this.#nextNumber > guard.firstNumber || this.loading.size > 0) {
      this.invalidate(guard.suspects(hasFailed), guard.firstNumber);
    }
  }

  /** Counts a load for every open write. Returns whether it may be neither stored nor shared. */
  isPrivate(key: string, tags: readonly string[]): boolean {
    let isPrivate = false;
    for (const guard of this.#guards) {
      isPrivate = guard.makesPrivate(key, tags) || isPrivate;
    }
    return isPrivate;
  }

  /** Registers a load, which replaces the key's value or load: an expired one, or one without tags. */
  begin(key: string, tags: readonly string[]): Entry<V> {
    const now = performance.now();
    const replaced = this.loading.get(key);
    const overdue = replaced && now >= replaced.expiresAt ? replaced : undefined;
    const sharedMs = overdue ? 2 * overdue.sharedMs : SHARED_MS;
    const { promise, resolve, reject } = Promise.withResolvers<V>();
    const expiresAt = now + sharedMs;
    const entry = { key, tags, number: Infinity, promise, resolve, reject, sharedMs, expiresAt };
    if (replaced) {
      promise.then(
        (value) => replaced.resolve(value),
        () => undefined,
      );
    }
    this.#remove(key);
    this.loading.set(key, entry);
    for (const tag of tags) {
      this.#tagged.getOrInsertComputed(tag, () => new Set()).add(entry);
    }
    this.#reportIfUntagged(entry);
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
    entry.number = this.#nextNumber++;
    this.loading.delete(entry.key);
    this.stored.set(entry.key, entry);
    this.#reportIfUntagged(entry);
  }

  /** Removes the entries that the changes cover, except those numbered below `firstNumber`. */
  invalidate(changes: readonly Change[], firstNumber = 0): void {
    for (const change of changes) {
      for (const key of this.#keysOf(change)) {
        const entry = this.loading.get(key) ?? this.stored.peek(key);
        if (entry && entry.number >= firstNumber) {
          this.#remove(key);
        }
      }
    }
  }

  #reportIfUntagged(entry: Entry<V>): void {
    if (entry.tags.length === 0) {
      this.#guards.forEach((guard) => guard.addUntagged(entry.key));
    }
  }

  #keysOf(change: Change): readonly string[] {
    switch (change.kind) {
      case "key":
        return change.texts;
      case "tag": {
        const keys: string[] = [];
        for (const tag of change.texts) {
          this.#tagged.get(tag)?.forEach(({ key }) => keys.push(key));
        }
        return keys;
      }
      case "prefix":
        return this.#keys().filter((key) => change.texts.some((prefix) => key.startsWith(prefix)));
      case "pattern": {
        const matchers = change.texts.map(matcherOf);
        return this.#keys().filter((key) => matchers.some((matches) => matches(key)));
      }
      case "all":
        // The storage's own `clear` takes time in proportion to its capacity.
        return this.#keys();
    }
  }

  #keys(): string[] {
    return [...this.stored.keys(), ...this.loading.keys()];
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
