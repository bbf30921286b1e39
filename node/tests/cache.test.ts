// The public API, in virtual time.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { readFileSync } from "node:fs";
import { mock, test } from "node:test";

import type { Cache, CacheOptions, Key, Write } from "weft-mesh";

import type { Client } from "../src/client.ts";
import { matcherOf } from "../src/pattern.ts";
import { ModelAgent, World, compile, seeded, sleep } from "./support/world.ts";

const start = await compile();

/** One process, whose loads return how many there have been. */
class Process extends World {
  readonly agent = new ModelAgent(this);
  readonly client: Client = start(this.agent);
  readonly users: Cache<number>;
  loads = 0;

  constructor(options: CacheOptions = {}) {
    super();
    this.users = this.client.cache("users", options);
  }

  get(key: Key, tags?: string[], cache = this.users): Promise<number> {
    return this.finish(cache.getOrLoad(key, () => ++this.loads, { tags }));
  }

  /** Returns those of the keys that are not cached, and loads them. */
  async missing(keys: string[], cache = this.users): Promise<string[]> {
    const missing = [];
    for (const key of keys) {
      const before = this.loads;
      missing.push(...((await this.get(key, [], cache)) > before ? [key] : []));
    }
    return missing;
  }

  /** Reads a key twice a step for this long, and returns the number of loads. */
  async hammer(key: Key, milliseconds: number, tags?: string[]): Promise<number> {
    let loads = 0;
    const load = (): Promise<number> => sleep(10).then(() => ++loads);
    for (let left = milliseconds; left > 0; left -= 10) {
      [1, 2].forEach(() => void this.users.getOrLoad(key, load, { tags }));
      await this.advance(10);
    }
    return loads;
  }

  receive(text: string | Uint8Array): Promise<void> {
    this.agent.injected.push(Buffer.from(text));
    return this.advance(20);
  }
}

test("concurrent misses share a load from the first call on, and errors are not cached", async () => {
  using it = new Process();
  const load = (): Promise<number> => sleep(100).then(() => ++it.loads);
  const calls = [42, "42", 42n].map((key) => it.users.getOrLoad(key, load));
  assert.deepEqual(await it.finish(Promise.all(calls)), [1, 1, 1]);
  assert.equal(await it.get(42), 1);
  assert.deepEqual(it.users.stats(), {
    hits: 1,
    misses: 3,
    bypasses: 0,
    entries: 1,
    droppedRepeats: 0,
    problem: undefined,
  });

  const failing = [1, 2].map((attempt) =>
    it.users.getOrLoad(7, () => sleep(10).then(() => assert.fail(`${attempt}`))),
  );
  for (const result of await it.finish(Promise.allSettled(failing))) {
    assert.equal(result.status === "rejected" && (result.reason as Error).message, "1");
  }
  assert.equal(await it.get(7), 2);
  assert.deepEqual(it.warnings, []);
});

test("undefined is cached", async () => {
  using it = new Process();
  const absent = it.client.cache<undefined>("absent", {});
  await it.finish(absent.getOrLoad(1, () => undefined));
  assert.equal(await absent.getOrLoad(1, () => assert.fail("loaded again")), undefined);
});

test("entries expire after five minutes, and the least recently used is evicted", async () => {
  using it = new Process({ capacity: 2 });
  assert.deepEqual(await it.missing(["a", "b", "a", "c", "a", "b"]), ["a", "b", "c", "b"]);
  await it.advance(299_000);
  assert.deepEqual(await it.missing(["a"]), []);
  await it.advance(2_000);
  assert.deepEqual(await it.missing(["a", "a"]), ["a"]);
});

test("an evicted entry's tags do not remove its successor", async () => {
  using it = new Process({ capacity: 1 });
  await it.get("a", ["old"]);
  await it.get("b");
  await it.get("a", ["new"]);
  await it.finish(it.users.invalidateTag("old"));
  assert.deepEqual(await it.missing(["a"]), []);
  await it.finish(it.users.invalidateTag("new"));
  assert.deepEqual(await it.missing(["a"]), ["a"]);
});

test("callers stop sharing a hung load, and a slow one is stored in the end", async () => {
  using it = new Process();
  const slow = (): Promise<number> => sleep(45_000).then(() => -++it.loads);
  for (let call = 0; call < 9; call++) {
    void it.users.getOrLoad("a", slow);
    await it.advance(10_000);
  }
  assert.equal(await it.get("a"), -2);
});

test("keys have the text that Rust and Python use", async () => {
  using it = new Process();
  await it.finish(
    it.users.invalidate([42, -0, -1, 2n ** 64n, true, null, "\\N", "\\\\N", "\\x", "é", ""]),
  );
  const texts = [
    "42",
    "0",
    "-1",
    "18446744073709551616",
    "true",
    "\\N",
    "\\\\N",
    "\\\\\\N",
    "\\x",
    "é",
    "",
  ];
  assert.deepEqual(it.log[0]?.keys, texts);
});

test("bad arguments are rejected, and publish nothing", async () => {
  using it = new Process();
  const { users, client } = it;
  const load = (): number => assert.fail("called");
  const calls: [() => Promise<unknown>, RegExp][] = [
    [() => users.getOrLoad(1.5, load), /the number 1.5 as a key/],
    [() => users.getOrLoad(2 ** 53, load), /safe integer/],
    [() => users.getOrLoad(undefined as never, load), /type undefined/],
    [() => users.getOrLoad("\ud800", load), /surrogate/],
    [() => users.getOrLoad("é".repeat(32_769), load), /65536 bytes, but has 65538/],
    [() => users.getOrLoad(1, Promise.resolve(1) as never), /loader must be a function/],
    [() => users.getOrLoad(1, load, { tags: "a" as never }), /array of strings/],
    [() => users.getOrLoad(1, load, { tags: [""] }), /tag must have 1 to 256/],
    [() => users.getOrLoad(1, load, { tags: Array<string>(65).fill("a") }), /limit is 64/],
    [() => users.getOrLoad(1, load, { ttl: 5 } as never), /unknown option "ttl"/],
    [() => users.invalidate([1, {} as never]), /type object/],
    [() => users.invalidateTag(7 as never), /array of strings/],
    [() => users.changing(1, Promise.resolve() as never), /write must be a function/],
  ];
  for (const [call, expected] of calls) {
    await assert.rejects(call(), expected);
  }
  assert.equal(it.agent.requests, 0);
  assert.throws(() => client.cache("two words", {}), /no spaces/);
  assert.throws(() => client.cache("a", { max: 1 } as never), /unknown option "max"/);
  assert.throws(() => client.cache("a", 5 as never), /options must be an object/);
  assert.throws(() => client.cache("a", { capacity: 0 }), /at least 1/);
  assert.throws(() => client.cache("a", { ttl: 0 }), /or Infinity/);
  assert.throws(() => client.cache("a", { repeatAfter: 5 }), /milliseconds from 100/);
  assert.throws(() => client.cache("users", { ttl: 1 }), /open with other options/);
  assert.equal(client.cache("users", { capacity: 10_000 }), users);
  Array.from({ length: 255 }, (_, number) => client.cache(`${number}`, {}));
  assert.throws(() => client.cache("a", {}), /256 caches are open/);
});

test("the agent's sample events remove exactly what they name", async () => {
  using it = new Process();
  const pages = it.client.cache<number>("pages", {});
  const sample = readFileSync(`${import.meta.dirname}/fixtures/events-1.txt`, "utf8");
  const [reset = "", ping = "", invalidate = ""] = sample.split(/(?<=\n\n)/);
  const removed = ["42", "é\n", "eu/1", "us/x/a"];
  const keys = [...removed, "4", "e", "us/x/b", "team:7"];
  await it.get("member", ["team:7"]);
  await it.missing(keys);
  await it.missing(["a"], pages);
  await it.receive(ping + invalidate);
  assert.deepEqual(await it.missing([...keys, "member"]), [...removed, "member"]);
  assert.deepEqual(await it.missing(["a"], pages), ["a"]);
  await it.receive(reset);
  assert.deepEqual(await it.missing(keys), keys);
});

test("an event that is not understood clears the cache", async () => {
  using it = new Process();
  await it.missing(["a"]);
  for (const data of [
    "not JSON",
    "null",
    '{"format":2,"type":"ping","may_cache":true}',
    '{"format":1,"type":"new"}',
    '{"format":1,"type":"invalidate","changes":[null]}',
    '{"format":1,"type":"invalidate","changes":[{"namespace":"users","kind":"new","texts":[]}]}',
    '{"format":1,"type":"invalidate","changes":[{"namespace":"users","kind":"key","texts":[1]}]}',
  ]) {
    await it.receive(`data: ${data}\n\n`);
    assert.deepEqual(await it.missing(["a", "a"]), ["a"], data);
  }
});

test("damaged streams neither throw nor end the subscription", async () => {
  using it = new Process();
  const random = seeded(1);
  const sample = readFileSync(`${import.meta.dirname}/fixtures/events-1.txt`);
  for (let round = 0; round < 500; round++) {
    const damage = (byte: number): number => (random() < 0.01 ? random() * 256 : byte);
    await it.receive(sample.subarray(0, random() * 2 * sample.length).map(damage));
  }
  await it.advance(5_000);
  assert.deepEqual(await it.missing(["a", "a"]), ["a"]);
});

test("patterns match as an equivalent regular expression does on bytes", () => {
  const random = seeded(2);
  const pick = (parts: string[]): string[] =>
    Array.from({ length: random() * 7 }, () => parts[Math.floor(random() * parts.length)]!);
  const bytes = (text: string): string => Buffer.from(text).toString("latin1");
  const wildcards: Record<string, string> = { "*": ".*", "?": "." };
  let matches = 0;
  for (let round = 0; round < 50_000; round++) {
    const [parts, key] = [
      pick(["a", "é", "*", "*", "?", "\\*", "\\\\"]),
      pick(["a", "é", "*", "\\"]).join(""),
    ];
    const expected = new RegExp(
      `^${parts.map((it) => wildcards[it] ?? bytes(it)).join("")}$`,
      "s",
    ).test(bytes(key));
    assert.equal(matcherOf(parts.join(""))(key), expected, `${parts.join("")} ${key}`);
    matches += Number(expected);
  }
  assert.ok(matches > 1_000);
});

test("an outage warns once, and keeps the entries that have not changed", async () => {
  for (const state of ["frozen", "killed", "cut off"] as const) {
    using it = new Process();
    await it.missing(["a", "b"]);
    it.agent.state = state;
    it.log.push({ namespace: "users", keys: ["a"] });
    await it.advance(3_100);
    assert.deepEqual(await it.missing(["a", "b", "b"]), ["a", "b", "b"]);
    await it.advance(20_000);
    await it.get("b");
    assert.equal(it.warnings.length, 1);
    assert.deepEqual(
      [it.users.stats().bypasses, it.users.stats().problem?.includes(state)],
      [4, true],
    );
    it.agent.state = "up";
    await it.advance(1_100);
    assert.deepEqual(await it.missing(["a", "b"]), ["a"]);
  }
});

test("a suspended process trusts neither its entries nor the pings in its socket", async () => {
  using it = new Process();
  await it.missing(["a", "b"]);
  it.log.push({ namespace: "users", keys: ["a"] });
  it.agent.injected.push(
    Buffer.from('id: 0\ndata: {"format":1,"type":"ping","may_cache":true}\n\n'),
  );
  it.jump(60_000);
  assert.deepEqual(await it.missing(["a", "b"]), ["a"]);
  assert.deepEqual(it.warnings, []);
});

test("caches share one stream, and opening or closing one costs the others no hit", async () => {
  using it = new Process();
  it.client.cache("teams", {});
  await it.missing(["a", "b"]);
  assert.equal(it.agent.connections, 1);
  const pages = it.client.cache<number>("pages", {});
  it.log.push({ namespace: "users", keys: ["a"] });
  assert.deepEqual(await it.missing(["a", "a"], pages), ["a"]);
  await it.finish(pages.close());
  assert.deepEqual(await it.missing(["a", "b"]), ["a"]);
  assert.deepEqual(await it.missing(["a", "a"], pages), ["a", "a"]);
  assert.notEqual(it.client.cache("pages", {}), pages);
  assert.deepEqual(it.warnings, []);
});

test("repeatAfter removes what was loaded from a lagging replica", async () => {
  using it = new Process({ repeatAfter: 2_000 });
  await it.missing(["a", "b"]);
  await it.advance(2_300);
  assert.deepEqual(await it.missing(["a", "b"]), ["a", "b"], "a new cache has missed repeats");
  it.log.push({ namespace: "users", keys: ["a"] });
  await it.advance(1_950);
  assert.deepEqual(await it.missing(["a", "b"]), ["a"]);
  await it.advance(300);
  assert.deepEqual(await it.missing(["a", "b"]), ["a"]);
  await it.advance(10_000);
  assert.deepEqual(await it.missing(["a", "b"]), []);
  assert.equal(it.agent.requests, 0);
});

test("by default an invalidation is repeated once after five seconds, but no first connection", async () => {
  using it = new Process();
  await it.missing(["a", "b"]);
  it.log.push({ namespace: "users", keys: ["a"] });
  await it.advance(4_900);
  assert.deepEqual(await it.missing(["a", "b"]), ["a"]);
  await it.advance(700);
  assert.deepEqual(await it.missing(["a", "b"]), ["a"]);
  await it.advance(10_000);
  assert.deepEqual(await it.missing(["a", "b"]), []);

  it.agent.state = "killed";
  it.log.push({ namespace: "users", keys: ["a"] });
  await it.advance(100);
  it.agent.restart();
  await it.advance(1_000);
  assert.deepEqual(await it.missing(["a", "b"]), ["a", "b"]);
  await it.advance(5_600);
  assert.deepEqual(await it.missing(["a", "b"]), ["a", "b"], "a restart may have lost an intent");
  await it.advance(10_000);
  assert.deepEqual(await it.missing(["a", "b"]), []);

  await it.finish(it.users.clear());
  await it.missing(["a"]);
  await it.advance(5_600);
  assert.deepEqual(await it.missing(["a"]), ["a"], "a real clear is repeated");
});

test("repeatAfter: 0 repeats nothing", async () => {
  using it = new Process({ repeatAfter: 0 });
  await it.finish(it.users.invalidate("a"));
  await it.missing(["a"]);
  await it.advance(10_000);
  assert.deepEqual(await it.missing(["a"]), []);
});

test("a full queue drops default repeats, but clears a cache with an explicit delay", async () => {
  for (const repeatAfter of [undefined, 5_000]) {
    using it = new Process({ repeatAfter });
    await it.advance(6_000);
    const send = async (kind: string, first: number, count: number): Promise<void> => {
      const texts = Array.from({ length: count }, (_, index) => `${first + index}`);
      const changes = [{ namespace: "users", kind, texts }];
      await it.receive(`data: ${JSON.stringify({ format: 1, type: "invalidate", changes })}\n\n`);
    };
    await it.missing(["unchanged"]);
    // 12,000 tags a second.
    for (let step = 0; step < 400; step++) {
      await send("tag", step * 240, 240);
    }
    assert.equal(it.users.stats().droppedRepeats, 0);
    for (let step = 0; step < 40; step++) {
      await send("key", step * 50_000, 50_000);
    }
    await it.advance(6_000);
    assert.deepEqual(await it.missing(["unchanged"]), repeatAfter ? ["unchanged"] : []);
    assert.equal(it.users.stats().droppedRepeats >= 1_800_000, !repeatAfter);

    await send("key", 1, 1);
    await it.missing(["1"]);
    await it.advance(5_600);
    assert.deepEqual(await it.missing(["1"]), ["1"], "the queue has room again");
  }
});

test("a successful write costs its own process two loads of a hot key, and none of another", async () => {
  for (const tags of [undefined, ["t"]]) {
    using it = new Process();
    await it.get("hot", tags);
    await it.get("other");
    void it.users.changing(tags ? [] : "hot", () => sleep(200), { tags });
    assert.equal(await it.hammer("hot", 200, tags), 0, "hits continue");
    assert.equal(await it.hammer("hot", 7_000, tags), 2);
    assert.deepEqual(await it.missing(["other"]), []);
  }
});

test("a load waits only briefly for the delivery of its own process's invalidation", async () => {
  using it = new Process();
  await it.get("a");
  it.agent.state = "frozen";
  const delivered = it.users.invalidate("a");
  assert.equal(await it.hammer("a", 200), 1);
  it.agent.state = "up";
  await it.finish(delivered);
});

test("a hot key under overlapping writes is loaded at most twelve times a write", async () => {
  for (const intervalMs of [50, 300, 1_000]) {
    using it = new Process();
    let loads = 0;
    for (let write = 0; write < 20; write++) {
      void it.users.changing("hot", ({ cancel }) =>
        sleep(3 * intervalMs).then(() => write % 4 === 3 && cancel()),
      );
      loads += await it.hammer("hot", intervalMs);
    }
    loads += await it.hammer("hot", 10_000);
    assert.ok(loads <= 12 * 20, `${loads} loads`);
  }
});

test("cancelled writes in a database outage cause no reload and no failed read", async () => {
  using it = new Process();
  await it.get(1, ["t"]);
  const refuse = (): never => assert.fail("the database is down");
  for (let attempt = 0; attempt < 20; attempt++) {
    const write = async ({ cancel }: Write): Promise<void> => {
      await sleep(500);
      cancel();
      refuse();
    };
    const failure = assert.rejects(it.users.changing(1, write, { tags: ["t"] }), /is down/);
    await it.advance(300);
    assert.equal(await it.users.getOrLoad(1, refuse), 1);
    await it.finish(failure);
  }
  assert.equal(await it.finish(it.users.changing(1, ({ cancel }) => (cancel(), "none"))), "none");
  await it.advance(40_000);
  assert.equal(await it.users.getOrLoad(1, refuse), 1);
  assert.deepEqual([it.log, it.agent.requests, it.agent.openIntents], [[], 42, 0]);
});

test("a killed writer's open writes are invalidated, with what they invalidated inside", async () => {
  using it = new Process();
  const pages = it.client.cache("pages", {});
  await it.finish(it.users.changing("ended", () => undefined));
  void it.users.changing("open", async () => {
    await pages.changing("nested", () => undefined);
    await pages.invalidateTag("inside");
    // Each of these replaces the stream.
    await it.client.cache("teams", {}).close();
    await new Promise(() => undefined);
  });
  await it.advance(3_000);
  assert.equal(it.log.splice(0).length, 3);
  it.agent.killClient();
  await it.advance(1_100);
  const texts = it.log.flatMap(({ keys = [], tags = [] }) => [...keys, ...tags]);
  assert.deepEqual(texts, ["open", "nested", "inside"]);
});

test("a request that times out leaves no intent open, even if it arrives later", async () => {
  using it = new Process();
  await it.get(1);
  const invalidate = mock.method(it.agent, "invalidate");
  it.agent.state = "frozen";
  void sleep(4_000).then(() => (it.agent.state = "up"));
  await it.finish(it.users.changing(1, () => undefined));
  await it.finish(it.agent.invalidate(...invalidate.mock.calls[0]!.arguments));
  await it.advance(1_100);
  assert.equal(it.agent.openIntents, 0);
});

test("concurrent and large writes share requests that the agent accepts", async () => {
  using it = new Process();
  await it.get(1);
  const keys = (count: number): number[] => Array.from({ length: count }, (_, key) => key);
  await it.finish(Promise.all(keys(300).map((key) => it.users.changing(key, () => undefined))));
  assert.equal(it.agent.requests, 4);
  const open = (count: number): Promise<number> =>
    it.finish(it.users.changing(keys(count), () => it.agent.openIntents));
  assert.deepEqual([await open(25_000), await open(100_001), await open(0)], [3, 1, 0]);
  assert.equal(it.agent.openIntents, 0);
});

test("a call that names tags gets neither the value nor the load of one that names none", async () => {
  using it = new Process();
  assert.deepEqual([await it.get("a"), await it.get("a", ["t"])], [1, 2]);
  assert.deepEqual(
    [await it.get("a"), await it.get("a", ["t"]), await it.get("a", ["u"])],
    [2, 2, 2],
  );
  await it.finish(it.users.invalidateTag("t"));
  assert.equal(await it.get("a", ["t"]), 3);

  const plain = it.users.getOrLoad("b", () => sleep(100).then(() => -1));
  assert.equal(await it.get("b", ["u"]), 4);
  await it.finish(Promise.all([plain, sleep(200)]));
  assert.deepEqual([await it.get("b"), await it.get("b", ["u"])], [4, 4]);
});

test("changing tells whether its write ran, and an undelivered invalidation is kept", async () => {
  using it = new Process();
  await it.get(1);
  assert.equal(await it.finish(it.users.changing([1, 2], () => "done", { tags: ["t"] })), "done");
  assert.deepEqual(it.log.splice(0), [{ namespace: "users", keys: ["1", "2"], tags: ["t"] }]);
  assert.deepEqual([it.agent.requests, it.agent.openIntents], [2, 0]);
  const kill = (): unknown => (it.agent.state = "killed");
  await assert.rejects(it.finish(it.users.changing(3, kill)), {
    code: "WEFT_UNDELIVERED",
    message: /has succeeded/,
  });
  await assert.rejects(it.finish(it.users.changing(4, () => assert.fail())), {
    code: "WEFT_NOT_WRITTEN",
  });
  await assert.rejects(it.finish(it.users.close()), { code: "WEFT_UNDELIVERED" });
  it.agent.restart();
  await it.advance(1_000);
  assert.deepEqual(it.log.at(-1)?.keys, ["3"]);
  assert.equal(it.agent.openIntents, 0);
});

test("an invalidation outlasts a short restart", async () => {
  using it = new Process();
  it.agent.state = "killed";
  void sleep(2_500).then(() => it.agent.restart());
  await it.finish(it.users.clear());
  assert.deepEqual(it.log, [{ namespace: "users", all: true }]);
});

test("a failed write is invalidated ten times, and then no more", async () => {
  using it = new Process();
  await assert.rejects(it.finish(it.users.changing(1, () => assert.fail("timeout"))), /timeout/);
  await it.advance(60_000);
  // One at its failure, seven from the agent and two from the client.
  assert.deepEqual([it.log.length, it.agent.openIntents], [10, 0]);
});

test("a write that fails during an outage is published in doubt after the agent restarts", async () => {
  using it = new Process();
  const write = (): void => {
    it.agent.state = "killed";
    assert.fail("timeout");
  };
  await assert.rejects(it.finish(it.users.changing(1, write)), /timeout/);
  it.agent.restart();
  await it.finish(Promise.all([it.users.invalidate(2), it.users.close()]));
  const inDoubt = it.log.filter(({ in_doubt }) => in_doubt).map(({ keys }) => keys);
  assert.deepEqual(inDoubt, [["1"]]);
});

test("the first eight loads of a driver's callback are private, and no later one outlives the write", async () => {
  const endings = [({ cancel }: Write) => cancel(), () => undefined, () => assert.fail()];
  for (const ending of endings) {
    for (const tags of [undefined, ["t"]]) {
      using it = new Process();
      const outside = AsyncLocalStorage.snapshot();
      const load = (key: Key, row: number | Promise<number>): Promise<number> =>
        outside(() => it.users.getOrLoad(key, () => row, { tags }));
      const transaction = async (write: Write): Promise<void> => {
        const entries = [];
        for (let count = 0; count < 9; count++) {
          await load(1, -1);
          entries.push(it.users.stats().entries);
        }
        seen = entries.join("");
        // The last of these is shared, and still runs when the write ends.
        const slow = sleep(500).then(() => -1);
        Array.from({ length: 9 }, () => void load(2, slow));
        ending(write);
      };
      let seen = "";
      await it.finish(
        Promise.allSettled([it.users.changing(tags ? [] : [1, 2], transaction, { tags })]),
      );
      assert.equal(seen, "000000001");
      await it.advance(600);
      assert.deepEqual([await it.get(1), await it.get(2)], [1, 2]);
    }
  }
});

test("a callback's load without tags outlives a tag's write only if that succeeds", async () => {
  const endings = [
    { ending: ({ cancel }: Write) => cancel(), missing: ["stored", "running"] },
    { ending: () => assert.fail(), missing: ["stored", "running"] },
    { ending: () => undefined, missing: [] },
  ];
  for (const { ending, missing } of endings) {
    using it = new Process();
    await it.missing(["earlier"]);
    const outside = AsyncLocalStorage.snapshot();
    const row = Promise.withResolvers<number>();
    const stored = it.users.getOrLoad("stored", () => row.promise);
    const transaction = async (write: Write): Promise<void> => {
      row.resolve(-1);
      await stored;
      await outside(() => it.users.getOrLoad("other tag", () => 1, { tags: ["u"] }));
      void outside(() => it.users.getOrLoad("running", () => sleep(500).then(() => -1)));
      ending(write);
    };
    await it.finish(Promise.allSettled([it.users.changing([], transaction, { tags: ["t"] })]));
    await it.advance(600);
    assert.deepEqual(await it.missing(["earlier", "stored", "other tag", "running"]), missing);
  }
});

test("a load that began before a cancelled write of its key or tag does not outlive it", async () => {
  for (const loadMs of [100, 1_000]) {
    for (const tags of [undefined, ["t"]]) {
      using it = new Process();
      await it.missing(["earlier"]);
      void it.users.getOrLoad("k", () => sleep(loadMs).then(() => -1), { tags });
      await it.advance(20);
      const transaction = ({ cancel }: Write): Promise<void> => sleep(500).then(cancel);
      await it.finish(it.users.changing(tags ? [] : "k", transaction, { tags }));
      await it.advance(1_000);
      assert.deepEqual(await it.missing(["earlier", "k"]), ["k"]);
    }
  }
});

test("a nested cache ends right, in whichever order an outage's invalidations are delivered", async () => {
  using it = new Process();
  const pages = it.client.cache("pages", {});
  it.agent.state = "killed";
  await it.finish(Promise.allSettled([it.users.invalidate(1), pages.invalidate(1)]));
  it.agent.restart();
  await it.advance(4_000);
  const order = it.log.map(({ namespace }) => namespace);
  assert.ok(order.indexOf("users") < order.lastIndexOf("pages"));
  assert.ok(order.indexOf("pages") < order.lastIndexOf("users"));
});

test("invalidations share requests of a size that the agent accepts, up to a limit", async () => {
  using it = new Process();
  const keys = (count: number): number[] => Array.from({ length: count }, (_, key) => key);
  await it.finish(Promise.all(keys(25_000).map((key) => it.users.invalidate(key))));
  assert.deepEqual(
    it.log.splice(0).map(({ keys }) => keys?.length),
    [10_000, 10_000, 5_000],
  );
  await it.finish(it.users.invalidate(keys(20).map((key) => `${key}`.padEnd(65_536, "\0"))));
  assert.ok(it.log.splice(0).every((request) => JSON.stringify(request).length < 4 << 20));
  await it.finish(it.users.invalidate(keys(100_001)));
  assert.deepEqual(it.log, [{ namespace: "users", all: true }]);
});

test("further arguments of an invalidation are further keys or tags", async () => {
  using it = new Process();
  await it.finish(Promise.all([it.users.invalidate(1, 2), it.users.invalidateTag("a", "b")]));
  assert.deepEqual(it.log, [{ namespace: "users", keys: ["1", "2"], tags: ["a", "b"] }]);
});

test("an invalidation inside changing is repeated after its commit, also after a late one", async () => {
  for (const commitsLate of [false, true]) {
    using it = new Process();
    const [teams, pages] = [
      it.client.cache<string>("teams", {}),
      it.client.cache<string>("pages", {}),
    ];
    let row = "old";
    const read = (): Promise<string> => pages.getOrLoad(1, () => teams.getOrLoad(1, () => row));
    const transaction = async (): Promise<void> => {
      await pages.invalidate(1);
      await teams.changing(1, () => undefined);
      await sleep(500);
      assert.ok(!commitsLate);
      row = "new";
    };
    void it.users.changing(1, transaction).catch(() => sleep(10_000).then(() => (row = "new")));
    for (let step = 0; step < 4_000; step++) {
      void read();
      await it.advance(10);
    }
    assert.equal(await it.finish(read()), "new");
  }
});

test("the callers of a hung load get the result of its successor", async () => {
  using it = new Process();
  const hung = [1, 2].map(() =>
    it.users.getOrLoad("a", () => new Promise<number>(() => undefined)),
  );
  await it.advance(31_000);
  assert.equal(await it.get("a"), 1);
  assert.deepEqual(await it.finish(Promise.all(hung)), [1, 1]);
});
