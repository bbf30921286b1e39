// Calls loaders: one at a time per key, and again if an invalidation overtook the result.

import type { Cache } from "./cache.js";
import { type Ticket, isOutdated } from "./state.js";
import type { EntryOptions, Loader } from "./types.js";

/** A key that changes during this many loads in a row is returned as stale, and not stored. */
const ATTEMPTS_MAX = 3;

/**
 * Brings a key up to date. Resolves to the value that was loaded last, if the loader was called.
 */
export type Refresh<V> = (
  key: string,
  loader: Loader<V>,
  options: EntryOptions,
) => Promise<V | undefined>;

export function createLoads<V>(cache: Cache<V>, needsLoad: (key: string) => boolean): Refresh<V> {
  const flights = new Map<string, [Ticket, Promise<V | undefined>]>();
  const signal = cache.lifetime;

  async function run(ticket: Ticket, loader: Loader<V>, ttl?: number): Promise<V | undefined> {
    const { token } = cache.state;
    const headers = token ? { "Weft-Token": token } : {};
    // A value that cannot be cloned fails here, rather than as a storage error.
    const value = structuredClone(await loader({ signal, headers }));
    await cache.commit((state) =>
      isOutdated(state, ticket) ? [] : cache.fill(state, ticket, value, ttl),
    );
    return value;
  }

  return async (key, loader, { tags = [], ttl }) => {
    let value = cache.entry(key)?.value;
    for (let attempt = 0; attempt < ATTEMPTS_MAX && needsLoad(key); attempt++) {
      signal.throwIfAborted();
      let flight = flights.get(key);
      if (!flight || isOutdated(cache.state, flight[0])) {
        const ticket = { key, tags, seq: cache.state.seq };
        const forget = (): unknown => flights.get(key)?.[0] === ticket && flights.delete(key);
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
