// node-redis in RESP2 and RESP3.

import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";

import { WatchError, createClient } from "redis";

import { READER_URL, WRITER_URL, eventually, untilBlocked } from "./support.js";

for (const RESP of [2, 3]) {
  describe(`RESP${RESP}`, () => {
    const clients = [];
    let writer, reader;

    async function connect(url, options = {}) {
      const client = await createClient({ url, RESP, ...options }).connect();
      clients.push(client);
      return client;
    }

    beforeEach(async () => {
      [writer, reader] = [await connect(WRITER_URL), await connect(READER_URL)];
      await Promise.all([writer.flushAll(), reader.flushAll()]);
    });
    afterEach(() => clients.splice(0).forEach((client) => client.destroy()));

    test("every data type replicates", async () => {
      await writer.set("string", "Zoë", { expiration: { type: "EXAT", value: 4_102_444_800 } });
      await writer.hSet("hash", { a: 1, b: 2 });
      await writer.sAdd("set", ["x", "y"]);
      await writer.rPush("list", ["a", "b"]);
      await writer.zAdd("zset", { value: "low", score: 1.5 });
      await eventually(() => reader.mGet(["string", "absent"]), ["Zoë", null]);
      assert.equal(await reader.expireTime("string"), 4_102_444_800);
      await eventually(async () => ({ ...(await reader.hGetAll("hash")) }), { a: "1", b: "2" });
      await eventually(async () => (await reader.sMembers("set")).sort(), ["x", "y"]);
      await eventually(() => reader.lRange("list", 0, -1), ["a", "b"]);
      await eventually(
        () => reader.zRangeWithScores("zset", 0, -1),
        [{ value: "low", score: 1.5 }],
      );
      await assert.rejects(reader.get("hash"), /WRONGTYPE/);
    });

    test("pipelined commands keep their order", async () => {
      const counts = Array.from({ length: 50 }, (_, index) => index + 1);
      const replies = await Promise.all(counts.flatMap(() => [writer.incr("n"), writer.get("n")]));
      assert.deepEqual(
        replies,
        counts.flatMap((n) => [n, String(n)]),
      );
      await eventually(() => reader.get("n"), "50");
    });

    test("WATCH aborts only after a write through the other agent", async () => {
      await writer.watch("n");
      assert.deepEqual(await writer.multi().set("n", 1).incr("n").exec(), ["OK", 2]);
      await writer.watch("n");
      assert.equal(await reader.incr("n"), 3);
      await assert.rejects(writer.multi().set("n", 0).exec(), WatchError);
      await eventually(() => writer.get("n"), "3");
    });

    test("scripts run by source and by digest", async () => {
      const script = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
      const input = { keys: ["n"], arguments: ["2"] };
      assert.equal(await reader.eval(script, input), 2);
      assert.equal(await writer.evalSha(await writer.scriptLoad(script), input), 4);
    });

    test("subscribers receive messages and keyspace events", async () => {
      const received = new Map();
      const listener = (message, channel) => received.set(channel, message);
      await reader.subscribe("news", listener);
      await reader.pSubscribe("__keyevent@0__:sa*", listener);
      await writer.publish("news", "hello");
      await writer.sAdd("tags", "new");
      await eventually(() => Object.fromEntries(received), {
        news: "hello",
        "__keyevent@0__:sadd": "tags",
      });
    });

    test("a blocking pop wakes on a push through the other agent", async () => {
      const popped = (await connect(READER_URL)).brPop("jobs", 60);
      await untilBlocked(reader);
      await writer.lPush("jobs", "first");
      assert.deepEqual(await popped, { key: "jobs", element: "first" });
    });

    test("SCAN returns every key", async () => {
      const keys = Array.from({ length: 200 }, (_, n) => `key:${n}`);
      await writer.mSet(keys.map((key) => [key, "value"]));
      await eventually(() => reader.dbSize(), keys.length);
      const found = [];
      for await (const page of reader.scanIterator({ COUNT: 20 })) {
        found.push(...page);
      }
      assert.deepEqual(new Set(found), new Set(keys));
    });

    if (RESP === 3) {
      test("the client-side cache serves reads until the key changes", async () => {
        const cached = await connect(READER_URL, { clientSideCache: { maxEntries: 10 } });
        const hits = () => cached.clientSideCache.stats().hitCount;
        const isServedFromCache = async (value) => {
          const before = hits();
          return (await cached.get("key")) === value && hits() > before;
        };
        for (const value of ["old", "new"]) {
          await writer.set("key", value);
          await eventually(() => isServedFromCache(value), true);
        }
        await writer.flushDb();
        await eventually(() => cached.get("key"), null);
      });
    }
  });
}
