// The invalidations that this process makes in one cache, alone or around a write.

import { AsyncLocalStorage } from "node:async_hooks";

import type { Change } from "./changes.ts";
import type { Entries } from "./entries.ts";
import { Guard } from "./guard.ts";
import type { Outbox } from "./outbox.ts";
import { type Task, later } from "./schedule.ts";
import type { Write } from "./types.ts";

/**
 * The agent repeats the invalidation of a failed write for 36 s. If it stops and no other peer takes
 * over, those repeats are lost, so this process also sends the last two, at these seconds.
 */
const LAST_REPEATS = [34, 36];

/** What a write invalidates at its end, including the invalidations that were made inside it. */
type Guards = Map<Writer, Guard>;

type GuardedEntries = Pick<Entries<unknown>, "addGuard" | "removeGuard" | "invalidate">;

/** One call of `changing`. Timers and connections inherit it, and so can outlive it. */
interface Context {
  readonly outer: Context | undefined;
  /** `undefined` once the write has ended. */
  guards: Guards | undefined;
}

const storage = new AsyncLocalStorage<Context>();
/** Spares hits the lookup of the context. */
let openWrites = 0;

/** Returns the innermost open write that the caller is in. Loads there can see uncommitted rows. */
export function currentWrite(): Context | undefined {
  let write = openWrites > 0 ? storage.getStore() : undefined;
  while (write && !write.guards) {
    write = write.outer;
  }
  return write;
}

export class Writer {
  readonly #outbox: Outbox;
  readonly #entries: GuardedEntries;

  constructor(outbox: Outbox, entries: GuardedEntries) {
    this.#outbox = outbox;
    this.#entries = entries;
  }

  publish(changes: readonly Change[]): Promise<void> {
    this.#addToCurrentWrite(changes);
    this.#send(changes);
    return this.flush();
  }

  /** Waits for the delivery of all earlier invalidations. The arguments describe its error. */
  async flush(code = "WEFT_UNDELIVERED", outcome = ""): Promise<void> {
    await this.#outbox.flush().catch((cause: Error) => {
      const message = `weft: ${outcome}an invalidation was not delivered: ${cause.message}`;
      throw Object.assign(new Error(message, { cause }), { code });
    });
  }

  async around<T>(
    changes: readonly Change[],
    work: (write: Write) => T | PromiseLike<T>,
  ): Promise<T> {
    const guard = new Guard();
    this.#extend(guard, changes);
    try {
      await this.flush("WEFT_NOT_WRITTEN", "the write was not run, because ");
    } catch (error) {
      this.#outbox.end(guard);
      throw error;
    }

    const guards: Guards = new Map([[this, this.#entries.addGuard(guard)]]);
    let isCancelled = false;
    const write = { cancel: (): void => void (isCancelled = true) };
    let result: T;
    try {
      result = await runAsWrite(guards, () => work(write));
    } catch (error) {
      const ended = isCancelled ? Writer.#cancel(guards) : Writer.#invalidate(guards, true);
      // The caller needs the error of its write, and delivery continues anyway.
      await ended.catch(() => undefined);
      throw error;
    }
    await (isCancelled ? Writer.#cancel(guards) : Writer.#invalidate(guards, false));
    return result;
  }

  /** Ends a write that has changed nothing. An undelivered end can only cost reloads. */
  static async #cancel(guards: Guards): Promise<void> {
    guards.forEach((guard, writer) => writer.#end(guard, true));
    await Promise.allSettled(guards.keys().map((writer) => writer.#outbox.flush()));
  }

  /** Ends a write that has committed or, if it `isInDoubt`, may still do so. */
  static async #invalidate(guards: Guards, isInDoubt: boolean): Promise<void> {
    for (const [writer, guard] of guards) {
      const changes = guard.changes.toList();
      writer.#addToCurrentWrite(changes);
      if (isInDoubt) {
        writer.#entries.invalidate(changes);
        writer.#outbox.addInDoubt(changes);
        LAST_REPEATS.forEach((seconds) => later(seconds * 1_000, writer.#send, changes));
      } else {
        writer.#send(changes);
      }
      writer.#end(guard, isInDoubt);
    }
    const flush = (writer: Writer): Promise<void> =>
      writer.flush(undefined, "the write has succeeded, but ");
    await Promise.all(guards.keys().map(flush));
    // One cache may have loaded from another between their invalidations.
    if (guards.size > 1) {
      guards.forEach((guard, writer) => writer.#send(guard.changes.toList()));
      await Promise.all(guards.keys().map(flush));
    }
  }

  /** The changes may belong to the transaction of the write that the caller is in. */
  #addToCurrentWrite(changes: readonly Change[]): void {
    const open = (): Guard => this.#entries.addGuard(new Guard());
    const guard = currentWrite()?.guards?.getOrInsertComputed(this, open);
    if (guard) {
      this.#extend(guard, changes);
    }
  }

  #extend(guard: Guard, changes: readonly Change[]): void {
    if (guard.changes.add(changes)) {
      // A guard that has overflowed covers the whole cache.
      this.#outbox.begin(guard, guard.changes.count > 0 ? changes : guard.changes.toList());
    }
  }

  #end(guard: Guard, hasFailed: boolean): void {
    this.#entries.removeGuard(guard, hasFailed);
    this.#outbox.end(guard);
  }

  readonly #send: Task = (changes) => {
    this.#entries.invalidate(changes);
    this.#outbox.add(changes);
  };
}

async function runAsWrite<T>(guards: Guards, work: () => T | PromiseLike<T>): Promise<T> {
  const context: Context = { outer: currentWrite(), guards };
  openWrites++;
  try {
    // A lazy query starts only when it is awaited, which must happen in the context too.
    return await storage.run(context, async () => await work());
  } finally {
    context.guards = undefined;
    openWrites--;
  }
}
