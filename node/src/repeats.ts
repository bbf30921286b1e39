// Applies each invalidation of a cache again after a delay, in this process only.

import { type Change, type Changes, fitsBeside } from "./changes.ts";
import { type Task, later, slotAfter } from "./schedule.ts";

/** Covers the usual lag of a database replica, and an invalidation just before its commit. */
const DELAY_DEFAULT_MS = 5_000;

export class Repeats {
  /** The texts whose repeats did not fit. */
  dropped = 0;
  readonly #delayMs: number | undefined;
  readonly #apply: Task;
  /** The slots of the default delay, oldest first. Together they hold no more than one could. */
  readonly #slots: Changes[] = [];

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
    const slot = slotAfter(DELAY_DEFAULT_MS, this.#run);
    if (this.#slots.at(-1) !== slot) {
      this.#slots.push(slot);
    }
    if (change.kind === "all" || fitsBeside(this.#slots, change.texts)) {
      slot.add([change]);
    } else {
      this.dropped += change.texts.length;
    }
  }

  readonly #run: Task = (changes) => {
    this.#slots.shift();
    this.#apply(changes);
  };
}
