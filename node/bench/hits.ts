// Compares an awaited hit with those of other caches, and prints a Markdown table.
// Exits with 1 if Weft misses one of its targets.

import assert from "node:assert/strict";
import { mkdtempDisposable } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { BentoCache, bentostore } from "bentocache";
import { memoryDriver } from "bentocache/drivers/memory";
import { LRUCache } from "lru-cache";
import { createClient } from "redis";
import * as weft from "weft-mesh";

import { Child, eventually, startAgent } from "../tests/support/processes.ts";

const ROUNDS = 31;
const ROUND_MS = 30;
const [CAPACITY, TTL] = [10_000, 300_000];
const USER = { id: 42, name: "Ada", email: "ada@example.com", team: 7, isActive: true };
const IDS = Array.from({ length: 1_000 }, (_, index) => 100_000 + index);

type Key = string | number;

await using agent = await startAgent();
process.env.WEFT_AGENT = agent.address;
await using directory = await mkdtempDisposable(join(tmpdir(), "weft-"));
const path = join(directory.path, "redis");
await using server = new Child(["redis-server", "--port", "0", "--unixsocket", path, "--save", ""]);
const redis = await eventually(() => {
  assert.equal(server.process.exitCode, null);
  const socket = { path, tls: false, reconnectStrategy: false } as const;
  const client = createClient({ RESP: 3, socket, clientSideCache: { maxEntries: CAPACITY } });
  return client.on("error", () => undefined).connect();
});

let loads = 0;
const load = (): Promise<typeof USER> => Promise.resolve((loads++, USER));
const users = weft.cache<typeof USER>("users", { capacity: CAPACITY, ttl: TTL });
const lru = new LRUCache<Key, typeof USER>({ max: CAPACITY, ttl: TTL });
// Without serialisation, which is its fastest setting.
const memory = memoryDriver({ maxItems: CAPACITY, serialize: false });
const bento = new BentoCache({ default: "l1", stores: { l1: bentostore().useL1Layer(memory) } });

/** Each has its own loop, so that the calls are monomorphic. */
const contenders: Record<string, (keys: Key[]) => Promise<void>> = {
  async "lru-cache"(keys) {
    for (const key of keys) {
      await (lru.get(key) ?? load());
    }
  },
  async "**Weft**"(keys) {
    for (const key of keys) {
      await users.getOrLoad(key, () => load());
    }
  },
  async bentocache(keys) {
    for (const key of keys) {
      await bento.getOrSet({ key: `${key}`, factory: () => load(), ttl: TTL });
    }
  },
  async "node-redis"(keys) {
    for (const key of keys) {
      await redis.get(`${key}`);
    }
  },
};

async function nanosecondsPerHit(
  read: (keys: Key[]) => Promise<void>,
  keys: Key[],
): Promise<number> {
  // Weft's pings need the event loop.
  await new Promise(setImmediate);
  const began = performance.now();
  let count = 0;
  for (; performance.now() < began + ROUND_MS; count += keys.length) {
    await read(keys);
  }
  return ((performance.now() - began) * 1e6) / count;
}

const median = (values: number[]): number => values.toSorted((a, b) => a - b)[ROUNDS >> 1]!;
const format = (value: number): string =>
  value.toLocaleString("en", { maximumSignificantDigits: 3, minimumSignificantDigits: 3 });

console.log("| Key | Cache | Hit, ns | Ratio to lru-cache | Ratio to Weft |");
console.log("| --- | --- | ---: | ---: | ---: |");
for (const [kind, keys] of Object.entries({ String: IDS.map((id) => `user:${id}`), Number: IDS })) {
  for (const key of keys) {
    lru.set(key, USER);
    await redis.set(`${key}`, JSON.stringify(USER));
  }
  const times = new Map<string, number[]>();
  for (let round = -3; round < ROUNDS; round++) {
    const before = [loads, redis.clientSideCache?.stats().missCount];
    for (const [name, read] of Object.entries(contenders)) {
      times.getOrInsert(name, [])[Math.max(round, 0)] = await nanosecondsPerHit(read, keys);
    }
    const after = [loads, redis.clientSideCache?.stats().missCount];
    assert.ok(round < 0 || before.join() === after.join(), "a measured call was a miss");
  }
  for (const [name, own] of times) {
    const ratio = (other: string): number =>
      median(own.map((it, at) => it / times.get(other)![at]!));
    const [toLru, toWeft] = [ratio("lru-cache"), ratio("**Weft**")];
    console.log(`| ${kind} | ${name} | ${[median(own), toLru, toWeft].map(format).join(" | ")} |`);
    if (name === "**Weft**" ? toLru > 2 : name !== "lru-cache" && toWeft < 5) {
      process.exitCode = 1;
    }
  }
}
const { packages } = createRequire(import.meta.url)("../package-lock.json") as {
  packages: Record<string, { version: string }>;
};
const versions = ["bentocache", "lru-cache", "redis"].map(
  (name) => `${name} ${packages[`node_modules/${name}`]?.version}`,
);
console.log(`\nNode.js ${process.versions.node}, with the packages ${versions.join(", ")}.`);
redis.destroy();
