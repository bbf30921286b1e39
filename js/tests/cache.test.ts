// Tests of reads, loads and invalidations, within one tab and across tabs.

import { IDBDatabase } from "fake-indexeddb";
import { expect, test, vi } from "vitest";

import { type Store, createStore } from "../src/index.js";
import { Origin, deferred } from "./support/origin.js";

const fresh = (value: unknown): unknown => ({ value, stale: false, pending: false });
const stale = (value: unknown): unknown => ({ value, stale: true, pending: false });
const returning = (value: string | undefined) => vi.fn(() => Promise.resolve(value));

test("entry is fresh, then stale while it revalidates, then gone", async () => {
  const origin = new Origin();
  const store = await origin.tab({ ttl: 1_000, staleFor: 2_000 });
  expect(await store.load("k", returning("one"))).toEqual(fresh("one"));
  await store.set("long", "lived", { ttl: 9_000 });
  await origin.advance(999);
  expect(await store.load("k", returning("unused"))).toEqual(fresh("one"));
  await origin.advance(1);
  const { refreshing, ...shown } = await store.load("k", returning("two"));
  expect([shown, await refreshing]).toEqual([stale("one"), fresh("two")]);
  await origin.advance(3_000);
  expect([await store.get("k"), await store.get("long")]).toEqual([undefined, fresh("lived")]);
});

test("concurrent loads share one call, and a failure is not cached", async () => {
  const store = await new Origin().tab();
  const failing = vi.fn(() => Promise.reject(new Error("down")));
  await expect(store.load("k", failing)).rejects.toThrow("down");
  const loader = returning("one");
  const results = await Promise.all([1, 2, 3].map(() => store.load("k", loader)));
  expect(results).toEqual([fresh("one"), fresh("one"), fresh("one")]);
  expect(loader).toHaveBeenCalledOnce();
});

test("failed revalidation keeps the stale value, and a missing value is cached", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  await store.set("k", "one");
  await origin.invalidate({ keys: ["k"] });
  const { refreshing } = await store.load("k", () => Promise.reject(new Error("down")));
  await expect(refreshing).rejects.toThrow("down");
  expect(store.peek("k")).toEqual(stale("one"));
  await store.load("none", returning(undefined));
  expect(await store.load("none", returning("unused"))).toEqual(fresh(undefined));
});

test("memory hit does not touch IndexedDB", async () => {
  const origin = new Origin();
  await (await origin.tab()).set("k", "one");
  const store = await origin.tab();
  const transaction = vi.spyOn(IDBDatabase.prototype, "transaction");
  expect(store.peek("k")).toBeUndefined();
  expect(await store.get("k")).toEqual(fresh("one"));
  expect(transaction).toHaveBeenCalledOnce();
  const hits = [store.peek("k"), await store.get("k"), await store.load("k", returning("unused"))];
  expect(hits).toEqual([fresh("one"), fresh("one"), fresh("one")]);
  expect(transaction).toHaveBeenCalledOnce();
});

test("keys, tags and resets outdate entries in every tab, and notify subscribers", async () => {
  const origin = new Origin();
  const [owner, other] = [await origin.tab(), await origin.tab()];
  const notified: string[] = [];
  for (const key of ["a", "b", "team"]) {
    await other.set(key, key, { tags: key === "b" ? ["team"] : [] });
    other.subscribe(key, () => notified.push(key));
  }
  other.subscribe("a", () => notified.push("cancelled"))();
  const staleKeys = async (): Promise<string[]> => {
    const found = await Promise.all(["a", "b", "team"].map((key) => owner.get(key)));
    return found.flatMap((entry) => (entry?.stale ? [entry.value ?? ""] : []));
  };
  await origin.invalidate({ tags: ["team"] });
  expect([await staleKeys(), notified.splice(0)]).toEqual([["b"], ["b"]]);
  await origin.invalidate({ keys: ["a"] });
  expect([await staleKeys(), notified.splice(0)]).toEqual([["a", "b"], ["a"]]);
  origin.stream.send("reset");
  await origin.settle();
  expect(notified).toEqual(["a", "b", "team"]);
  expect(await staleKeys()).toEqual(["a", "b", "team"]);
});

test.each([
  ["its key", "invalidate", { keys: ["k"] }],
  ["its tag", "invalidate", { tags: ["t"] }],
  ["a reset", "reset", {}],
  [
    "more keys than are remembered",
    "invalidate",
    { keys: ["k", ...Array(1_000).keys()].map(String) },
  ],
])("load overtaken by %s is stale, even before its tab hears of it", async (_, type, what) => {
  const origin = new Origin();
  const [owner, other] = [await origin.tab(), await origin.tab()];
  const replies = [deferred<string>(), deferred<string>()];
  const tokens: unknown[] = [];
  const loading = other.load(
    "k",
    ({ headers }) => replies[tokens.push(headers["Weft-Token"]) - 1]!.promise,
    { tags: ["t"] },
  );
  await origin.settle();
  origin.stream.send(type, 1, what);
  await origin.settle({ delivers: false });
  replies[0]!.resolve("old");
  await origin.settle({ delivers: false });
  expect([await owner.get("k"), other.peek("k")]).toEqual([stale("old"), stale("old")]);
  replies[1]!.resolve("new");
  expect([await loading, tokens]).toEqual([fresh("new"), ["t0", "t1"]]);
});

test("load after an invalidation waits for an older one, and does not take its result", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  const slow = deferred<string>();
  const loader = returning("new").mockReturnValueOnce(slow.promise);
  const first = store.load("k", loader);
  await origin.settle();
  await origin.invalidate({ keys: ["k"] });
  const second = store.load("k", loader);
  await origin.settle();
  expect(loader).toHaveBeenCalledOnce();
  slow.resolve("old");
  expect([await first, await second]).toEqual([fresh("new"), fresh("new")]);
  expect(loader).toHaveBeenCalledTimes(2);
});

test("key that keeps changing is returned as stale after three loads", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  let calls = 0;
  const loader = (): Promise<string> =>
    origin.invalidate({ keys: ["k"] }).then(() => `load ${++calls}`);
  expect(await store.load("k", loader)).toEqual(stale("load 3"));
  expect(await store.get("k")).toEqual(stale("load 3"));
});

test("set, delete and purge reach other tabs, and overtake their loads", async () => {
  const origin = new Origin();
  const [first, second] = [await origin.tab(), await origin.tab()];
  const slow = deferred<string>();
  const loading = second.load("a", () => slow.promise);
  await origin.settle();
  await first.set("a", "set");
  await second.set("b", "set");
  slow.resolve("loaded");
  await loading;
  expect(await second.get("a")).toEqual(fresh("set"));
  await first.delete("a");
  await origin.settle();
  expect([await second.get("a"), second.peek("b")]).toEqual([undefined, fresh("set")]);
  await first.purge();
  await origin.settle();
  expect(await second.get("b")).toBeUndefined();
});

test("subscriber without a key hears of any change, but not of reads", async () => {
  const origin = new Origin();
  const [first, second] = [await origin.tab(), await origin.tab()];
  const listener = vi.fn();
  second.subscribe(listener);
  await second.get("missing");
  expect(listener).not.toHaveBeenCalled();
  await first.set("a", "one");
  await origin.invalidate({ tags: ["t"] });
  expect(listener).toHaveBeenCalledTimes(2);
});

test("size limit holds in memory and in the database", async () => {
  const origin = new Origin();
  const store = await origin.tab({ maxEntries: 10 });
  const keys = [...Array(25).keys()].map(String);
  for (const key of keys) {
    await store.load(key, returning(key));
    store.peek("0");
    vi.advanceTimersByTime(1);
  }
  expect(keys.filter((key) => store.peek(key))).toEqual(["0", ...keys.slice(-9)]);
  const reloaded = await origin.tab();
  const stored = await Promise.all(keys.map((key) => reloaded.get(key)));
  expect(stored.flatMap((entry) => entry?.value ?? [])).toEqual(keys.slice(-9));
});

test("lost stream makes entries stale until it has caught up", async () => {
  const origin = new Origin();
  const [, store] = [await origin.tab(), await origin.tab()];
  await Promise.all([store.set("changed", "one"), store.set("same", "one")]);
  const statuses: unknown[] = [];
  store.onStatus(({ live, streamError }) => statuses.push([live, streamError]));
  origin.stream.fail();
  await origin.settle();
  await origin.advance(250);
  await origin.invalidate({ keys: ["changed"] });
  expect(store.peek("same")).toEqual(stale("one"));
  origin.stream.send("ping", 1);
  await origin.settle();
  expect([store.peek("changed"), store.peek("same")]).toEqual([stale("one"), fresh("one")]);
  expect(statuses).toEqual([
    [false, "TypeError: network error"],
    [true, undefined],
  ]);
});

test("entries become stale if the tab that reads the stream hangs", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  await store.set("k", "one");
  vi.setSystemTime(Date.now() + 45_000);
  expect([store.peek("k"), store.status.live]).toEqual([stale("one"), false]);
});

test("subscriber that reloads does not loop while the stream is down", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  const loader = returning("one");
  store.subscribe("k", () => void store.load("k", loader).catch(() => undefined));
  origin.stream.fail();
  await origin.settle();
  expect([loader.mock.calls.length, store.peek("k")]).toEqual([1, stale("one")]);
});

test.each([60_000, 0])(
  "short ttl does not make subscribers loop (staleFor: %i)",
  async (staleFor) => {
    const origin = new Origin();
    const tabs = [await origin.tab({ ttl: 1, staleFor }), await origin.tab({ ttl: 1, staleFor })];
    const loader = returning("one");
    const shown: unknown[] = [];
    for (const [index, store] of tabs.entries()) {
      store.subscribe("k", () => {
        // The entry expires before its subscriber runs.
        vi.advanceTimersByTime(1);
        store.load("k", loader).then(
          (result) => (shown[index] = result),
          () => undefined,
        );
      });
    }
    await tabs[0]!.load("k", loader);
    await origin.settle();
    await origin.advance(5_000);
    expect(loader).toHaveBeenCalledOnce();
    expect(shown).toMatchObject([stale("one"), stale("one")]);
    expect(tabs[0]!.peek("k")).toEqual(staleFor ? stale("one") : undefined);
  },
);

test("short ttl throttles only the expiry of a loaded, subscribed key, for a second", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  let calls = 0;
  async function loadAfter(milliseconds: number): Promise<unknown> {
    await origin.advance(milliseconds);
    const result = await store.load("k", () => Promise.resolve(`load ${++calls}`), { ttl: 10 });
    return result.refreshing ?? result;
  }
  expect([await loadAfter(0), await loadAfter(10)]).toEqual([fresh("load 1"), fresh("load 2")]);
  store.subscribe(() => undefined);
  expect([await loadAfter(999), await loadAfter(1)]).toEqual([stale("load 2"), fresh("load 3")]);
  for (const change of [
    () => origin.invalidate({ keys: ["k"] }),
    () => store.set("k", "placeholder", { ttl: 10 }),
    () => store.delete("k"),
    () => store.purge(),
  ]) {
    const next = fresh(`load ${calls + 1}`);
    await change();
    expect(await loadAfter(10)).toEqual(next);
  }
});

test("reloaded page serves stored entries, and loads only those that changed", async () => {
  const origin = new Origin();
  const before = await origin.tab();
  await Promise.all([before.set("changed", "one"), before.set("same", "one")]);
  await origin.invalidate({ keys: ["other"] }, 7);
  await origin.close();
  const store = origin.store();
  expect(await store.restoreSession()).toBe("ann");
  const loader = returning("two");
  const shown = await Promise.all(["changed", "same"].map((key) => store.load(key, loader)));
  expect(shown).toMatchObject([stale("one"), stale("one")]);
  await origin.settle();
  expect(origin.stream.headers.get("Last-Event-ID")).toBe("7");
  await origin.invalidate({ keys: ["changed"] }, 8);
  origin.stream.send("ping", 8);
  const refreshed = [await shown[0]?.refreshing, await shown[1]?.refreshing];
  expect(refreshed).toEqual([fresh("two"), fresh("one")]);
  expect(loader).toHaveBeenCalledOnce();
});

test("one tab reads the stream, and releases it when closed or frozen", async () => {
  const origin = new Origin();
  const [owner] = [await origin.tab(), await origin.tab()];
  await origin.invalidate({ keys: ["k"] }, 3);
  const first = origin.stream;
  await owner.close();
  await origin.settle();
  expect([first.isOpen, origin.stream.headers.get("Last-Event-ID")]).toEqual([false, "3"]);
  for (const [type, streams] of [
    ["freeze", 0],
    ["resume", 1],
    ["pageshow", 1],
  ] as const) {
    origin.window.dispatchEvent(new Event(type));
    await origin.settle();
    expect(origin.connections).toHaveLength(streams);
  }
});

test("without locks one tab reads the stream, and without a URL none does", async () => {
  const origin = new Origin({ hasLocks: false });
  await origin.tab();
  await origin.tab();
  const plain = createStore({ name: "plain" });
  await plain.init("");
  expect(await plain.load("k", returning("one"))).toEqual(fresh("one"));
  expect(origin.connections).toHaveLength(1);
  await plain.close();
});

test("bad arguments are rejected, and do not count as storage errors", async () => {
  const origin = new Origin();
  const store = await origin.tab<unknown>();
  const bad = 7 as never;
  await expect(store.get(bad)).rejects.toThrow("must be strings");
  await expect(store.set("k", 1, { tags: [bad] })).rejects.toThrow("must be strings");
  await expect(store.set("k", 1, { tags: "team" as never })).rejects.toThrow("must be strings");
  await expect(store.set("k", 1, { ttl: NaN })).rejects.toThrow("must be positive");
  await expect(store.set("k", () => 1)).rejects.toThrow("could not be cloned");
  await expect(store.load("k", () => Promise.resolve(Symbol()))).rejects.toThrow("not be cloned");
  await expect(store.mutate("k", 1)).rejects.toThrow("needs the send option");
  await expect(origin.store().set("k", "v")).rejects.toThrow("call init or restoreSession");
  expect(() => origin.store({ maxEntries: 0 })).toThrow("must be positive");
  expect(store.status.storage).toBe("indexeddb");
});

test("frozen tab starts no transaction, which would block the other tabs", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  origin.window.dispatchEvent(new Event("freeze"));
  const transaction = vi.spyOn(IDBDatabase.prototype, "transaction");
  const loading = store.load("k", returning("one"));
  await origin.settle();
  expect(transaction).not.toHaveBeenCalled();
  origin.window.dispatchEvent(new Event("resume"));
  expect(await loading).toMatchObject({ value: "one" });
});

test.each([
  ["delete", undefined, (store: Store<string>) => store.delete("k")],
  ["purge", undefined, (store: Store<string>) => store.purge()],
  ["write", stale("mine"), (store: Store<string>) => store.mutate("k", "mine")],
])("overtaken load does not undo a %s", async (_, expected, change) => {
  const origin = new Origin();
  const store = await origin.tab({
    send: ({ value }) => Promise.resolve({ status: "saved", value }),
  });
  const slow = deferred<string>();
  const loader = returning("")
    .mockRejectedValue(new Error("down"))
    .mockReturnValueOnce(slow.promise);
  const loading = store.load("k", loader);
  await origin.settle();
  await change(store);
  await origin.settle();
  slow.resolve("old");
  await expect(loading).rejects.toThrow("down");
  expect(await store.get("k")).toEqual(expected);
});

test.each(["hit", "miss"])("failing %s is retried with backoff while subscribed", async (kind) => {
  const origin = new Origin();
  const store = await origin.tab();
  await store.set(kind === "hit" ? "k" : "other", "old");
  const error = new Error("down");
  const loader = vi.fn(() => Promise.reject(error));
  const stop = store.subscribe("k", () => void store.load("k", loader).catch(() => undefined));
  const statuses: unknown[] = [];
  store.onStatus(({ loadError }) => statuses.push(loadError));
  await origin.invalidate({ keys: ["k"] });
  expect(store.peek("k")?.error).toBe(kind === "hit" ? error : undefined);
  for (const [index, delay] of [250, 500, 1_000, 2_000].entries()) {
    await origin.advance(delay - 1);
    expect(loader).toHaveBeenCalledTimes(index + 1);
    await origin.advance(1);
  }
  stop();
  await origin.advance(30_000);
  expect([loader.mock.calls.length, statuses]).toEqual([5, ["Error: down", undefined]]);
});

test.each([true, false])("leader that answers keeps its stream (locks: %s)", async (hasLocks) => {
  const origin = new Origin({ hasLocks });
  await origin.tab();
  await origin.tab();
  const { stream } = origin;
  for (let probe = 0; probe < 5; probe++) {
    await origin.advance(5_000);
  }
  expect(origin.stream).toBe(stream);
});
