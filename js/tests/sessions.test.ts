// Logins that a worker, a failing database or a migration can miss, in all three browsers.

import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, expect, test } from "vitest";

import { LOGIN } from "./fixtures/database-2.js";
import { launch } from "./support/browsers.js";
import { RELEASE, Site, breakStorage, keepLoginRecord, seenIn, statusOf } from "./support/site.js";

let browser: Browser;
beforeAll(async () => void (browser = await launch()));
afterAll(() => browser.close());

/** Yields the restored session and its values. */
const RESTORE = `store.restoreSession().then(async (session) =>
  [session, (await store.get("k"))?.value, store.peek("w")?.value].filter(Boolean))`;
const ANN = ["ann", "private", "hers"];

async function close(page: Page): Promise<void> {
  await page.evaluate(() => store.close());
  await expect.poll(() => page.evaluate(() => navigator.locks.query())).toMatchObject({ held: [] });
}

/** Opens a tab in which `ann` has an entry and a queued write. */
async function tabWithData(site: Site, commit = ""): Promise<Page> {
  const page = await site.tab(commit);
  await page.evaluate(() => Promise.all([store.set("k", "private"), store.mutate("w", "hers")]));
  return page;
}

/** Evaluates `expression` in a worker with a store, and then ends the worker. */
async function inWorker(site: Site, expression: string): Promise<unknown> {
  const page = await site.open();
  return page.evaluate(async (script) => {
    const url = URL.createObjectURL(new Blob([script], { type: "text/javascript" }));
    const worker = new Worker(url, { type: "module" });
    const { data } = await new Promise<MessageEvent<unknown>>((done) => (worker.onmessage = done));
    worker.terminate();
    return data;
  }, `import "${site.url}/script.js"; postMessage(await (${expression}));`);
}

const CHANGES = ["store.init('bob')", "store.logout()"];

test.each(CHANGES)("worker does not restore ann after a failed %s in a tab", async (change) => {
  const site = await Site.start(browser);
  const page = await tabWithData(site);
  await breakStorage(page);
  await page.evaluate(change);
  await page.close();
  expect(await inWorker(site, RESTORE)).toEqual([]);
});

test("worker that cannot restore a session says so, and opens it whole with init", async () => {
  const site = await Site.start(browser);
  await tabWithData(site);
  const reason = await inWorker(site, `${RESTORE}.then(() => store.status.storageError)`);
  expect(reason).toMatch("call init");
  expect(await inWorker(site, `store.init("ann").then(() => ${RESTORE})`)).toEqual(ANN);
});

test.each(CHANGES)("tab does not restore ann after a failed %s in a worker", async (change) => {
  const site = await Site.start(browser);
  const page = await tabWithData(site);
  await close(page);
  await keepLoginRecord(site);
  await inWorker(site, `indexedDB.open = indexedDB.deleteDatabase = undefined, ${change}`);
  expect(await page.evaluate(RESTORE)).toEqual(change.includes("bob") ? ["bob"] : []);
  await page.evaluate(() => store.logout());
  await expect.poll(() => page.evaluate(() => caches.keys())).toEqual([]);
});

test("tab does not restore ann if the browser drops the record of a worker's logout", async () => {
  const site = await Site.start(browser);
  const page = await tabWithData(site);
  await close(page);
  await inWorker(site, "indexedDB.open = indexedDB.deleteDatabase = undefined, store.logout()");
  await page.evaluate(async () => (await caches.open("weft:notes")).delete("https://weft.invalid"));
  expect(await page.evaluate(RESTORE)).toEqual([]);
  expect(await page.evaluate(() => store.status.storageError)).toMatch("call init");
  expect(await page.evaluate(`store.init("bob").then(() => ${RESTORE})`)).toEqual(["bob"]);
});

test.each(CHANGES)("failed %s outlasts a crash that loses localStorage", async (change) => {
  const site = await Site.start(browser);
  const page = await tabWithData(site);
  const record = await page.evaluate(() => localStorage.getItem("weft:notes")!);
  await keepLoginRecord(site);
  await breakStorage(page);
  await page.evaluate(change);
  await page.close();
  const next = await site.open();
  // Chromium can take a minute to write `localStorage`.
  await next.evaluate((record) => localStorage.setItem("weft:notes", record), record);
  expect(await next.evaluate(RESTORE)).toEqual(change.includes("bob") ? ["bob"] : []);
});

test("ann is not restored after a failed login in a worker whose clock went back", async () => {
  const site = await Site.start(browser);
  const page = await tabWithData(site);
  await close(page);
  await inWorker(site, `Date.now = () => 1, indexedDB.open = undefined, store.init("bob")`);
  expect(await page.evaluate(RESTORE)).toEqual([]);
  await page.evaluate(() => Promise.all([store.init("bob"), store.close()]));
  expect(await page.evaluate(RESTORE)).toEqual(["bob"]);
});

test.each([
  ["Storage.prototype.getItem = undefined", []],
  ["caches.match = () => Promise.reject(new DOMException('', 'UnknownError'))", []],
  // A browser that denies Cache Storage has no record there.
  ["caches.match = () => Promise.reject(new DOMException('', 'SecurityError'))", ANN],
])("session is restored only if every record can be read: %s", async (fault, restored) => {
  const page = await tabWithData(await Site.start(browser));
  await close(page);
  await page.evaluate(`void (${fault})`);
  expect(await page.evaluate(RESTORE)).toEqual(restored);
});

test.each([...CHANGES, "store.logout(), store.init('ann')"])(
  "write that a failed %s has discarded does not return with ann",
  async (change) => {
    const site = await Site.start(browser);
    const page = await tabWithData(site);
    await breakStorage(page);
    await page.evaluate(change);
    await seenIn(page).toEqual(["logout: hers"]);
    await page.close();
    const next = await site.tab();
    expect(await next.evaluate(RESTORE)).toEqual(["ann"]);
    await next.evaluate(() => Promise.all([store.mutate("w", "new"), store.close()]));
    expect(await (await site.tab()).evaluate(RESTORE)).toEqual(["ann", "new"]);
  },
);

test.each(["tab", "worker"])(
  "worker's failed logout holds when ann returns in a %s",
  async (place) => {
    const site = await Site.start(browser);
    const page = await tabWithData(site);
    await close(page);
    await keepLoginRecord(site);
    await inWorker(site, "indexedDB.open = indexedDB.deleteDatabase = undefined, store.logout()");
    const run = (code: string) => (place === "tab" ? page.evaluate(code) : inWorker(site, code));
    const login = `store.init("ann").then(() => ${RESTORE})`;
    expect(await run(login)).toEqual(["ann"]);
    await run(`Promise.all([store.init("ann"), store.mutate("w", "new"), store.close()])`);
    expect(await run(login)).toEqual(["ann", "new"]);
  },
);

test("writes of a database that was blocked during a logout are still reported", async () => {
  const site = await Site.start(browser);
  const blocker = await tabWithData(site);
  await close(blocker);
  await blocker.evaluate(
    () =>
      new Promise((started) => {
        const request = indexedDB.open("weft:notes");
        request.onsuccess = () => {
          const rows = request.result.transaction("rows", "readwrite").objectStore("rows");
          const keepBusy = (): void => void (rows.count().onsuccess = keepBusy);
          rows.count().onsuccess = () => started(keepBusy());
        };
      }),
  );
  const page = await site.open();
  await page.evaluate(() => store.logout());
  await blocker.close();
  await statusOf(page).toMatchObject({ storageError: undefined });
  await seenIn(page).toContain("logout: hers");
  expect(await page.evaluate(() => seen)).toEqual(["logout: hers"]);
});

test("login record of format 1 is read from Cache Storage", async () => {
  const page = await (await Site.start(browser)).open();
  await page.evaluate(async (record) => {
    Date.now = () => 1;
    await store.init("ann");
    await store.close();
    await (await caches.open("weft:notes")).put("https://weft.invalid/", new Response(record));
  }, LOGIN);
  expect(await page.evaluate(RESTORE)).toEqual(["bob"]);
});

test.each([
  ...CHANGES.map((change) => [change, ""]),
  ...CHANGES.map((change) => [change, RELEASE]),
])("ann is not restored after %s that a migration (by %j) has hidden", async (change, commit) => {
  const site = await Site.start(browser);
  const [old, page] = [await tabWithData(site, "fc357ba"), await site.tab(commit)];
  await close(page);
  await old.evaluate(change);
  await old.close();
  const next = await site.open();
  expect(await next.evaluate(RESTORE)).toEqual([]);
  await next.evaluate(() => Promise.all([store.init("bob"), store.close()]));
  expect(await next.evaluate(RESTORE)).toEqual(["bob"]);
});

test("session of format 1 is refused once, and opens whole with init", async () => {
  const site = await Site.start(browser);
  await close(await tabWithData(site, "fc357ba"));
  const page = await site.open();
  const refused = `${RESTORE}.then((restored) => store.init("ann").then(() => restored))`;
  expect(await page.evaluate(refused)).toEqual([]);
  await statusOf(page).toMatchObject({ live: true, storageError: undefined });
  await close(page);
  expect(await (await site.open()).evaluate(RESTORE)).toEqual(ANN);
  await expect.poll(() => page.evaluate(() => caches.keys())).toEqual([]);
});

test("session that a worker has migrated is refused once", async () => {
  const site = await Site.start(browser);
  await close(await tabWithData(site, "fc357ba"));
  const page = await site.open();
  // A private window of WebKit keeps a cache's entries only while that cache is open somewhere.
  await page.evaluate(`caches.open("upgrade:weft:notes").then((it) => seen.push(it))`);
  await keepLoginRecord(site);
  await inWorker(site, `store.init("ann").then(() => store.close())`);
  expect(await page.evaluate(RESTORE)).toEqual([]);
  await page.evaluate(() => Promise.all([store.init("ann"), store.close()]));
  expect(await page.evaluate(RESTORE)).toEqual(ANN);
});

test("ann's record does not restore her over bob's database of format 1", async () => {
  const site = await Site.start(browser);
  const page = await tabWithData(site);
  await close(page);
  const old = await site.open({ commit: "fc357ba" });
  await old.evaluate(() => Promise.all([store.logout(), store.init("bob"), store.mutate("w", 1)]));
  await close(old);
  expect(await page.evaluate(RESTORE)).toEqual([]);
  await page.evaluate(() => store.init("bob"));
  expect(await page.evaluate(RESTORE)).toEqual(["bob", 1]);
});

test.each(["03dc0ac3", RELEASE])("session of a closed tab of %s is restored", async (commit) => {
  const site = await Site.start(browser);
  await close(await tabWithData(site, commit));
  const page = await site.open();
  expect(await page.evaluate(RESTORE)).toEqual(ANN);
  await close(page);
  expect(await page.evaluate(RESTORE)).toEqual(ANN);
});
