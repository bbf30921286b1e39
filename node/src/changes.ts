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
  /** `undefined` once the set covers the whole cache. */
  #texts: Map<Kind, Set<string>> | undefined = new Map();
  #count = 0;
  #characters = 0;

  get isEmpty(): boolean {
    return this.#count === 0 && this.#texts !== undefined;
  }

  add(changes: readonly Change[]): void {
    for (const change of changes) {
      if (change.kind === "all" || !this.#texts) {
        this.#texts = undefined;
        return;
      }
      const set = this.#texts.getOrInsertComputed(change.kind, () => new Set());
      for (const text of change.texts) {
        if (set.size < set.add(text).size) {
          this.#count++;
          this.#characters += text.length;
        }
      }
      if (this.#count > TEXTS_MAX || this.#characters > CHARACTERS_MAX) {
        this.#texts = undefined;
      }
    }
  }

  toList(): readonly Change[] {
    return this.#texts
      ? Array.from(this.#texts, ([kind, set]) => ({ kind, texts: [...set] }))
      : ALL;
  }
}
