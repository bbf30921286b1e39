// A bounded set of invalidations of one cache.

/** The kinds that name a part of a cache. */
export const KINDS = ["key", "tag", "prefix", "pattern"] as const;
export type Kind = (typeof KINDS)[number];

/** A larger set invalidates the whole cache instead. Together, these are about 20 MB. */
const TEXTS_MAX = 100_000;
const CHARACTERS_MAX = 8 << 20;

/** Invalidates the `texts` of a kind, or the whole cache. */
export type Change = { kind: Kind; texts: readonly string[] } | { kind: "all" };

export const ALL: readonly Change[] = [{ kind: "all" }];

export class Changes {
  count = 0;
  #characters = 0;
  /** `undefined` once the set covers the whole cache. */
  #texts: Map<Kind, Set<string>> | undefined = new Map();

  get isEmpty(): boolean {
    return this.count === 0 && this.#texts !== undefined;
  }

  /** Returns whether the set has grown. */
  add(changes: readonly Change[]): boolean {
    if (!this.#texts) {
      return false;
    }
    const before = this.count;
    for (const change of changes) {
      if (change.kind !== "all") {
        const set = this.#texts.getOrInsertComputed(change.kind, () => new Set());
        for (const text of change.texts) {
          if (set.size < set.add(text).size) {
            this.count++;
            this.#characters += text.length;
          }
        }
      }
      if (change.kind === "all" || this.count > TEXTS_MAX || this.#characters > CHARACTERS_MAX) {
        this.#texts = undefined;
        this.count = this.#characters = 0;
        return true;
      }
    }
    return this.count > before;
  }

  has(kind: Kind, text: string): boolean {
    return this.#texts?.get(kind)?.has(text) ?? false;
  }

  /** Returns whether a set of this process's own changes, which has no patterns, covers an entry. */
  covers(key: string, tags: readonly string[]): boolean {
    return !this.#texts || this.has("key", key) || tags.some((tag) => this.has("tag", tag));
  }

  toList(): readonly Change[] {
    return this.#texts
      ? Array.from(this.#texts, ([kind, set]) => ({ kind, texts: [...set] }))
      : ALL;
  }
}
