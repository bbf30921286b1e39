// Faults that only Chromium's DevTools protocol can cause: a small quota, and a stopped tab.

import type { Page } from "playwright-core";
import { expect, onTestFinished, test } from "vitest";

import { launch, launchOnDisk } from "./support/browsers.js";
import { Site, seenIn, statusOf } from "./support/site.js";

const browser = { newContext: launchOnDisk };

async function launchPrivate(): Promise<typeof browser> {
  const launched = await launch();
  onTestFinished(() => launched.close());
  return launched;
}

async function startWithQuota(quotaSize: number, source = browser): Promise<Site> {
  const site = await Site.start(source);
  const devTools = await site.context.newCDPSession(await site.open());
  await devTools.send("Storage.overrideQuotaForOrigin", { origin: site.url, quotaSize });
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

test.each([
  ["this version", "on disk", ""],
  ["fc357ba", "on disk", "fc357ba"],
  ["fc357ba", "in a private window", "fc357ba"],
])("quota that %s filled %s evicts entries, and keeps writes", async (_, place, commit) => {
  const site = await startWithQuota(8e6, place === "on disk" ? browser : await launchPrivate());
  const before = await site.tab(commit);
  await before.evaluate(() => store.mutate("a", "kept"));
  await overfill(before);
  await statusOf(before).toMatchObject({ storage: commit ? "memory" : "indexeddb" });
  await before.close();
  const page = await site.tab();
  await page.evaluate(() => store.mutate("b", crypto.getRandomValues(new Uint8Array(65_000))));
  await statusOf(page).toMatchObject({ storage: "indexeddb", pendingWrites: 2 });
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

test("leader that stops without an event is replaced, and follows when it continues", async () => {
  const site = await Site.start(browser);
  const [leader, page] = [await site.tab(), await site.tab()];
  for (const tab of [leader, page]) {
    await tab.evaluate(() => {
      weft.watchInvalidations(
        "/weft/events",
        (event) => "token" in event && seen.push(event.token),
      );
    });
    await seenIn(tab).toContain("t0");
  }
  await page.evaluate(() => store.set("k", "old"));
  const devTools = await site.context.newCDPSession(leader);
  await devTools.send("Debugger.enable");
  const paused = new Promise((resolve) => devTools.once("Debugger.paused", resolve));
  const resumed = leader.evaluate("debugger");
  await paused;

  site.change("k");
  site.verdict = { status: "saved", value: "mine" };
  await page.evaluate(() => store.mutate("note", "mine"));
  await statusOf(page).toMatchObject({ pendingWrites: 0, live: true });
  expect(await page.evaluate(() => store.peek("k")?.stale)).toBe(true);
  await seenIn(page).toContain("t1");

  await devTools.send("Debugger.resume");
  await resumed;
  await seenIn(leader).toContain("t1");
  // One is the store's, and one the watchers'.
  await expect.poll(() => site.streams.size).toBe(2);
  expect(site.received).toEqual(["mine"]);
});
