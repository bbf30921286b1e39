// What an open write changes in one cache, and which loads may read its uncommitted rows.

import { Changes } from "./changes.ts";

/**
 * A driver's callback loses the context of its write, so any load may be the transaction's own. If
 * all were private, a hot key under overlapping writes would never be cached.
 */
const PRIVATE_LOADS = 8;

export class Guard {
  readonly changes = new Changes();
  /** The number of the cache's first load during the write. */
  firstLoad = 0;
  /** The loads of each key that the write names. */
  #keyLoads: Map<string, number> | undefined;
  /** The loads of all other keys that it covers. */
  #otherLoads = 0;

  /** Counts a load outside the write's context. Returns whether it may not be stored or shared. */
  makesPrivate(key: string, tags: readonly string[]): boolean {
    if (this.changes.has("key", key)) {
      this.#keyLoads ??= new Map();
      const loads = (this.#keyLoads.get(key) ?? 0) + 1;
      this.#keyLoads.set(key, loads);
      return loads <= PRIVATE_LOADS;
    }
    return this.changes.covers(key, tags) && ++this.#otherLoads <= PRIVATE_LOADS;
  }
}
