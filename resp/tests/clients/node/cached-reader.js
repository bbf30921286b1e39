// Reads each key named on stdin through node-redis' client-side cache, and prints the result.

import { createInterface } from "node:readline";
import { setImmediate } from "node:timers/promises";

import { createClient } from "redis";

// Entries have no TTL, so only the agent can remove them.
const clientSideCache = { ttl: 0 };
const client = await createClient({ url: process.argv[2], RESP: 3, clientSideCache }).connect();

for await (const key of createInterface({ input: process.stdin })) {
  // An invalidation that arrived before this line is handled in the same turn of the event loop.
  await setImmediate();
  const result = await client.get(key).then(
    (value) => ({ value }),
    (error) => ({ error: error.message }),
  );
  console.log(JSON.stringify(result));
}
client.destroy();
