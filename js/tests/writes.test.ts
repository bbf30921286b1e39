// Tests of the write queue: order, durability, retries and conflicts.

import { IDBDatabase } from "fake-indexeddb";
import { expect, test, vi } from "vitest";

import type { SendResult, Write } from "../src/index.js";
import { Origin, deferred } from "./support/origin.js";

/** A server whose values are their own versions. It appends `!` to each one that it saves. */
class Server {
  isReachable = false;
  readonly values = new Map<string, string | undefined>();
  readonly received: Write<string>[] = [];

  readonly send = (write: Write<string>): Promise<SendResult<string>> => {
    if (!this.isReachable) {
      return Promise.reject(new TypeError("offline"));
    }
    this.received.push(write);
    const current = this.values.get(write.key);
    if (write.value === "invalid") {
      return Promise.resolve({ status: "rejected" });
    }
    if (write.base !== current) {
      return Promise.resolve({ status: "conflict", value: current });
    }
    const value = write.value && write.value + "!";
    this.values.set(write.key, value);
    return Promise.resolve({ status: "saved", value });
  };

  async reconnect(origin: Origin): Promise<void> {
    this.isReachable = true;
    origin.window.dispatchEvent(new Event("online"));
    await origin.settle();
  }
}

test("offline writes are visible, survive a reload and are sent in order", async () => {
  const [origin, server] = [new Origin(), new Server()];
  const options = { send: server.send };
  const [owner, other] = [await origin.tab(options), await origin.tab(options)];
  server.values.set("gone", "old");
  await owner.set("gone", "old", { tags: ["t"] });
  const notified = vi.fn();
  owner.subscribe("a", notified);
  await Promise.all([
    other.mutate("gone", undefined),
    other.mutate("a", "1"),
    other.mutate("a", "2"),
  ]);
  await other.purge();
  await origin.settle();
  expect(notified).toHaveBeenCalled();
  expect(await owner.load("a", vi.fn())).toEqual({ value: "2", stale: false, pending: true });
  expect(owner.status).toMatchObject({ pendingWrites: 3, sendError: "TypeError: offline" });

  await origin.close();
  const reloaded = await origin.tab(options);
  await server.reconnect(origin);
  expect(server.received.map(({ key, value, base, tags }) => [key, value, base, tags])).toEqual([
    ["gone", undefined, "old", ["t"]],
    ["a", "1", undefined, []],
    ["a", "2", "1!", []],
  ]);
  expect(reloaded.peek("a")).toEqual({ value: "2!", stale: true, pending: false });
  expect(reloaded.status).toMatchObject({ pendingWrites: 0, sendError: undefined });
});

test("server wins a conflict, and discarded writes are reported", async () => {
  const [origin, server] = [new Origin(), new Server()];
  const discarded: unknown[] = [];
  const onDiscard = (write: Write<string>, why: string): unknown =>
    discarded.push([write.value, why]);
  const store = await origin.tab({ send: server.send, onDiscard });
  await store.set("k", "theirs");
  await store.mutate("k", "mine", { base: "older" });
  await store.mutate("k", "mine again");
  await store.mutate("other", "invalid");
  await store.mutate("other", "valid", { base: undefined });
  server.values.set("k", "theirs");
  await server.reconnect(origin);
  expect(discarded).toEqual([
    ["mine", "conflict"],
    ["mine again", "conflict"],
    ["invalid", "rejected"],
  ]);
  expect([store.peek("k")?.value, store.peek("other")?.value]).toEqual(["theirs", "valid!"]);
});

test("merged write has a new ID, and the next edit does not overwrite the merge", async () => {
  const [origin, server] = [new Origin(), new Server()];
  const onConflict = (write: Write<string>, current?: string): string =>
    `${current}+${write.value}`;
  const store = await origin.tab({ send: server.send, onConflict });
  await store.mutate("k", "1");
  await store.mutate("k", "2");
  server.values.set("k", "theirs");
  await server.reconnect(origin);
  expect(server.values.get("k")).toBe("theirs+1!+2!");
  expect(new Set(server.received.map((write) => write.id)).size).toBe(4);
});

test("write is discarded after three merges", async () => {
  const origin = new Origin();
  const send = vi.fn(() => Promise.resolve({ status: "conflict", value: "theirs" } as const));
  const onDiscard = vi.fn();
  const store = await origin.tab({ send, onConflict: () => "merged", onDiscard });
  await store.mutate("k", "mine");
  await origin.settle();
  expect(send).toHaveBeenCalledTimes(4);
  expect(onDiscard).toHaveBeenCalledExactlyOnceWith(expect.anything(), "conflict");
});

test("hung or malformed replies are retried with the same ID, and block later writes", async () => {
  const origin = new Origin();
  const replies = [new Promise(() => undefined), {}, undefined, { status: "saved", value: "1" }];
  const calls: [Write<string>, AbortSignal][] = [];
  const store = await origin.tab({
    send: (write, { signal }) =>
      Promise.resolve(replies[calls.push([write, signal]) - 1] as SendResult<string>),
  });
  await store.mutate("a", "1");
  await store.mutate("b", "2");
  for (const delay of [0, 30_000, 250, 500, 1_000]) {
    await origin.advance(delay);
  }
  expect(calls.map(([write]) => write.key)).toEqual(["a", "a", "a", "a", "b"]);
  expect(new Set(calls.map(([write]) => write.id)).size).toBe(2);
  expect(calls[0]?.[1].aborted).toBe(true);
});

test("full queue rejects a write and keeps the others", async () => {
  const store = await new Origin().tab({ send: new Server().send, maxWrites: 1 });
  await store.mutate("a", "1");
  await expect(store.mutate("b", "2")).rejects.toThrow("cannot store the write: 1 are queued");
  expect([store.peek("a")?.pending, store.peek("b")]).toEqual([true, undefined]);
});

test("reply is stored as stale, because it can be a replay or come from a lagging peer", async () => {
  const origin = new Origin();
  const store = await origin.tab({
    send: () => Promise.resolve({ status: "saved", value: "old" }),
  });
  await store.mutate("k", "old");
  await origin.settle();
  expect(store.peek("k")).toEqual({ value: "old", stale: true, pending: false });
});

test("edit follows a saved write that its tab has not heard of yet", async () => {
  const [origin, server] = [new Origin(), new Server()];
  await origin.tab({ send: server.send });
  const follower = await origin.tab({ send: server.send });
  await follower.mutate("", "1");
  await origin.settle();
  server.isReachable = true;
  origin.window.dispatchEvent(new Event("online"));
  await origin.settle({ delivers: false });
  await follower.mutate("", "2");
  await origin.settle();
  expect(server.values.get("")).toBe("2!");
});

test("merge that is repeated after a reload has the same ID", async () => {
  const [origin, server] = [new Origin(), new Server()];
  const send = vi.fn((write: Write<string>) =>
    write.merges ? Promise.reject(new Error("reply lost")) : server.send(write),
  );
  const options = { send, onConflict: () => "merged" };
  const store = await origin.tab(options);
  await store.mutate("k", "mine", { base: "older" });
  await origin.settle();
  const free = origin.fillQuota();
  await server.reconnect(origin);
  await origin.finish(store.get("other"));
  expect(send.mock.lastCall?.[0].merges).toBe(1);
  await origin.close();
  free();
  await origin.tab(options);
  const merges = send.mock.calls.flatMap(([write]) => (write.merges ? [write.id] : []));
  expect(merges.length).toBeGreaterThan(1);
  expect(new Set(merges).size).toBe(1);
});

test("discarded write is reported even if its tab closes during the commit", async () => {
  const origin = new Origin();
  const [reply, onDiscard] = [deferred<SendResult<string>>(), vi.fn()];
  const store = await origin.tab({ send: () => reply.promise, onDiscard });
  await store.mutate("k", "mine");
  await origin.settle();
  const transaction = vi.spyOn(IDBDatabase.prototype, "transaction");
  reply.resolve({ status: "rejected" });
  while (transaction.mock.calls.length === 0) {
    await Promise.resolve();
  }
  await origin.close();
  expect(onDiscard).toHaveBeenCalledOnce();
});

test.each(["rejected", "logout"])("only the editing tab reports a discard: %s", async (reason) => {
  const [origin, server] = [new Origin(), new Server()];
  const [inLeader, inEditor] = [vi.fn(), vi.fn()];
  const leader = await origin.tab({ send: server.send, onDiscard: inLeader });
  await (await origin.tab({ send: server.send, onDiscard: inEditor })).mutate("k", "invalid");
  await Promise.all([
    reason === "logout" ? leader.logout() : server.reconnect(origin),
    origin.settle(),
  ]);
  await origin.advance(1_000);
  expect(inEditor).toHaveBeenCalledExactlyOnceWith(expect.objectContaining({ key: "k" }), reason);
  expect(inLeader).not.toHaveBeenCalled();
});

test("leader sends a write whose broadcast was lost", async () => {
  const [origin, server] = [new Origin(), new Server()];
  server.isReachable = true;
  await origin.tab({ send: server.send });
  const editor = await origin.tab({ send: server.send });
  await editor.mutate("k", "1");
  await editor.close();
  origin.messages.length = 0;
  await origin.advance(15_000);
  expect(server.values.get("k")).toBe("1!");
});
