// In-process caches that stay coherent with a Weft mesh, through the agent on this host.

import { connect } from "./agent.ts";
import { Client } from "./client.ts";
import type { Cache, CacheOptions } from "./types.ts";

export type * from "./types.ts";

let client: Client | undefined;

/**
 * Opens the cache called `name`, which is the namespace that Rust, Python and `weft invalidate` use.
 * A name has 1 to 64 printable ASCII characters and no spaces. Opening it again with the same
 * options returns the same cache. A process can have 256.
 *
 * The agent is the one at `WEFT_AGENT`, by default 127.0.0.1:7980. Unless it runs as the same user,
 * `WEFT_HTTP_TOKEN_FILE` or `WEFT_HTTP_TOKEN` must give its token.
 */
export function cache<V>(name: string, options: CacheOptions = {}): Cache<V> {
  client ??= new Client(connect());
  return client.cache(name, options);
}
