// A full quota, in Chromium and Firefox.

import type { Page } from "playwright-core";
import { expect, onTestFinished, test } from "vitest";

import { IS_FIREFOX, launch, launchOnDisk } from "./support/browsers.js";
import { Site, statusOf } from "./support/site.js";

async function startWithQuota(quotaSize: number, place = "on disk"): Promise<Site> {
  const preferences = { "dom.quotaManager.temporaryStorage.fixedLimit": quotaSize / 1_000 };
  const browser = place.startsWith("on disk") ? undefined : await launch();
  onTestFinished(() => browser?.close());
  const site = await Site.start(browser ?? { newContext: () => launchOnDisk(preferences) });
  if (!IS_FIREFOX) {
    const devTools = await site.context.newCDPSession(await site.open());
    await devTools.send("Storage.overrideQuotaForOrigin", { origin: site.url, quotaSize });
  }
  return site;
}

/** Loads 12 MB of random bytes, which cannot be compressed. */
function overfill(page: Page): Promise<void> {
  return page.evaluate(async () => {
    const loader = () => Promise.resolve(crypto.getRandomValues(new Uint8Array(60_000)));
    for (let key = 0; key < 200; key++) {
      await store.load(String(key), loader);
    }
  });
}

test.for<[string, string, string, number?]>([
  ["this version", "on disk", ""],
  ["fc357ba", "on disk", "fc357ba"],
  // In Firefox, this quota leaves no room to upgrade the database. Playwright opens private windows
  // only in Chromium.
  IS_FIREFOX
    ? ["fc357ba", "on disk to the last page", "fc357ba", 2_024_000]
    : ["fc357ba", "in a private window", "fc357ba"],
])("quota that %s filled %s evicts entries, and keeps writes", async ([, place, commit, size]) => {
  const site = await startWithQuota(size ?? 8e6, place);
  const before = await site.tab(commit);
  await before.evaluate(() => store.mutate("a", "kept"));
  await overfill(before);
  await statusOf(before).toMatchObject({ storage: commit ? "memory" : "indexeddb" });
  await before.close();
  const page = await site.tab();
  await page.evaluate(() => store.mutate("b", crypto.getRandomValues(new Uint8Array(65_000))));
  await statusOf(page).toMatchObject({ storage: "indexeddb", pendingWrites: 2 });
});

test("write is accepted when entries have taken the last of the quota", async () => {
  // Chromium frees deleted rows reliably only in a private window.
  const site = await startWithQuota(4e6, IS_FIREFOX ? "on disk" : "in a private window");
  const page = await site.tab();
  await page.evaluate(() => {
    // Loads make room only once in 30 s.
    const now = Date.now();
    Date.now = () => now;
    return store.mutate("a", "kept");
  });
  await overfill(page);
  await page.evaluate(() => store.mutate("b", crypto.getRandomValues(new Uint8Array(65_000))));
  await statusOf(page).toMatchObject({ storage: "indexeddb", pendingWrites: 2 });
});

test("crash while the store makes room loses no queued write", async () => {
  const site = await startWithQuota(8e6);
  const crashing = await site.tab();
  await crashing.evaluate(async () => {
    await store.mutate("a", "kept");
    // Browsers write `localStorage` seconds later, so a crash loses its latest changes.
    Storage.prototype.setItem = () => undefined;
    // The worst moment is just after a deletion of the database.
    const remove = indexedDB.deleteDatabase.bind(indexedDB);
    indexedDB.deleteDatabase = (name) => {
      if (name === "weft:notes") {
        Object.assign(indexedDB, { open: undefined });
      }
      return remove(name);
    };
  });
  await overfill(crashing);
  await crashing.close();
  const page = await site.tab();
  expect(await page.evaluate(() => store.peek("a"))).toMatchObject({ value: "kept" });
  site.verdict = { status: "saved", value: "kept" };
  await statusOf(page).toMatchObject({ storage: "indexeddb", pendingWrites: 0 });
  expect(site.received).toContain("kept");
});

test("value above the quota is cached in memory or rejected, and the store continues", async () => {
  const site = await startWithQuota(1e6);
  const page = await site.tab();
  const large = await page.evaluateHandle(() =>
    Array.from({ length: 64 }, () => crypto.getRandomValues(new Uint8Array(65_536))),
  );
  expect(await large.evaluate((value) => store.mutate("k", value).catch(String))).toMatch(
    /cannot store the write: QuotaExceededError/,
  );
  await statusOf(page).toMatchObject({ storage: "indexeddb", live: true, pendingWrites: 0 });
  await large.evaluate((value) => store.set("k", value));
  await page.evaluate(() => store.mutate("small", "fits"));
  const isStale = () => page.evaluate(() => store.peek("k")?.stale);
  await expect.poll(isStale).toBe(false);
  site.change("k");
  await expect.poll(isStale).toBe(true);
});
