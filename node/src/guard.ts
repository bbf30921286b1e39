// What an open write changes in one cache, and which loads may read its uncommitted rows.

import { type Change, Changes } from "./changes.ts";

/**
 * A driver's callback loses the context of its write, so any load may be the transaction's own. If
 * all were private, a hot key under overlapping writes would never be cached.
 */
const PRIVATE_LOADS = 8;

export class Guard {
  readonly changes = new Changes();
  /** The number of the first value that the cache stores during the write. */
  firstNumber = 0;
  /** The loads of each key that the write names. */
  #keyLoads: Map<string, number> | undefined;
  /** The loads of all other keys that it covers. */
  #otherLoads = 0;
  /** The keys that were loaded without tags. Any of them may belong to one of the write's tags. */
  #untagged: Changes | undefined;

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

  /** Records that a load without tags has begun or ended during the write. */
  addUntagged(key: string): void {
    this.#untagged ??= new Changes();
    this.#untagged.add([{ kind: "key", texts: [key] }]);
  }

  /** Returns the entries that may hold an uncommitted row, if they were loaded during the write. */
  suspects(hasFailed: boolean): readonly Change[] {
    const changes = this.changes.toList();
    const hasTags = changes.some((change) => change.kind === "tag" && change.texts.length > 0);
    // A successful write must reload no key that it does not name.
    return hasFailed && hasTags ? changes.concat(this.#untagged?.toList() ?? []) : changes;
  }
}
