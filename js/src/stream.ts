// Applies the backend's invalidations to a cache.

import type { Cache } from "./cache.js";
import { SILENCE_MAX_MS, type WatchOptions, readStream } from "./reader.js";
import { beginConnecting, stamp } from "./state.js";
import { watchInvalidations } from "./watch.js";

/** Follows `url` until `options.signal` is aborted. */
export async function follow<V>(
  cache: Cache<V>,
  url: string | URL,
  options: WatchOptions & { signal: AbortSignal },
): Promise<void> {
  await cache.commit((state) => void (options.signal.aborted || beginConnecting(state)));
  const { cursor, token, session } = cache.state;
  // Tabs that cannot share the database still share a connection.
  void (cache.storageError ? watchInvalidations : readStream)(
    url,
    // The cursor is committed with the invalidations that it covers.
    (event) =>
      cache.commit((state) => {
        if (options.signal.aborted) {
          // Another stream continues from this state's cursor.
          return;
        }
        if (event.type === "lost") {
          state.liveUntil = state.waitUntil = 0;
          state.streamError = String(event.error);
          return;
        }
        state.cursor = event.cursor;
        state.token = event.token;
        if (event.type === "invalidate") {
          stamp(state, event.keys, event.tags);
        } else if (event.type === "reset") {
          state.floor = state.seq;
        } else {
          state.liveUntil = Date.now() + SILENCE_MAX_MS;
          state.waitUntil = 0;
          state.streamError = undefined;
        }
      }),
    { ...options, cursor, token, session },
  );
}
