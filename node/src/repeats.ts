// Applies each invalidation of a cache again after a delay, in this process only.

import { ALL, type Change, type Kind } from "./changes.ts";
import { type Task, later, slotAfter } from "./schedule.ts";

/** Covers the usual lag of a database replica, and an invalidation just before its commit. */
const DELAY_DEFAULT_MS = 5_000;
/** The default delay's queue takes 35,000 texts a second, in about 25 MB. */
const TEXTS_MAX = 200_000;
const CHARACTERS_MAX = 8 << 20;

/** The default repeats that are due together. Removing duplicates would cost more than they do. */
interface Batch {
  readonly slot: object;
  readonly texts: Map<Kind, string[]>;
  coversAll: boolean;
  count: number;
  characters: number;
}

export class Repeats {
  /** The texts whose repeats did not fit. */
  dropped = 0;
  readonly #delayMs: number | undefined;
  readonly #apply: Task;
  /** Oldest first. */
  readonly #batches: Batch[] = [];
  /** The totals of the batches. */
  #count = 0;
  #characters = 0;

  /** An explicit delay empties the cache in place of any repeat that it cannot make. */
  constructor(delayMs: number | undefined, apply: Task) {
    this.#delayMs = delayMs;
    this.#apply = apply;
  }

  /** `isFirst` marks a clear that only stands for the time before the cache was opened. */
  add(changes: readonly Change[], isFirst: boolean): void {
    if (this.#delayMs === undefined) {
      if (!isFirst) {
        changes.forEach((change) => this.#addIfRoom(change));
      }
    } else if (this.#delayMs > 0) {
      later(this.#delayMs, this.#apply, changes);
    }
  }

  #addIfRoom(change: Change): void {
    const batch = this.#currentBatch();
    if (change.kind === "all") {
      batch.coversAll = true;
      return;
    }
    const count = change.texts.length;
    const characters = change.texts.reduce((sum, text) => sum + text.length, 0);
    if (this.#count + count > TEXTS_MAX || this.#characters + characters > CHARACTERS_MAX) {
      this.dropped += count;
      return;
    }
    const texts = batch.texts.getOrInsert(change.kind, []);
    for (const text of change.texts) {
      texts.push(text);
    }
    batch.count += count;
    batch.characters += characters;
    this.#count += count;
    this.#characters += characters;
  }

  #currentBatch(): Batch {
    const slot = slotAfter(DELAY_DEFAULT_MS, this.#run);
    let batch = this.#batches.at(-1);
    if (batch?.slot !== slot) {
      batch = { slot, texts: new Map(), coversAll: false, count: 0, characters: 0 };
      this.#batches.push(batch);
    }
    return batch;
  }

  readonly #run = (): void => {
    const batch = this.#batches.shift()!;
    this.#count -= batch.count;
    this.#characters -= batch.characters;
    const changes = Array.from(batch.texts, ([kind, texts]) => ({ kind, texts }));
    this.#apply(batch.coversAll ? ALL : changes);
  };
}
