// Sends the queued writes, and resolves their conflicts.

import type { Cache } from "./cache.js";
import type { StoreOptions, Write } from "./types.js";
import { aborted, childOf } from "./util.js";

/** A call of `send` that takes longer is aborted and retried. */
const SEND_TIMEOUT_MS = 30_000;
/** A write that still conflicts after this many merges is discarded. */
const MERGES_MAX = 3;

/** Returns an idempotency key. `crypto.randomUUID` exists only on secure origins. */
export function newId(): string {
  return crypto.getRandomValues(new Uint32Array(4)).join("-");
}

/**
 * Sends the oldest write, and removes it from the queue or replaces it with a merge. Returns the
 * reason if it was discarded. Rejects if it must be retried.
 */
export async function sendWrite<V>(
  cache: Cache<V>,
  write: Write<V>,
  { send, onConflict }: StoreOptions<V>,
  turn: AbortSignal,
): Promise<"conflict" | "rejected" | undefined> {
  const { key, tags, merges } = write;
  const { seq } = cache.state;
  const call = childOf(turn);
  const { signal } = call;
  const timer = setTimeout(() => call.abort(), SEND_TIMEOUT_MS);
  const reply = await Promise.race([
    send!(write, { signal }),
    aborted(signal).then(() => Promise.reject(signal.reason as Error)),
  ]).finally(() => (clearTimeout(timer), call.abort()));
  const { status, value: current } = structuredClone(reply);
  if (!["saved", "conflict", "rejected"].includes(status)) {
    throw new TypeError("weft: send returned an unknown status");
  }
  const merged =
    status === "conflict" && merges < MERGES_MAX
      ? structuredClone(await onConflict?.(write, current))
      : undefined;
  let discarded: "conflict" | "rejected" | undefined;
  await cache.commit((state) => {
    const { writes } = state;
    // Another tab may have sent the same write.
    if (writes[0]?.id !== write.id) {
      return;
    }
    if (merged !== undefined) {
      writes[0] = { ...write, id: newId(), value: merged, base: current, merges: merges + 1 };
      return;
    }
    writes.shift();
    // The next edit was made on top of this one. If this one was merged, the next lacks the
    // server's change, and must conflict too.
    const next = writes.find((other) => other.key === key);
    if (status !== "saved") {
      discarded = status;
    } else if (next && !merges) {
      next.base = current;
    }
    return status === "rejected" ? [] : cache.replace(state, { key, tags, seq }, current);
  });
  return discarded;
}
