// Remembers the failed loads of subscribed keys, and prompts their subscribers to load again.
//
// The store keeps no loaders, so retries end when the page stops asking for a key.

import type { Cache } from "./cache.js";
import { type Ticket, isOutdated } from "./state.js";
import { backOff } from "./util.js";

/** A subscriber reads an error by calling `load`, which must not cause another request. */
const QUIET_MS = 1_000;

export interface Failure {
  error: unknown;
  ticket: Ticket;
  /** The number of failures in a row. */
  count: number;
  /** Until when reloads repeat the error, or 0 once the retry is due. */
  quietUntil: number;
}

export interface Failures {
  /** Oldest first. */
  readonly byKey: Map<string, Failure>;
  add(ticket: Ticket, error: unknown): Promise<void>;
  /** Throws the error of a reload that has only just failed. */
  throwIfRecent(key: string): void;
}

/** `notify` reports a change of status, and calls the subscribers of `key`. */
export function createFailures<V>(
  cache: Cache<V>,
  maxEntries: number,
  isSubscribed: (key: string) => boolean,
  notify: (key?: string) => void,
): Failures {
  const byKey = new Map<string, Failure>();
  return {
    byKey,
    async add(ticket, error) {
      const { key } = ticket;
      const { count = 0, quietUntil } = byKey.get(key) ?? {};
      // With `quietUntil`, a retry is already scheduled.
      if (quietUntil || !isSubscribed(key)) {
        return;
      }
      const failure = { error, ticket, count: count + 1, quietUntil: Date.now() + QUIET_MS };
      if (byKey.set(key, failure).size > maxEntries) {
        byKey.delete(byKey.keys().next().value!);
      }
      // On a miss, `load` rejects instead.
      notify(cache.entry(key) && key);
      await backOff(count, cache.lifetime);
      failure.quietUntil = 0;
      notify(key);
    },
    throwIfRecent(key) {
      const failure = cache.entry(key) && byKey.get(key);
      if (failure && Date.now() < failure.quietUntil && !isOutdated(cache.state, failure.ticket)) {
        throw failure.error;
      }
    },
  };
}
