// ioredis in RESP2 and RESP3.

import assert from "node:assert/strict";
import { once } from "node:events";
import { afterEach, beforeEach, describe, test } from "node:test";

import { Redis } from "ioredis";

import { READER_URL, WRITER_URL, eventually, untilBlocked } from "./support.js";

for (const protocol of [2, 3]) {
  describe(`RESP${protocol}`, () => {
    const clients = [];
    let writer, reader;

    function connect(url) {
      const client = new Redis(url, { protocol });
      clients.push(client);
      return client;
    }

    beforeEach(async () => {
      [writer, reader] = [connect(WRITER_URL), connect(READER_URL)];
      await Promise.all([writer.flushall(), reader.flushall()]);
    });
    afterEach(() => clients.splice(0).forEach((client) => client.disconnect()));

    test("a pipeline replicates every data type and reports errors", async () => {
      const bytes = Buffer.from([0, 13, 10, 255]);
      const results = await writer
        .pipeline()
        .set("string", bytes, "EX", 600)
        .incr("string")
        .hset("hash", { a: 1, b: 2 })
        .sadd("set", "x")
        .rpush("list", "a", "b")
        .zadd("zset", 1.5, "low")
        .exec();
      assert.deepEqual(
        results.map(([error, reply]) => error?.message ?? reply),
        ["OK", "ERR value is not an integer or out of range", 2, 1, 2, 1],
      );
      await eventually(() => reader.getBuffer("string"), bytes);
      await eventually(() => reader.hgetall("hash"), { a: "1", b: "2" });
      await eventually(() => reader.smembers("set"), ["x"]);
      await eventually(() => reader.lrange("list", 0, -1), ["a", "b"]);
      await eventually(() => reader.zscore("zset", "low"), "1.5");
    });

    test("WATCH aborts only after a write through the other agent", async () => {
      await writer.watch("n");
      assert.deepEqual(await writer.multi().incr("n").exec(), [[null, 1]]);
      await writer.watch("n");
      assert.equal(await reader.incr("n"), 2);
      assert.equal(await writer.multi().set("n", 0).exec(), null);
      await eventually(() => writer.get("n"), "2");
    });

    test("a custom command survives SCRIPT FLUSH", async () => {
      const lua = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
      writer.defineCommand("add", { numberOfKeys: 1, lua });
      assert.equal(await writer.add("n", 2), 2);
      assert.equal(await writer.add("n", 2), 4);
      await writer.script("FLUSH");
      assert.equal(await writer.add("n", 2), 6);
      await eventually(() => reader.get("n"), "6");
    });

    test("subscribers receive messages and keyspace events", async () => {
      await reader.subscribe("news");
      await reader.psubscribe("__keyspace@0__:tag*");
      const received = Promise.all([once(reader, "message"), once(reader, "pmessage")]);
      await writer.publish("news", "hello");
      await writer.sadd("tags", "new");
      assert.deepEqual(await received, [
        ["news", "hello"],
        ["__keyspace@0__:tag*", "__keyspace@0__:tags", "sadd"],
      ]);
    });

    test("a blocking pop wakes on a write through the other agent", async () => {
      const popped = connect(READER_URL).bzpopmin("jobs", 60);
      await untilBlocked(reader);
      await writer.zadd("jobs", 2, "later", 1, "sooner");
      assert.deepEqual(await popped, ["jobs", "sooner", "1"]);
    });

    test("SCAN returns every key", async () => {
      const keys = Array.from({ length: 200 }, (_, n) => `key:${n}`);
      await writer.mset(keys.flatMap((key) => [key, "value"]));
      await eventually(() => reader.dbsize(), keys.length);
      const pages = await reader.scanStream({ count: 20 }).toArray();
      assert.deepEqual(new Set(pages.flat()), new Set(keys));
    });
  });
}
