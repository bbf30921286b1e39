// Sends the queued writes, and resolves their conflicts.

import type { Cache } from "./cache.js";
import type { Discards } from "./discards.js";
import { stamp } from "./state.js";
import type { StoreOptions, Write } from "./types.js";
import { withTimeout } from "./util.js";

/** A call of `send` that takes longer is aborted and retried. */
const SEND_TIMEOUT_MS = 30_000;
/** A write that still conflicts after this many merges is discarded. */
const MERGES_MAX = 3;

/**
 * Sends the oldest write, and removes it from the queue or replaces it with a merge. Rejects if it
 * must be retried.
 */
export async function sendWrite<V>(
  cache: Cache<V>,
  write: Write<V>,
  { send, onConflict }: StoreOptions<V>,
  discards: Discards<V>,
  turn: AbortSignal,
): Promise<void> {
  const { key, tags, merges } = write;
  const call = (signal: AbortSignal) => send!(write, { signal });
  const reply = await withTimeout("send", SEND_TIMEOUT_MS, call, turn);
  const { status, value: current } = structuredClone(reply);
  if (!["saved", "conflict", "rejected"].includes(status)) {
    throw new TypeError("weft: send returned an unknown status");
  }
  const merged =
    status === "conflict" && merges < MERGES_MAX
      ? structuredClone(await onConflict?.(write, current))
      : undefined;
  const reportDiscard =
    status !== "saved" && merged === undefined && (await discards.prepare(write, status));
  await cache.commit((state) => {
    const { writes } = state;
    // Another tab may have sent the same write.
    if (writes[0]?.id !== write.id) {
      return;
    }
    state.sendError = undefined;
    if (merged !== undefined) {
      // A tab that repeats this merge derives the same ID.
      writes[0] = {
        ...write,
        id: write.id + "m",
        value: merged,
        base: current,
        merges: merges + 1,
      };
      return;
    }
    writes.shift();
    state.head++;
    // The next edit was made on top of this one. If this one was merged, the next lacks the
    // server's change, and must conflict too.
    const next = writes.find((other) => other.key === key);
    if (reportDiscard) {
      // Reported before the commit, since the tab may not outlive it.
      reportDiscard();
    } else if (next && !merges) {
      writes[writes.indexOf(next)] = { ...next, base: current };
    }
    if (status === "rejected") {
      return;
    }
    // The reply can be a replay, or come from a lagging peer. The stamp makes it stale. It gets
    // a `seq` of its own, so that no load that began earlier replaces it.
    const seq = state.seq++;
    stamp(state, [key]);
    return cache.fill(state, { key, tags, seq }, current);
  });
}
