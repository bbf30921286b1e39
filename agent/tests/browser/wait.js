// Waits for conditions.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

/** Only a failing test waits this long, so the limit allows for a very busy machine. */
export const TIMEOUT_MS = 90_000;
const POLL_INTERVAL_MS = 100;

/** Calls `read` until its result equals `expected`, or matches it if that is a pattern. */
export async function eventually(read, expected = true) {
  const deadline = performance.now() + TIMEOUT_MS;
  const check = expected instanceof RegExp ? assert.match : assert.deepEqual;
  for (;;) {
    try {
      return check(await read(), expected);
    } catch (error) {
      if (performance.now() > deadline) {
        throw error;
      }
    }
    await sleep(POLL_INTERVAL_MS);
  }
}
