// Tabs with different options or releases share the stream and the queue, in all three browsers.

import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, describe, expect, test } from "vitest";

import { launch } from "./support/browsers.js";
import { RELEASE, Site, seenIn, statusOf } from "./support/site.js";

let browser: Browser;
beforeAll(async () => void (browser = await launch()));
afterAll(() => browser.close());

describe.each([true, false])("with Web Locks: %s", (hasLocks) => {
  async function tabWithout(site: Site, option: string, commit: string): Promise<Page> {
    const page = await site.open({ commit });
    if (!hasLocks) {
      await page.evaluate("delete Navigator.prototype.locks");
    }
    await page.evaluate((option) => {
      store = weft.createStore({ ...options, [option]: undefined });
      return store.init("ann");
    }, option);
    return page;
  }

  test.each([
    ["send", "", ""],
    ["send", RELEASE, ""],
    ["send", "", RELEASE],
    ["events", "", ""],
    ["events", RELEASE, ""],
    ["events", "", RELEASE],
  ])("tab without %s (%j) does not block a tab with it (%j)", async (option, theirs, ours) => {
    const site = await Site.start(browser);
    site.verdict = { status: "saved", value: "saved" };
    // The oldest tab leads with Web Locks, and otherwise the newest.
    await tabWithout(site, option, theirs);
    const page = await tabWithout(site, "", ours);
    await tabWithout(site, option, theirs);
    await page.evaluate(() => store.mutate("k", "mine"));
    await expect
      .poll(() => (site.ping(), page.evaluate(() => store.status)))
      .toMatchObject({ pendingWrites: 0, live: true });
    expect(site.received).toContain("mine");
  });

  test("old tab that only reads the stream works beside one that only sends", async () => {
    const site = await Site.start(browser);
    site.verdict = { status: "saved", value: "saved" };
    const old = await tabWithout(site, "send", RELEASE);
    const page = await tabWithout(site, "events", "");
    await page.evaluate(() => store.mutate("k", "once"));
    await statusOf(page).toMatchObject({ pendingWrites: 0 });
    await expect.poll(() => (site.ping(), site.streams.size)).toBe(1);
    await statusOf(old).toMatchObject({ live: true });
    expect(site.received).toEqual(["once"]);
  });

  test.each([
    [RELEASE, ""],
    ["", RELEASE],
  ])("two releases share one stream and one queue (%j, then %j)", async (first, second) => {
    const site = await Site.start(browser);
    const tabs = [await tabWithout(site, "", first), await tabWithout(site, "", second)];
    site.verdict = { status: "saved", value: "saved" };
    for (const [index, tab] of tabs.entries()) {
      await tab.evaluate((value) => store.mutate("k", value), index);
      await expect
        .poll(() => (site.ping(), tab.evaluate(() => store.status)))
        .toMatchObject({ pendingWrites: 0, live: true });
    }
    await expect.poll(() => site.streams.size).toBe(1);
    expect(site.received).toEqual(["0", "1"]);
  });
});

test("tab of the release takes no lock from a current tab, and accepts its state", async () => {
  const site = await Site.start(browser);
  const page = await site.tab();
  const holders = () => page.evaluate(async () => (await navigator.locks.query()).held);
  const before = await holders();
  const old = await site.tab(RELEASE);
  await old.evaluate(() => store.subscribe("k", () => seen.push("changed")));
  await page.evaluate(() => store.set("k", "new"));
  await seenIn(old).toContain("changed");
  expect(await holders()).toEqual(before);
});
