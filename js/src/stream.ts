// Applies the backend's invalidations to a cache.

import type { Cache } from "./cache.js";
import { SILENCE_MAX_MS, type WatchOptions, watchInvalidations } from "./events.js";
import { beginConnecting, stamp } from "./state.js";

/** Follows `url` until `options.signal` is aborted. */
export async function follow<V>(
  cache: Cache<V>,
  url: string | URL,
  options: WatchOptions,
): Promise<void> {
  await cache.commit(beginConnecting);
  const { cursor, token } = cache.state;
  watchInvalidations(
    url,
    // The cursor is committed with the invalidations that it covers.
    (event) =>
      cache.commit((state) => {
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
    { ...options, cursor, token },
  );
}
