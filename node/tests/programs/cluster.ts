// After a write in one worker, the others must not return the old value once they have polled their
// sockets. Prints the counts.

import cluster, { type Worker } from "node:cluster";
import { once } from "node:events";
import { setImmediate } from "node:timers/promises";

import * as weft from "weft-mesh";

/** The agent waits this long for workers, so a slower write proves nothing. */
const ROUND_MS = 100;

const versions = weft.cache<number>("versions");

async function read(version: number): Promise<number> {
  // The agent's event may still be unread. Two immediates include one full poll of the sockets.
  await setImmediate();
  await setImmediate();
  return versions.getOrLoad("a", () => version);
}

if (cluster.isPrimary) {
  const workers = [0, 1, 2, 3].map(() => cluster.fork());
  await Promise.all(workers.map((worker) => once(worker, "message")));
  const ask = async (worker: Worker, message: string | number): Promise<number> => {
    worker.send(message);
    return (await once(worker, "message"))[0] as number;
  };
  const counts = { stale: 0, hits: 0 };
  for (let version = 0; version < 200; version++) {
    const began = performance.now();
    await ask(workers[version % 4]!, "invalidate");
    const isTimely = performance.now() - began < ROUND_MS;
    for (const worker of workers) {
      const value = await ask(worker, version);
      counts.stale += Number(isTimely && value !== version);
      counts.hits += Number((await ask(worker, -1)) === value);
    }
  }
  console.log(JSON.stringify(counts));
  cluster.disconnect();
} else {
  process.on("message", (message: string | number) => {
    const done = typeof message === "number" ? read(message) : versions.invalidate("a");
    void done.then((value) => process.send?.(value ?? 0));
  });
  process.send?.(0);
}
