// Three processes read and write a database while their agents fail. A checker that knows only the
// database's history judges every read, and must catch each injected bug.

import assert from "node:assert/strict";
import { test } from "node:test";

import { type Bug, ModelAgent, World, compile, seeded, sleep } from "./support/world.ts";

const KEYS = Array.from({ length: 12 }, (_, key) => key);
/** Three missing pings, and the time that a ping or an invalidation takes. */
const STALE_MS_MAX = 3_100;
const UNCOMMITTED = -1;
const SEEDS_PER_BUG = 40;

const BUGS: Record<string, Bug> = {
  "stores an invalidated load": ["entries.ts", "this.loading.get(entry.key) !== entry", "false"],
  "ignores tags": ["entries.ts", "this.#tagged.get(tag)?.forEach", "[].forEach"],
  "ignores resets": ["subscription.ts", "(subscriber) => subscriber.apply(ALL)", "() => 0"],
  "ignores the verdict": ["subscription.ts", "liveUntil = may_cache === true", "liveUntil = true"],
  "serves without pings": ["cache.ts", "now < this.#subscriber.liveUntil && ", ""],
  "leaves failed writes to an agent that is killed": ["writer.ts", "[34, 36]", "[]"],
  "forgets undelivered changes": [
    "outbox.ts",
    "(error) {\n        this.#queued.add(changes);",
    "(error) {",
  ],
  "shares uncommitted rows": ["writer.ts", "openWrites > 0", "false"],
  "waits for its own echo": [
    "writer.ts",
    "this.#apply(changes);\n    this.#outbox",
    "this.#outbox",
  ],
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
  /** For each key, the versions whose writers were told of their delivery, and when. */
  const confirmed = KEYS.map((): { version: number; at: number }[] => []);
  const tagsOf = (key: number): { tags: string[] } => ({ tags: [`group:${key % 4}`] });

  const hosts = [0, 1, 2].map(() => {
    const agent = new ModelAgent(world);
    const cache = start(agent).cache<number>("rows", { ttl: Infinity, capacity: 10 + below(5) });
    /** The versions for which this process has begun an invalidation. */
    const own = KEYS.map(() => 0);
    return { agent, cache, own };
  });
  type Host = (typeof hosts)[number];

  async function read({ cache, own }: Host, key: number): Promise<void> {
    const old = confirmed[key]!.filter(({ at }) => at < Date.now() - STALE_MS_MAX);
    const least = Math.max(own[key]!, ...old.map(({ version }) => version));
    const load = async (): Promise<number> => {
      const version = rows[key]!;
      await sleep(below(8) === 0 ? below(2_000) : below(50));
      return version;
    };
    const version = await cache.getOrLoad(key, load, tagsOf(key));
    if (version < least) {
      violations.push(`at ${Date.now()}, key ${key} had version ${version} instead of ${least}`);
    }
  }

  async function write({ cache, own }: Host, key: number): Promise<void> {
    let version = 0;
    const commit = (): void => void (own[key] = version = ++rows[key]!);
    const forms = [
      () => (commit(), cache.invalidate(key)),
      () => (commit(), cache.invalidateTag(tagsOf(key).tags)),
      async () => {
        await cache.changing(key, async () => {
          await cache.getOrLoad(key, () => UNCOMMITTED, tagsOf(key));
          await sleep(below(300));
          version = ++rows[key]!;
        });
        own[key] = Math.max(own[key]!, version);
      },
      () =>
        cache.changing(key, () => {
          void sleep(below(30_000)).then(() => rows[key]!++);
          throw new Error("the statement timed out");
        }),
    ];
    const [result] = await Promise.allSettled([forms[below(20) === 0 ? 3 : below(3)]!()]);
    if (result.status === "fulfilled") {
      confirmed[key]!.push({ version, at: Date.now() });
    }
  }

  async function fail({ agent }: Host): Promise<void> {
    const state = (agent.state = (["frozen", "killed", "cut off"] as const)[below(3)]!);
    await sleep(below(8_000));
    agent.state = "up";
    if (state === "killed") {
      agent.restart();
    }
  }

  for (let step = 0; step < 1_000; step++) {
    const [host, key, choice] = [hosts[below(3)]!, below(KEYS.length), below(200)];
    const canFail = hosts.every(({ agent }) => agent.state === "up");
    void (choice < 3 && canFail ? fail(host) : choice < 12 ? write(host, key) : read(host, key));
    await world.advance(20);
  }
  // Readers keep their caches full until every late commit has been covered.
  for (let second = 0; second < 50; second++) {
    hosts.forEach((host) => KEYS.forEach((key) => void read(host, key)));
    await world.advance(1_000);
  }
  for (const { cache } of hosts) {
    assert.equal(cache.stats().problem, undefined);
    for (const key of KEYS.toReversed()) {
      if ((await world.finish(cache.getOrLoad(key, () => rows[key]!))) !== rows[key]) {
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
