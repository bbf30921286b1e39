// A tab that stops without any event, which needs Chromium's debugger.

import { expect, test } from "vitest";

import { launchOnDisk } from "./support/browsers.js";
import { Site, seenIn, statusOf } from "./support/site.js";

test("leader that stops without an event is replaced, and follows when it continues", async () => {
  const site = await Site.start({ newContext: () => launchOnDisk() });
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
