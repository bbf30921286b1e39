// Calls loaders: one at a time per key, and again if an invalidation overtook the result.

import type { Cache } from "./cache.js";
import type { Failures } from "./failures.js";
import { type Ticket, isOutdated } from "./state.js";
import type { EntryOptions, Loader } from "./types.js";
import { withTimeout } from "./util.js";

/** A key that changes during this many loads in a row is returned as stale. */
const ATTEMPTS_MAX = 3;

/**
 * Brings a key up to date. Resolves to the value that was loaded last, if the loader was called.
 */
export type Refresh<V> = (
  key: string,
  loader: Loader<V>,
  options: EntryOptions,
) => Promise<V | undefined>;

export function createLoads<V>(
  cache: Cache<V>,
  failures: Failures,
  timeout: number,
  needsLoad: (key: string) => boolean,
): Refresh<V> {
  const flights = new Map<string, [Ticket, Promise<V | undefined>]>();
  const signal = cache.lifetime;

  async function run(ticket: Ticket, loader: Loader<V>, ttl?: number): Promise<V | undefined> {
    const { token } = cache.state;
    const headers = token ? { "Weft-Token": token } : {};
    let value: V | undefined;
    try {
      const call = (signal: AbortSignal) => loader({ signal, headers });
      // A value that cannot be cloned fails here, rather than as a storage error.
      value = structuredClone(await withTimeout("the load", timeout, call, signal));
    } catch (error) {
      void failures.add(ticket, error);
      throw error;
    }
    failures.byKey.delete(ticket.key);
    // An overtaken result is stale, but a key that keeps changing has no other.
    await cache.commit(
      (state, stored) =>
        isOutdated(state, ticket) && ticket.seq < Math.max(state.purged, stored?.seq ?? 0)
          ? []
          : cache.fill(state, { ...ticket, loadedAt: Date.now() }, value, ttl),
      ticket.key,
    );
    return value;
  }

  return async (key, loader, { tags = [], ttl }) => {
    let value = cache.entry(key)?.value;
    for (let attempt = 0; attempt < ATTEMPTS_MAX && needsLoad(key); attempt++) {
      signal.throwIfAborted();
      let flight = flights.get(key);
      if (!flight) {
        failures.throwIfRecent(key);
        const ticket = { key, tags, seq: cache.state.seq };
        const forget = (): unknown => flights.delete(key);
        flights.set(key, (flight = [ticket, run(ticket, loader, ttl).finally(forget)]));
      }
      value = await flight[1];
      if (!isOutdated(cache.state, flight[0])) {
        break;
      }
      // Another tab may have stored a newer value.
      await cache.read(key);
    }
    return value;
  };
}
