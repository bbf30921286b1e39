// Tests of sessions, schemas, the stored format and failing storage.

import { IDBDatabase as FakeDatabase } from "fake-indexeddb";
import { expect, test, vi } from "vitest";

import { result } from "../src/database.js";
import type { Store, StoreOptions } from "../src/index.js";
import { ROWS } from "./fixtures/database-1.js";
import * as format2 from "./fixtures/database-2.js";
import { Origin, deferred } from "./support/origin.js";

const offline = { send: () => Promise.reject(new TypeError("offline")) };

/** Creates the store's database, with contents that the test chooses. */
async function createDatabase(version: number, fill: (database: IDBDatabase) => unknown) {
  const request = indexedDB.open("weft:shop", version);
  request.onupgradeneeded = () => fill(request.result);
  (await result<IDBDatabase>(request)).close();
}

/** Creates the database from the fixture of a format, in which `ann` has entries and a write. */
function createFixture(format: number): Promise<void> {
  return createDatabase(format, (database) => {
    const rows = database.createObjectStore("rows");
    rows.createIndex("dropAt", "dropAt");
    (format === 1 ? ROWS : format2.ROWS).forEach(([key, row]) => rows.put(row, key));
    if (format === 2) {
      const writes = database.createObjectStore("writes");
      writes.createIndex("seq", "seq");
      format2.WRITES.forEach((row) => writes.put(row, row.position));
    }
  });
}

/** Returns everything that the database contains, as text. */
async function dump(): Promise<string> {
  if ((await indexedDB.databases()).length === 0) {
    return "";
  }
  const database = await result<IDBDatabase>(indexedDB.open("weft:shop"));
  const read = (table: string) => result(database.transaction(table).objectStore(table).getAll());
  const rows = await Promise.all([...database.objectStoreNames].map(read));
  database.close();
  return JSON.stringify(rows);
}

async function expectCoherentMemory(origin: Origin, store: Store<string>, cause: string) {
  expect(store.status).toMatchObject({ session: "ann", storage: "memory", live: true });
  expect(store.status.storageError).toContain(cause);
  await store.load("k", () => Promise.resolve("one"));
  expect(store.peek("k")).toMatchObject({ value: "one", stale: false });
  await origin.invalidate({ keys: ["k"] });
  expect(store.peek("k")).toMatchObject({ value: "one", stale: true });
  await expect(store.mutate("k", "two")).rejects.toThrow(/cannot store the write: /);
  expect(store.peek("k")?.value).toBe("one");
}

test.each([1, 2])("format %i opens with its entries, position and writes", async (format) => {
  const origin = new Origin();
  await createFixture(format);
  const send = vi.fn(offline.send);
  const store = await origin.tab({ schema: 3, send });
  expect(origin.stream.headers.get("Last-Event-ID")).toBe("12");
  expect(await Promise.all(["fresh", "tagged", "edited"].map((key) => store.get(key)))).toEqual([
    { value: "one", stale: false, pending: false },
    { value: "two", stale: true, pending: false },
    { value: "mine", stale: false, pending: true },
  ]);
  expect(send).toHaveBeenCalledWith(expect.objectContaining({ id: "1-2-3-4" }), expect.anything());
});

test.each([
  ["logout", (store: Store<string>) => store.logout()],
  ["another login", (store: Store<string>) => store.init("bob")],
])("%s removes a session from every tab and from disk", async (_, leave) => {
  const origin = new Origin();
  const onDiscard = vi.fn();
  const options = { ...offline, onDiscard };
  const [first, second] = [await origin.tab(options), await origin.tab(options)];
  await second.set("k", "private");
  await second.mutate("queued", "private");
  const slow = deferred<string>();
  const loading = second.load("slow", () => slow.promise).catch((error: Error) => error.name);
  const notified = vi.fn();
  await origin.settle();
  second.subscribe("k", notified);

  const leaving = leave(first);
  await origin.settle({ delivers: false });
  slow.resolve("private");
  expect(await loading).toBe("AbortError");
  await origin.settle();
  await leaving;
  expect([second.status.session, second.peek("k"), await first.get("k")]).toEqual(
    Array(3).fill(undefined),
  );
  expect(notified).toHaveBeenCalled();
  expect(await dump()).not.toMatch(/private|ann/);
  expect(onDiscard).toHaveBeenCalledExactlyOnceWith(
    expect.objectContaining({ key: "queued" }),
    "logout",
  );
  expect(await origin.store().restoreSession()).toBe(first.status.session);
});

test("new schema drops entries and keeps writes, and old tabs stop sharing", async () => {
  const origin = new Origin();
  const old = await origin.tab({ ...offline, schema: 1 });
  await old.set("k", "old shape");
  await old.mutate("queued", "old shape");
  const updated = await origin.tab({ ...offline, schema: 2 });
  await origin.advance(250);
  await old.set("later", "old shape");
  expect([await updated.get("k"), await updated.get("later")]).toEqual([undefined, undefined]);
  expect(updated.status).toMatchObject({ storage: "indexeddb", pendingWrites: 1, live: true });
  expect(old.status.storageError).toContain("another schema");
});

test.each<[string, string, () => unknown]>([
  ["missing", "TypeError", () => vi.stubGlobal("indexedDB", undefined)],
  [
    "denied",
    "SecurityError",
    () =>
      vi.spyOn(indexedDB, "open").mockImplementation(() => {
        throw new DOMException("Access is denied.", "SecurityError");
      }),
  ],
  ["from a later release", "VersionError", () => createDatabase(3, () => undefined)],
  ["without its table", "NotFoundError", () => createDatabase(2, () => undefined)],
])("storage that is %s falls back to memory", async (kind, cause, prepare) => {
  const origin = new Origin();
  await prepare();
  const store = await origin.tab(offline);
  await expectCoherentMemory(origin, store, cause);
  await store.logout();
  expect(store.peek("k")).toBeUndefined();
  // Logging out deletes a database that cannot be used.
  await store.init("ann");
  expect(store.status.storage).toBe(["missing", "denied"].includes(kind) ? "memory" : "indexeddb");
});

test("database that never opens falls back to memory after 10 s", async () => {
  const origin = new Origin();
  vi.spyOn(indexedDB, "open").mockReturnValue({} as IDBOpenDBRequest);
  const store = origin.store();
  const opening = store.init("ann");
  await origin.settle();
  await origin.advance(10_000);
  await opening;
  expect(store.status.storageError).toContain("timed out");
});

test("full quota rejects the write that meets it, and keeps those before", async () => {
  const origin = new Origin();
  const store = await origin.tab(offline);
  await store.mutate("a", "kept");
  const free = origin.fillQuota();
  await expect(origin.finish(store.mutate("b", "refused"))).rejects.toThrow("QuotaExceededError");
  await origin.settle();
  origin.stream.send("ping");
  await origin.settle();
  await expectCoherentMemory(origin, store, "QuotaExceededError");

  await origin.close();
  const send = vi.fn(offline.send);
  const stillFull = origin.store({ send });
  expect(await stillFull.restoreSession()).toBe("ann");
  await origin.settle();
  expect(send).toHaveBeenCalledExactlyOnceWith(
    expect.objectContaining({ key: "a" }),
    expect.anything(),
  );
  free();
  await origin.close();
  expect((await origin.tab(offline)).status).toMatchObject({
    storage: "indexeddb",
    pendingWrites: 1,
  });
});

test.each([
  ["logout", (store: Store<string>) => store.logout()],
  ["another login", (store: Store<string>) => store.init("bob")],
])("%s removes a session even if the quota is full", async (_, leave) => {
  const origin = new Origin();
  const [first, second] = [await origin.tab(), await origin.tab()];
  await first.set("k", "private");
  origin.fillQuota();
  await origin.finish(second.set("in memory", "private"));
  await leave(first);
  await origin.settle();
  // The database is missing, or has two empty tables.
  expect(["", "[[],[]]"]).toContain(await dump());
  expect(second.peek("in memory")).toBeUndefined();
});

test("deleting the database under an open tab falls back to memory", async () => {
  const origin = new Origin();
  const store = await origin.tab(offline);
  await result(indexedDB.deleteDatabase("weft:shop"));
  await origin.settle();
  origin.stream.send("ping");
  await origin.settle();
  await expectCoherentMemory(origin, store, "deleted");
});

test("logout rejects loads whose loader never returns, in every tab", async () => {
  const origin = new Origin();
  const [first, second] = [await origin.tab(), await origin.tab()];
  await first.set("stale", "old");
  await origin.invalidate({ keys: ["stale"] });
  const signals: AbortSignal[] = [];
  const errors: string[] = [];
  for (const store of [first, second]) {
    for (const key of ["missing", "stale"]) {
      store
        .load(key, ({ signal }) => new Promise(() => signals.push(signal)))
        .then(({ refreshing }) => refreshing)
        .catch((error) => errors.push(String(error)));
    }
  }
  await origin.settle();
  expect([signals.length, errors]).toEqual([4, []]);
  await first.logout();
  await origin.settle();
  expect(errors).toEqual(Array(4).fill("AbortError: weft: the session has ended"));
  expect(signals.filter((signal) => !signal.aborted)).toEqual([]);
});

test("logout in a new tab reaches tabs that have no storage", async () => {
  const origin = new Origin();
  vi.stubGlobal("indexedDB", undefined);
  vi.stubGlobal("localStorage", undefined);
  const [first] = [await origin.tab(), await origin.tab()];
  expect(await origin.store().restoreSession()).toBeUndefined();
  await origin.settle();
  expect(first.status.session).toBe("ann");
  await origin.store().logout();
  await origin.settle();
  expect(first.status.session).toBeUndefined();
});

const fail = (): never => {
  throw new DOMException("Internal error.", "UnknownError");
};

test("corrupt state of format 1 is replaced", async () => {
  const origin = new Origin();
  await createDatabase(1, (database) => database.createObjectStore("rows").put("junk", 0));
  expect((await origin.tab()).status).toMatchObject({ storage: "indexeddb", live: true });
});

test("corrupt state loses no queued write", async () => {
  const origin = new Origin();
  await (await origin.tab(offline)).mutate("k", "kept");
  await origin.close();
  const database = await result<IDBDatabase>(indexedDB.open("weft:shop"));
  await result(database.transaction("rows", "readwrite").objectStore("rows").put("junk", 0));
  await origin.tab(offline);
  const store = await origin.tab(offline);
  expect([store.status.storage, store.peek("k")?.value]).toEqual(["indexeddb", "kept"]);
});

test.each(["delete", "purge"] as const)("%s and sent writes outlast an outage", async (remove) => {
  const origin = new Origin();
  const send = vi.fn<NonNullable<StoreOptions<string>["send"]>>(offline.send);
  const store = await origin.tab({ send });
  await store.set("k", "removed");
  await Promise.all([store.mutate("note", "one"), store.mutate("note", "two")]);
  await origin.settle();
  send.mockResolvedValueOnce({ status: "saved", value: "one!" });
  vi.spyOn(FakeDatabase.prototype, "transaction").mockImplementationOnce(fail);
  await store[remove]("k");
  await origin.settle();
  expect(store.status).toMatchObject({ storage: "memory", pendingWrites: 1 });
  await origin.advance(250);
  await origin.close();
  expect(await (await origin.tab({ send })).get("k")).toBeUndefined();
  expect(send.mock.lastCall?.[0]).toMatchObject({ value: "two", base: "one!" });
});

test.each(["bob", undefined])("change to session %s retries its deletion", async (next) => {
  const origin = new Origin();
  vi.stubGlobal("localStorage", undefined);
  const store = await origin.tab();
  await store.set("k", "private");
  await origin.advance(1);
  vi.spyOn(indexedDB, "open").mockImplementationOnce(fail);
  vi.spyOn(indexedDB, "deleteDatabase").mockImplementation(fail);
  await (next ? store.init(next) : store.logout());
  expect(await dump()).toContain("private");
  expect(store.status.storageError).toContain("UnknownError");
  await origin.advance(250);
  expect(store.status.storageError).toBeUndefined();
  expect(await dump()).not.toMatch(/private|ann/);
  expect(store.status.session).toBe(next);
});

test("login record of format 1 ends an earlier session before it sends again", async () => {
  const origin = new Origin();
  const send = vi.fn(offline.send);
  const store = await origin.tab({ send });
  await store.mutate("k", "hers");
  await origin.settle();
  localStorage.setItem("weft:shop", format2.LOGIN);
  await origin.advance(250);
  expect([store.status.session, await store.restoreSession()]).toEqual([undefined, "bob"]);
  await origin.settle();
  expect(send).toHaveBeenCalledOnce();
});

test("record of a user's return discards the writes of that user's earlier session", async () => {
  const origin = new Origin();
  await (await origin.tab(offline)).mutate("k", "hers");
  await origin.close();
  localStorage.setItem("weft:shop", format2.RETURN);
  const onDiscard = vi.fn();
  const store = origin.store({ ...offline, onDiscard });
  expect(await origin.finish(store.restoreSession())).toBe("ann");
  expect([store.status.pendingWrites, onDiscard.mock.calls.length]).toEqual([0, 1]);
});

test("login that fits into neither storage does not restore the earlier user", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  vi.spyOn(localStorage, "setItem").mockImplementationOnce(fail);
  vi.spyOn(indexedDB, "open").mockImplementationOnce(fail);
  await store.init("a longer name");
  await origin.close();
  expect(await origin.store().restoreSession()).toBeUndefined();
});

test("open tab does not make its session restorable after the site's data is cleared", async () => {
  const origin = new Origin();
  const store = await origin.tab();
  localStorage.clear();
  await result(indexedDB.deleteDatabase("weft:shop"));
  await origin.advance(250);
  expect(store.status.storage).toBe("indexeddb");
  expect(await origin.store().restoreSession()).toBeUndefined();
});

test.each([["text"], [new Date(0)], [[undefined]], [{ ratio: NaN }], [1n], [Uint8Array.of(1)]])(
  "full database is not rebuilt while it holds a queued write: %o",
  async (value) => {
    const origin = new Origin();
    const store = await origin.tab<unknown>(offline);
    await store.mutate("k", value);
    const free = origin.fillQuota();
    await origin.finish(store.set("other", 1));
    await origin.close();
    free();
    localStorage.clear();
    expect((await origin.tab<unknown>(offline)).peek("k")?.value).toStrictEqual(value);
  },
);

test.each([
  ["ann", 1],
  ["bob", 0],
])("interrupted rebuild leaves %s %i writes, and no backup", async (user, pendingWrites) => {
  const origin = new Origin();
  localStorage.setItem(...format2.BACKUP);
  const store = origin.store(offline);
  await store.init(user);
  expect(store.status).toMatchObject({ storage: "indexeddb", pendingWrites });
  expect(localStorage.getItem(format2.BACKUP[0])).toBe("[]");
});

/** Loads the page anew with the fixtures' schema, and returns its status after `call`. */
async function visit(origin: Origin, call: (store: Store<string>) => Promise<unknown>) {
  const store = origin.store({ ...offline, schema: 3 });
  await call(store);
  const { status } = store;
  await origin.close();
  return status;
}

const restore = (store: Store<string>) => store.restoreSession();
const signIn = (store: Store<string>) => store.init("ann");
const REFUSED = {
  session: undefined,
  storageError: "cannot confirm the stored session; call init",
};
const RESTORED = { session: "ann", storageError: undefined, pendingWrites: 1 };

test("session of format 1 is not restored until init confirms it", async () => {
  const origin = new Origin();
  await createFixture(1);
  expect(await visit(origin, restore)).toMatchObject(REFUSED);
  // A reload says nothing about the user, even if the record of the migration is lost.
  expect(await visit(origin, restore)).toMatchObject(REFUSED);
  localStorage.clear();
  expect(await visit(origin, restore)).toMatchObject(REFUSED);
  await visit(origin, signIn);
  expect(await visit(origin, restore)).toMatchObject(RESTORED);
});

test("init that migrates format 1 does not confirm its session, but the next does", async () => {
  const origin = new Origin();
  await createFixture(1);
  expect(await visit(origin, signIn)).toMatchObject(RESTORED);
  expect(await visit(origin, restore)).toMatchObject(REFUSED);
  await visit(origin, signIn);
  expect(await visit(origin, restore)).toMatchObject(RESTORED);
});

test.each([0, 30])("stored migration record holds until init, %i days later", async (days) => {
  const origin = new Origin();
  await createFixture(2);
  localStorage.setItem(...format2.UPGRADE);
  await origin.advance(days * 86_400_000);
  expect(await visit(origin, restore)).toMatchObject(REFUSED);
  await visit(origin, signIn);
  expect(await visit(origin, restore)).toMatchObject(RESTORED);
});

test("stored migration record holds until init without IndexedDB too", async () => {
  const origin = new Origin();
  vi.stubGlobal("indexedDB", undefined);
  await visit(origin, signIn);
  localStorage.setItem(...format2.UPGRADE);
  expect((await visit(origin, restore)).session).toBeUndefined();
  await visit(origin, signIn);
  expect((await visit(origin, restore)).session).toBe("ann");
});
