// Tabs with different options or releases share the stream and the queue, in all three browsers.

import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, describe, expect, test } from "vitest";

import { launch } from "./support/browsers.js";
import { Site, statusOf } from "./support/site.js";

const RELEASE = "03dc0ac3";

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

  test("old tab that only reads the stream takes turns with one that only sends", async () => {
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

  test("tab without events does not interrupt an old tab that is sending", async () => {
    const site = await Site.start(browser);
    const page = await tabWithout(site, "events", "");
    const old = await site.open({ commit: RELEASE });
    if (!hasLocks) {
      await old.evaluate("delete Navigator.prototype.locks");
    }
    // The old tab has a write in flight at every probe, and finishes it after its answer.
    await old.evaluate(() => {
      const channel = new BroadcastChannel("leader:weft:notes");
      const send: typeof options.send = async ({ value }) => {
        await new Promise(
          (done) => (channel.onmessage = ({ data }) => data === "probe" || done(0)),
        );
        seen.push(value);
        return { status: "saved", value };
      };
      store = weft.createStore({ ...options, send });
      return store.init("ann");
    });
    await statusOf(old).toMatchObject({ live: true });
    site.verdict = { status: "saved", value: "saved" };
    await page.evaluate(() => Promise.all([1, 2].map((value) => store.mutate("k", value))));
    await statusOf(page).toMatchObject({ pendingWrites: 0 });
    expect([await old.evaluate(() => seen), site.received]).toEqual([[1, 2], []]);
  });

  test.each(["", "send"])("two releases share one stream (omitted option: %j)", async (option) => {
    const site = await Site.start(browser);
    const old = await tabWithout(site, option, RELEASE);
    await statusOf(old).toMatchObject({ live: true });
    const [first] = site.streams;
    await tabWithout(site, option, "");
    await expect.poll(() => [site.streams.size, site.streams.has(first!)]).toEqual([1, false]);
    await statusOf(old).toMatchObject({ live: true });
    if (!option) {
      site.verdict = { status: "saved", value: "saved" };
      await old.evaluate(() => store.mutate("k", "once"));
      await statusOf(old).toMatchObject({ pendingWrites: 0 });
      expect(site.received).toEqual(["once"]);
    }
  });
});
