// The open caches of a process, which share one stream.

import type { Agent } from "./agent.ts";
import { CoherentCache } from "./cache.ts";
import { type Settings, checkName, settingsOf } from "./input.ts";
import { Subscription } from "./subscription.ts";
import type { Cache, CacheOptions } from "./types.ts";

/** The agent's limit for one stream. */
const CACHES_MAX = 256;

export class Client {
  readonly #agent: Agent;
  readonly #subscription: Subscription;
  readonly #open = new Map<string, { cache: Cache<unknown>; settings: Settings }>();

  constructor(agent: Agent) {
    this.#agent = agent;
    this.#subscription = new Subscription(agent);
  }

  cache<V>(name: string, options: CacheOptions): Cache<V> {
    checkName(name);
    const settings = settingsOf(options);
    const open = this.#open.get(name);
    if (open) {
      if (Object.values(open.settings).join() !== Object.values(settings).join()) {
        throw new Error(`weft: the cache "${name}" is open with other options; pass the same ones`);
      }
      return open.cache as Cache<V>;
    }
    if (this.#open.size >= CACHES_MAX) {
      throw new RangeError(`weft: ${CACHES_MAX} caches are open; use fewer, with prefixed keys`);
    }
    const forget = (): unknown => this.#open.delete(name);
    const cache = new CoherentCache<V>(name, settings, this.#agent, this.#subscription, forget);
    this.#open.set(name, { cache, settings });
    return cache;
  }
}
