// The invalidations that this process makes in one cache, alone or around a write.

import { AsyncLocalStorage } from "node:async_hooks";

import { type Change, Changes } from "./changes.ts";
import type { Outbox } from "./outbox.ts";
import { type Task, later } from "./schedule.ts";

/**
 * The agent repeats the invalidation of a failed write for 36 s. Those repeats are lost if it
 * stops, so this process also sends the last two, at these seconds after the failure.
 */
const LAST_REPEATS = [34, 36];

/** What a write invalidates at its end, including the invalidations that were made inside it. */
type Pending = Map<Writer, Changes>;

/** One call of `changing`. Timers and connections inherit it, and so can outlive it. */
interface Write {
  readonly outer: Write | undefined;
  /** `undefined` once the write has ended. */
  pending: Pending | undefined;
}

const context = new AsyncLocalStorage<Write>();
/** Spares hits the lookup of the context. */
let openWrites = 0;

/** Returns the innermost open write that the caller is in. Loads there can see uncommitted rows. */
export function currentWrite(): Write | undefined {
  let write = openWrites > 0 ? context.getStore() : undefined;
  while (write && !write.pending) {
    write = write.outer;
  }
  return write;
}

export class Writer {
  readonly #outbox: Outbox;
  readonly #apply: Task;

  /** `apply` invalidates the entries of this process. */
  constructor(outbox: Outbox, apply: Task) {
    this.#outbox = outbox;
    this.#apply = apply;
  }

  async publish(changes: readonly Change[], code?: string, outcome?: string): Promise<void> {
    this.#addTo(currentWrite()?.pending, changes);
    this.#begin(changes);
    try {
      await this.flush(code, outcome);
    } finally {
      this.#apply(changes);
    }
  }

  /** Waits for the delivery of all earlier invalidations. The arguments describe its error. */
  async flush(code = "WEFT_UNDELIVERED", outcome = ""): Promise<void> {
    await this.#outbox.flush().catch((cause: Error) => {
      const message = `weft: ${outcome}an invalidation was not delivered: ${cause.message}`;
      throw Object.assign(new Error(message, { cause }), { code });
    });
  }

  async around<T>(changes: readonly Change[], work: () => T | PromiseLike<T>): Promise<T> {
    await this.publish(changes, "WEFT_NOT_WRITTEN", "the write was not run, because ");
    const pending: Pending = new Map();
    this.#addTo(pending, changes);
    let result: T;
    try {
      result = await runAsWrite(pending, work);
    } catch (error) {
      for (const [writer, set] of pending) {
        const list = set.toList();
        writer.#outbox.addInDoubt(list);
        LAST_REPEATS.forEach((seconds) => later(seconds * 1_000, writer.#begin, list));
      }
      // The caller needs the error of its write, and delivery continues anyway.
      await publishAll(pending).catch(() => undefined);
      throw error;
    }
    await publishAll(pending);
    return result;
  }

  #addTo(pending: Pending | undefined, changes: readonly Change[]): void {
    pending?.getOrInsertComputed(this, () => new Changes()).add(changes);
  }

  readonly #begin: Task = (changes) => {
    this.#apply(changes);
    this.#outbox.add(changes);
  };
}

async function runAsWrite<T>(pending: Pending, work: () => T | PromiseLike<T>): Promise<T> {
  const write: Write = { outer: currentWrite(), pending };
  openWrites++;
  try {
    // A lazy query starts only when it is awaited, which must happen in the context too.
    return await context.run(write, async () => await work());
  } finally {
    write.pending = undefined;
    openWrites--;
  }
}

/** With several caches this publishes twice, because one may load from another. */
async function publishAll(pending: Pending): Promise<void> {
  const publish = ([writer, set]: [Writer, Changes]): Promise<void> =>
    writer.publish(set.toList(), undefined, "the write has succeeded, but ");
  for (let round = Math.min(pending.size, 2); round > 0; round--) {
    await Promise.all(Array.from(pending, publish));
  }
}
