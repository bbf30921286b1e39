// Faults of loads, tabs and the database, in all three browsers.

import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, expect, test } from "vitest";

import { launch } from "./support/browsers.js";
import { snippet } from "./support/guide.js";
import { RELEASE, Site, breakStorage, keepLoginRecord, seenIn, statusOf } from "./support/site.js";

let browser: Browser;
beforeAll(async () => void (browser = await launch()));
afterAll(() => browser.close());

const READ_EXAMPLE = `
const userId = "ann";
const show = (value, stale) => seen.push(stale ? "stale " + value : value);
const showError = (error) => seen.push(String(error));
${snippet("store.subscribe(")}
globalThis.store = store;
store.subscribe("marker", () => seen.push("marker"));`;

/** Runs the guide's first example until it shows version 0. */
async function openReadExample(site: Site): Promise<Page> {
  await site.tab();
  const page = await site.open({ script: READ_EXAMPLE });
  (await site.nextLoad())();
  await seenIn(page).toContain(0);
  return page;
}

test("busy key advances although every load is overtaken, with one load at a time", async () => {
  const site = await Site.start(browser);
  const page = await openReadExample(site);
  site.change("ann:todo");
  for (let round = 0; round < 5; round++) {
    const [respond, version] = [await site.nextLoad(), site.version];
    await page.evaluate(() => (seen = []));
    site.change("ann:todo");
    site.change("ann:todo", "marker");
    await seenIn(page).toContain("marker");
    respond();
    await seenIn(page).toContain(`stale ${version}`);
  }
  (await site.nextLoad())();
  await seenIn(page).toContain(site.version);
  expect(site.loads).toEqual([]);
});

test("busy key advances with the TanStack Query recipe", async () => {
  const site = await Site.start(browser);
  const script = `
    import * as tanstack from "@tanstack/query-core";
    const queryClient = new tanstack.QueryClient();
    ${snippet("queryClient")}
    globalThis.currentToken = () => token;
    const queryFn = async () => (await fetch("/api/note", { cache: "no-store" })).json();
    const observer = new tanstack.QueryObserver(queryClient, { queryKey: ["ann:todo"], queryFn });
    globalThis.mount = () => void observer.subscribe(({ data }) => seen.push(data));`;
  const page = await site.open({ script });
  const delivery = () =>
    expect.poll(() => page.evaluate("currentToken()")).toBe(`t${site.version}`);
  await delivery();
  await page.evaluate("mount()");
  for (let round = 0; round < 5; round++) {
    const [respond, version] = [await site.nextLoad(), site.version];
    site.change("ann:todo");
    site.change("ann:todo");
    await delivery();
    respond();
    await seenIn(page).toContain(version);
  }
  (await site.nextLoad())();
  await seenIn(page).toContain(site.version);
  expect(site.loads).toEqual([]);
});

test("failed reload is reported and retried, and a deleted note disappears", async () => {
  const site = await Site.start(browser);
  const page = await openReadExample(site);
  site.change("ann:todo");
  (await site.nextLoad())(502);
  await seenIn(page).toContain("Error: status 502");
  await statusOf(page).toMatchObject({ loadError: "Error: status 502" });
  (await site.nextLoad())();
  await seenIn(page).toContain(1);
  await statusOf(page).toMatchObject({ loadError: undefined });
  site.change("ann:todo");
  (await site.nextLoad())(404);
  await seenIn(page).toContain(undefined);
});

test("load that never settles is reported and retried", async () => {
  const page = await (await Site.start(browser)).open();
  await page.evaluate(async () => {
    const store = weft.createStore({ name: "hung", loadTimeout: 50 });
    await store.init("ann");
    const loader = () => new Promise((resolve) => seen.length > 0 && resolve("loaded"));
    const update = (): unknown =>
      store.load("k", loader).then(
        ({ value }) => seen.push(value),
        (error: Error) => seen.push(error.name),
      );
    store.subscribe("k", update);
    update();
  });
  await seenIn(page).toEqual(expect.arrayContaining(["TimeoutError", "loaded"]));
});

test.each(["bob", undefined])("failed change to session %s never restores ann", async (next) => {
  const site = await Site.start(browser);
  const before = await site.tab();
  await before.evaluate(() => Promise.all([store.set("k", "private"), store.mutate("w", "hers")]));
  await keepLoginRecord(site);
  await breakStorage(before);
  await before.evaluate((next) => (next ? store.init(next) : store.logout()), next);
  await before.close();
  const page = await site.open();
  expect(await page.evaluate(() => store.restoreSession())).toBe(next);
  expect(await page.evaluate(() => store.get("k"))).toBeUndefined();
  await statusOf(page).toMatchObject({ pendingWrites: 0 });
  await seenIn(page).toEqual(["logout: hers"]);
});

test("store returns to a database that failed to open, or was deleted", async () => {
  const site = await Site.start(browser);
  const page = await site.open();
  const repair = await breakStorage(page);
  await page.evaluate(() => store.init("ann"));
  await statusOf(page).toMatchObject({ storage: "memory", live: true });
  await repair();
  await statusOf(page).toMatchObject({ storage: "indexeddb", live: true });
  await page.evaluate(async () => {
    await store.mutate("k", "kept");
    await new Promise((resolve) => (indexedDB.deleteDatabase("weft:notes").onsuccess = resolve));
  });
  await statusOf(page).toMatchObject({ storage: "indexeddb", live: true });
  await statusOf(await site.tab()).toMatchObject({ pendingWrites: 1 });
});

test("transaction that another tab never finishes does not block loads", async () => {
  const site = await Site.start(browser);
  const [page, blocker] = [await site.tab(), await site.open()];
  await blocker.evaluate(async () => {
    const request = indexedDB.open("weft:notes");
    await new Promise((resolve) => (request.onsuccess = resolve));
    const rows = request.result.transaction("rows", "readwrite").objectStore("rows");
    await new Promise<void>(function hold(resolve: () => void) {
      rows.count().onsuccess = () => (resolve(), hold(resolve));
    });
  });
  const loaded = await page.evaluate(() => store.load("k", () => Promise.resolve("one")));
  expect(loaded.value).toBe("one");
  await statusOf(page).toMatchObject({ storage: "memory", live: true });
  await blocker.close();
  await statusOf(page).toMatchObject({ storage: "indexeddb", live: true });
});

test("editing tab learns of send errors and discards, or the leader if it has closed", async () => {
  const site = await Site.start(browser);
  const [leader, editor, closed] = [await site.tab(), await site.tab(), await site.tab()];
  await editor.evaluate(() => store.mutate("a", "mine"));
  await closed.evaluate(() => store.mutate("b", "orphan"));
  await closed.close();
  await expect.poll(() => editor.evaluate(() => store.status.sendError)).toMatch("SyntaxError");
  site.verdict = { status: "conflict", value: "theirs" };
  await seenIn(editor).toEqual(["conflict: mine"]);
  await seenIn(leader).toContain("conflict: orphan");
});

const WATCH = `weft.watchInvalidations("/weft/events", (event) => seen.push(event.keys?.[0] ?? event.type))`;

test.each([
  ["watchers", WATCH],
  ["watchers without Web Locks", `delete Navigator.prototype.locks; ${WATCH}`],
  [
    "stores without IndexedDB",
    `delete window.indexedDB;
    const store = weft.createStore({ name: "notes", events: "/weft/events" });
    store.onStatus(({ live }) => live && seen.push("ping"));
    await store.init("ann");
    store.subscribe("k", () => seen.push("k"));`,
  ],
])("six tabs of %s share one stream, also when tabs close", async (_, code) => {
  const site = await Site.start(browser);
  const pages: Page[] = [];
  while (pages.length < 6) {
    pages.push(await site.open({ script: `import * as weft from "weft-browser"; ${code}` }));
    await seenIn(pages.at(-1)!).toContain("ping");
  }
  await expect.poll(() => site.streams.size).toBe(1);
  expect(await pages[0]!.evaluate(async () => (await fetch("/")).status)).toBe(200);
  const [stream] = site.streams;
  await pages.shift()!.close();
  await pages.pop()!.close();
  await expect.poll(() => site.streams.size === 1 && !site.streams.has(stream!)).toBe(true);
  for (const page of pages) {
    await page.evaluate(() => (seen = []));
    await expect.poll(() => (site.change("k"), page.evaluate(() => seen))).toContain("k");
  }
});

test("save and load store no more with a long queue", async () => {
  const page = await (await Site.start(browser)).tab();
  const stored = await page.evaluate(async () => {
    const save = () => store.mutate("note", "x".repeat(20_000));
    await Promise.all(Array.from({ length: 30 }, save));
    let length = 0;
    const put = Reflect.get(IDBObjectStore.prototype, "put");
    IDBObjectStore.prototype.put = function (row, key) {
      length += JSON.stringify(row).length;
      return put.call(this, row, key);
    };
    await save();
    await store.load("other", () => Promise.resolve(1));
    return length;
  });
  // One write has a value and a base.
  expect(stored).toBeGreaterThan(40_000);
  expect(stored).toBeLessThan(45_000);
});

test("database of fc357ba is upgraded under an open tab, and keeps its writes", async () => {
  const site = await Site.start(browser);
  const old = await site.tab("fc357ba");
  await old.evaluate(async () => {
    await store.set("k", "cached");
    await Promise.all(["one", "two"].map((value) => store.mutate("note", value)));
  });
  const page = await site.open();
  await page.evaluate(() => store.init("ann"));
  expect(await page.evaluate(() => store.get("k"))).toMatchObject({ value: "cached" });
  await statusOf(old).toMatchObject({ storage: "memory", live: true });
  await expect(old.evaluate(() => store.mutate("note", "late"))).rejects.toThrow("cannot store");
  await old.close();
  await page.evaluate(() => store.mutate("note", "three"));
  site.verdict = { status: "saved", value: "saved" };
  await statusOf(page).toMatchObject({ storage: "indexeddb", pendingWrites: 0 });
  expect([...new Set(site.received)]).toEqual(["one", "two", "three"]);
});

test("change of session passes between a tab of the release and a current one", async () => {
  const site = await Site.start(browser);
  const [old, page] = [await site.tab(RELEASE), await site.tab()];
  await old.evaluate(() => store.init("bob"));
  await statusOf(old).toMatchObject({ session: "bob", live: true });
  await statusOf(page).toMatchObject({ session: undefined });
  expect(await page.evaluate(() => store.restoreSession())).toBe("bob");
  await page.evaluate(() => store.logout());
  await statusOf(old).toMatchObject({ session: undefined });
});
