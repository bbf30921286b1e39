// The agents' addresses, which test_node.py provides, and helpers shared by the suites.

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

// Only a failing test waits this long, so the limit allows for a very busy machine.
const TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 10;

export const { WRITER_URL, READER_URL } = process.env;
assert(WRITER_URL && READER_URL, "run these tests with scripts/test-clients.sh");

/** Calls `read` until it resolves to `expected`. */
export async function eventually(read, expected) {
  const deadline = performance.now() + TIMEOUT_MS;
  let actual = await read();
  while (!isDeepStrictEqual(actual, expected) && performance.now() < deadline) {
    await setTimeout(POLL_INTERVAL_MS);
    actual = await read();
  }
  assert.deepEqual(actual, expected);
}

/** Waits until one client is blocked on the agent that `client` is connected to. */
export function untilBlocked(client) {
  return eventually(async () => /blocked_clients:1\b/.test(await client.info("clients")), true);
}
