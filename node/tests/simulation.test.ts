// Three processes read and write a database while their agents fail. A checker that knows only the
// database's history judges every read, and must catch each injected bug.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";

import type { Write } from "weft-mesh";

import { type Bug, ModelAgent, World, compile, seeded, sleep } from "./support/world.ts";

const KEYS = Array.from({ length: 12 }, (_, key) => key);
/** Three missing pings, and the time that a ping or an invalidation takes. */
const STALE_MS_MAX = 3_100;
/** The lag of the replica that loads read in every fourth run, and the time until its repeat. */
const LAG_MS = 300;
const REPEAT_MS = 5_500;
/** No other caller may get the first. The second is loaded too often to be kept from them. */
const UNCOMMITTED = -1;
const SHARED_UNCOMMITTED = -2;
const SEEDS_PER_BUG = 40;

const BUGS: Record<string, Bug> = {
  "stores an invalidated load": ["entries.ts", "this.loading.get(entry.key) !== entry", "false"],
  "ignores tags": ["entries.ts", "this.#tagged.get(tag)?.forEach", "[].forEach"],
  "ignores resets": [
    "subscription.ts",
    "(subscriber) => subscriber.apply(ALL, subscriber.isNew)",
    "() => 0",
  ],
  "ignores the verdict": ["subscription.ts", "liveUntil = may_cache === true", "liveUntil = true"],
  "serves without pings": ["cache.ts", "now < this.#subscriber.liveUntil && ", ""],
  "leaves failed writes to an agent that is killed": ["writer.ts", "[34, 36]", "[]"],
  "forgets undelivered changes": ["outbox.ts", "this.#queued.add(batch.changes);", ""],
  "shares uncommitted rows": ["writer.ts", "openWrites > 0", "false"],
  "waits for its own echo": [
    "writer.ts",
    "this.#entries.invalidate(changes);\n    this.#outbox",
    "this.#outbox",
  ],
  "opens no intent": [
    "writer.ts",
    "if (guard.changes.add(changes))",
    "if (guard.changes.add(changes) && false)",
  ],
  "leaves its intents to an agent that restarts": ["cache.ts", "this.#outbox.beginAgain()", "0"],
  "never resolves an intent": ["outbox.ts", "this.#ending.push(intent.id);", ""],
  "repeats nothing by default": ["repeats.ts", "!isFirst", "false"],
  "repeats no reset": ["subscription.ts", "apply(ALL, subscriber.isNew)", "apply(ALL, true)"],
  "keeps rolled-back rows without tags": ["guard.ts", "hasFailed && hasTags", "false"],
  "shares a callback's load": ["guard.ts", "PRIVATE_LOADS = 8", "PRIVATE_LOADS = 0"],
  "keeps rolled-back rows": ["entries.ts", "guard.suspects(hasFailed)", "[]"],
  "serves an entry without the caller's tags": ["cache.ts", "entry.tags.length > 0", "true"],
};

function seeds(): number[] {
  const [from = 0, to = 0] = /^(\d+)\.\.(\d+)$/
    .exec(process.env.TEST_SEEDS ?? "")
    ?.slice(1)
    .map(Number) ?? [0, 20];
  return Array.from({ length: to - from }, (_, index) => from + index);
}

/** Returns the violations of one run. */
async function simulate(
  start: Awaited<ReturnType<typeof compile>>,
  seed: number,
): Promise<string[]> {
  using world = new World(seed);
  const random = seeded(~seed);
  const below = (limit: number): number => Math.floor(random() * limit);
  const violations: string[] = [];
  const rows = KEYS.map(() => 0);
  const hasLag = seed % 4 === 3;
  const replica = hasLag ? [...rows] : rows;
  const commit = (key: number): number => {
    const version = ++rows[key]!;
    void sleep(LAG_MS).then(() => (replica[key] = Math.max(replica[key]!, version)));
    return version;
  };
  /** Runs a function as a driver runs a callback. */
  const withoutContext = AsyncLocalStorage.snapshot();
  /** For each key, the versions whose writers were told of their delivery, and when. */
  const confirmed = KEYS.map((): { version: number; at: number }[] => []);
  const tagsOf = (key: number): { tags: string[] } => ({ tags: [`group:${key % 4}`] });

  const hosts = [0, 1, 2].map(() => {
    const agent = new ModelAgent(world);
    const cache = start(agent).cache<number>("rows", { ttl: Infinity, capacity: 10 + below(5) });
    /** The versions for which this process has begun an invalidation. */
    const own = KEYS.map(() => 0);
    /** The open transactions whose rows other callers may get. */
    const exposed = KEYS.map(() => 0);
    return { agent, cache, own, exposed };
  });
  type Host = (typeof hosts)[number];

  async function read({ cache, own, exposed }: Host, key: number): Promise<void> {
    const horizon = Date.now() - STALE_MS_MAX - (hasLag ? REPEAT_MS : 0);
    const old = confirmed[key]!.filter(({ at }) => at < horizon);
    // A call without tags may miss the invalidation of a tag.
    const options = below(8) === 0 ? undefined : tagsOf(key);
    const versions = [hasLag ? 0 : own[key]!, ...old.map(({ version }) => version)];
    const least = options ? Math.max(...versions) : 0;
    const wasExposed = exposed[key]! > 0;
    const load = async (): Promise<number> => {
      const version = replica[key]!;
      await sleep(below(8) === 0 ? below(2_000) : below(50));
      return version;
    };
    const version = await cache.getOrLoad(key, load, options);
    const isExcused = version === SHARED_UNCOMMITTED && (wasExposed || exposed[key]! > 0);
    if (version < least && !isExcused) {
      violations.push(`at ${Date.now()}, key ${key} had version ${version} instead of ${least}`);
    }
  }

  async function write({ cache, own, exposed }: Host, key: number): Promise<void> {
    let version = 0;
    const commitNow = (): void => void (own[key] = version = commit(key));
    const forms = [
      () => (commitNow(), cache.invalidate(key)),
      () => (commitNow(), cache.invalidateTag(tagsOf(key).tags)),
      async () => {
        await cache.changing(key, async () => {
          // The transaction may also have changed a row that the call does not name.
          const other = below(KEYS.length);
          await cache.getOrLoad(other, () => UNCOMMITTED, tagsOf(other));
          await sleep(below(300));
          version = commit(key);
        });
        own[key] = Math.max(own[key]!, version);
      },
      () =>
        cache.changing(key, async ({ cancel }) => {
          const load = (row: number): Promise<number> =>
            withoutContext(() => cache.getOrLoad(key, () => row, tagsOf(key)));
          await load(UNCOMMITTED);
          exposed[key]!++;
          for (let loads = below(2) * 10; loads > 0; loads--) {
            await load(SHARED_UNCOMMITTED);
          }
          await sleep(below(300));
          exposed[key]!--;
          cancel();
        }),
      () => {
        const transaction = async ({ cancel }: Write): Promise<void> => {
          exposed[key]!++;
          await withoutContext(() => cache.getOrLoad(key, () => SHARED_UNCOMMITTED));
          await sleep(below(300));
          exposed[key]!--;
          cancel();
        };
        return cache.changing([], transaction, tagsOf(key));
      },
      () =>
        cache.changing(key, () => {
          void sleep(below(30_000)).then(() => commit(key));
          throw new Error("the statement timed out");
        }),
    ];
    const [result] = await Promise.allSettled([forms[below(25) === 0 ? 5 : below(5)]!()]);
    if (result.status === "fulfilled") {
      confirmed[key]!.push({ version, at: Date.now() });
    }
  }

  /** Starts a process that dies during its write, which the database commits up to 5 s later. */
  async function writeAndDie(key: number): Promise<void> {
    const agent = new ModelAgent(world);
    const cache = start(agent).cache<number>("rows", {});
    await cache.changing(key, async () => {
      if (below(2) === 0) {
        agent.state = "killed";
        await sleep(100);
        agent.restart();
        await sleep(1_000);
      }
      agent.killClient();
      await sleep(below(2) * below(5_000));
      // The agent's rounds are then at most 4 s apart.
      confirmed[key]!.push({ version: commit(key), at: Date.now() + 4_000 });
      await new Promise(() => undefined);
    });
  }

  async function fail({ agent }: Host): Promise<void> {
    const state = (agent.state = (["frozen", "cut off", "killed"] as const)[below(3)]!);
    await sleep(below(8_000));
    agent.state = "up";
    if (state === "killed") {
      agent.restart();
    }
  }

  /** Makes a change that `host` only learns of through a reset, while the replica may lack it. */
  async function restartAfterWrite(host: Host, writer: Host, key: number): Promise<void> {
    host.agent.state = "killed";
    commit(key);
    await writer.cache.invalidate(key);
    host.agent.restart();
    for (let elapsed = 0; elapsed < LAG_MS; elapsed += 50) {
      void read(host, key);
      await sleep(50);
    }
  }

  for (let step = 0; step < 1_000; step++) {
    const [host, key, choice] = [hosts[below(3)]!, below(KEYS.length), below(200)];
    const canFail = hosts.every(({ agent }) => agent.state === "up");
    void (choice < 3 && canFail ? fail(host) : choice < 12 ? write(host, key) : read(host, key));
    if (step % 500 === 499) {
      void writeAndDie(key);
    }
    await world.advance(20);
  }
  // Readers keep their caches full until every late commit has been covered.
  for (let second = 0; second < 50; second++) {
    hosts.forEach((host) => KEYS.forEach((key) => void read(host, key)));
    if (second === 42) {
      void restartAfterWrite(hosts[0]!, hosts[1]!, below(KEYS.length));
    }
    await world.advance(1_000);
  }
  for (const { agent, cache } of hosts) {
    if (agent.openIntents > 0) {
      violations.push("an intent has outlived its write");
    }
    assert.equal(cache.stats().problem, undefined);
    for (const key of KEYS.toReversed()) {
      if ((await world.finish(cache.getOrLoad(key, () => rows[key]!, tagsOf(key)))) !== rows[key]) {
        violations.push(`key ${key} has stayed stale`);
      }
    }
    assert.ok(cache.stats().hits > 0);
  }
  return violations;
}

test("reads are bounded in staleness, and caches end equal to the database", async () => {
  const start = await compile();
  for (const seed of seeds()) {
    assert.deepEqual(await simulate(start, seed), [], `seed ${seed}`);
  }
});

for (const [name, bug] of Object.entries(BUGS)) {
  test(`the checker catches a client that ${name}`, async () => {
    const start = await compile(bug);
    for (let seed = 0; (await simulate(start, seed)).length === 0; seed++) {
      assert.ok(seed < SEEDS_PER_BUG, "no seed has found the bug");
    }
  });
}
