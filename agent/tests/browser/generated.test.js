// The page under a path prefix, against generated responses: large fleets, and exact sequences.

import assert from "node:assert/strict";
import { after, afterEach, before, describe, test } from "node:test";

import { SCREENS, Tab, launch } from "./browser.js";
import { responses } from "./generated.js";
import { StandIn } from "./stand-in.js";
import { eventually } from "./wait.js";

describe("generated fleets", () => {
  let browser;
  let server;
  let tab;

  before(async () => {
    [browser, server] = await Promise.all([launch(), StandIn.start(responses(5, false))]);
    tab = await Tab.open(browser, `${server.url}#code=generated`);
  });
  afterEach(() => tab.assertConfined());
  after(() => Promise.all([browser?.close(), server?.stop()]));

  /** Replaces the responses, and discards the page's state. */
  async function load(responses) {
    server.responses = responses;
    await tab.page.reload();
    return responses["v1/fleet"];
  }

  /** Opens a screen, and makes the request that fills it. */
  async function fill(screen) {
    await tab.show(screen);
    if (screen === "Caches") {
      await tab.click("Sample");
    } else if (screen === "Doctor") {
      await tab.click("Run checks");
      await tab.expect("[aria-label='Keys that differ']", /user:42/);
    } else if (screen === "Trace") {
      await tab.trace("users", "user:42");
    }
    await tab.expect(".empty", []);
  }

  test("every screen is accessible and fits a phone at 50 peers", async () => {
    await load(responses(50, true));
    for (const screen of SCREENS) {
      await fill(screen);
      await tab.assertAccessible();
      await tab.page.setViewportSize({ width: 360, height: 800 });
      await tab.assertFits(screen);
      await tab.page.setViewportSize({ width: 1280, height: 800 });
    }
  });

  test("the header shows the broker, and the overview lists the candidates of sinks", async () => {
    const fleet = await load(responses(5, false));
    fleet.broker = { address: "redis://cache.internal", connected: false };
    const figures = { delivered: 12, pending: 3, gaps: 0 };
    fleet.peers[0].figures.roles.push({ service: "sink cdn", role: "failing", figures });
    await tab.show("Overview");
    await tab.expect(".identity", /Broker redis:\/\/cache.internal \(disconnected\)/);
    await tab.expect("[aria-label='Sinks'] tbody tr", /cdn.*failing.*12.*3/is);
    await tab.assertAccessible();
  });

  test("services show units, and a dash for figures that a peer does not report", async () => {
    const fleet = await load(responses(5, false));
    const figures = { reconnects: 2, dropped: 7 };
    fleet.peers[0].figures.roles.push(
      { service: "link broker", role: "connected", figures: { ...figures, round_trip_us: 1500 } },
      { service: "sink cdn", role: "active", figures: { lag_ms: 2500, set_aside: 4 } },
    );
    fleet.peers[1].figures.roles = [
      { service: "link broker", role: "disconnected", figures },
      {
        service: "redis",
        role: "follower",
        figures: { used_bytes: 2048, max_bytes: 0, evicted: 9 },
      },
      { service: "raft", role: "stopped", figures: {} },
    ];
    server.push();
    await tab.show("Overview");
    for (const [title, peer, cells] of [
      ["Broker of region links", "web-1", "connected|1.5 ms|2|7"],
      ["Broker of region links", "web-2", "disconnected|–|2|7"],
      ["Redis servers", "web-2", "follower|–|–|–|–|9|2 KiB"],
      ["Raft group", "web-2", "stopped|–|–|–|–|–"],
      ["Sinks", "web-1", "web-1|active|–|–|2.5 s|4|–"],
    ]) {
      await tab.expect(`[aria-label="${title}"] tr:has-text("${peer}") td`, cells.split("|"));
    }
    await tab.expect("[aria-label='Broker of region links'] tbody th", ["web-2", "web-1"]);
  });

  test("text from other peers stays text on every screen, and is truncated", async () => {
    const fields =
      /^(cluster|region|zone|verdict|message|remedy|trouble|reason|subject|key|title|detail|version|namespace)$/;
    const spoil = (name, value) =>
      fields.test(name) && typeof value === "string"
        ? `<img src=x>\u001b\u202e\u200b${value}${"x".repeat(5000)}`
        : value;
    await load(JSON.parse(JSON.stringify(responses(5, true)), spoil));
    for (const screen of SCREENS) {
      await fill(screen);
      await tab.expect(".screen", /<img src=x>\\u\{1b\}\\u\{202e\}\\u\{200b\}/);
      await tab.assertOnlyText();
      assert.doesNotMatch(await tab.page.locator("#app").textContent(), /x{1000}/);
      await tab.assertFits(screen);
    }
  });

  test("older and silent peers show unknown figures, and sort last", async () => {
    await load(responses(5, true));
    await tab.show("Peers");
    await tab.click("Missing");
    await tab.expect("tbody th", ["web-4", "web-1", "web-2", "web-3", "web-5"]);
    await tab.click("Missing");
    await tab.expect("tbody th", ["web-1", "web-2", "web-3", "web-4", "web-5"]);
    const rows = await tab.table("[aria-label=Peers]");
    assert.deepEqual(rows["web-3"].slice(0, 2), ["down", "silent 46 s old"]);
    assert.deepEqual(
      [rows["web-5"][1], ...rows["web-5"].slice(5)],
      ["unsupported", ...Array(6).fill("–")],
    );
  });

  test("rows keep their order under the pointer", async () => {
    const fleet = await load(responses(5, true));
    await tab.show("Peers");
    await tab.click("Missing");
    await tab.page.locator("tbody tr").first().hover();
    fleet.peers[1].figures.missing = { "web-1": 99_999 };
    server.push();
    await tab.expect("tbody", /99,999/);
    const order = () => tab.page.locator("tbody th").allTextContents();
    assert.deepEqual(await order(), ["web-4", "web-1", "web-2", "web-3", "web-5"]);
    await tab.page.mouse.move(0, 0);
    await eventually(order, ["web-2", "web-4", "web-1", "web-3", "web-5"]);
  });

  test("heat map groups a large fleet without hiding a fault", async () => {
    await load(responses(120, true));
    await tab.show("Propagation");
    await tab.expect(".zone-row th", ["eu-west-1a", "eu-west-1b", "eu-west-1c"]);
    // Each zone of 40 peers forms 14 groups, and every origin misses the reply of one peer.
    assert.equal(await tab.page.locator(".heat tbody tr").count(), 42);
    assert.equal(await tab.page.locator(".heat td.lost").count(), 42);
  });

  test("trace aligns records across lanes and keeps each lane's order", async () => {
    await load(responses(5, true));
    await fill("Trace");
    await tab.expect(".lanes thead th > :first-child", [
      "web-1/8",
      "Local event",
      "web-1/7",
      "web-1/2",
    ]);
    const lanes = await tab.table(".lanes");
    assert.deepEqual(lanes["web-2"], [
      "apply direct2.400 s",
      "fill refused 1.209 s",
      "apply direct1.200 s",
      "in the log",
      "",
    ]);
    assert.equal(lanes["web-4"][0], "apply repaired from web-22.400 s");
    assert.equal(lanes["web-4"][2], "apply repaired from web-2earlier");
    await tab.expect(".lanes .badge", ["silent", "unsupported"]);
  });

  test("charts share a crosshair that the keyboard moves", async () => {
    await load(responses(5, false));
    await tab.show("Overview");
    await tab.page.locator(".plot").first().press("ArrowLeft");
    await tab.expect(".legend .time", /^(\d\d:\d\d:54)\n\1$/);
  });

  test("one stream is open, and none while paused or hidden", async () => {
    const fleet = await load(responses(5, false));
    const streams = () => server.streams.size;
    // A headless browser never hides a tab.
    const setHidden = (isHidden) =>
      tab.page.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, isHidden);
    await tab.expect(".health", ["healthy"]);
    await eventually(streams, 1);
    await tab.click("Pause");
    await eventually(streams, 0);
    await tab.expect(".health", ["paused"]);
    fleet.health = "degraded";
    await tab.click("Resume");
    await tab.expect(".health", ["degraded"]);
    await setHidden(true);
    await eventually(streams, 0);
    fleet.health = "unhealthy";
    await setHidden(false);
    await tab.expect(".health", ["unhealthy"]);
    assert.equal(streams(), 1);
  });
});
