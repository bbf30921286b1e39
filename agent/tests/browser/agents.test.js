// The page that the binary serves, against five real agents. The tests run in order, in one tab.

import assert from "node:assert/strict";
import { after, afterEach, before, describe, test } from "node:test";

import { ADMIN_TOKEN, Cluster, HAS_OWN_NETWORK } from "./agents.js";
import { Tab, launch } from "./browser.js";
import { POLICY } from "./stand-in.js";
import { eventually } from "./wait.js";

// Names are printable ASCII without spaces. Keys and reasons can be any text.
const HOSTILE_NAME = `<img/src=x/onerror=alert(1)>"'$(id)`;
const HOSTILE_NAMESPACE = "<script>alert(2)</script>";
const HOSTILE_TEXT = "<img src=x onerror=alert(3)>\u001b[31m\u202eab\u200bc";
const ESCAPED_TEXT = String.raw`<img src=x onerror=alert(3)>\u{1b}[31m\u{202e}ab\u{200b}c`;
const NAMES = ["a", "b", "c", "d", HOSTILE_NAME];

const byPeer = (valueOf) => Object.fromEntries(NAMES.map((name) => [name, valueOf(name)]));

describe("five agents", () => {
  const cluster = new Cluster(NAMES, [`--replicated=${HOSTILE_NAMESPACE}`]);
  const [a, b, , d, hostile] = cluster.agents;
  let browser;
  let tab;

  before(async () => {
    [browser] = await Promise.all([launch(), cluster.start()]);
    tab = await Tab.open(browser, a.url);
  });
  afterEach(async () => {
    await tab.assertOnlyText();
    await tab.assertConfined(ADMIN_TOKEN);
  });
  after(() => Promise.all([browser?.close(), cluster.stop()]));

  /** Waits until the Peers screen shows exactly these peers as down and silent. */
  async function expectDown(names, viewer = tab) {
    await viewer.show("Peers");
    const read = async () => {
      const rows = await viewer.table("[aria-label=Peers]");
      return byPeer((name) => `${rows[name][0]} ${rows[name][1].split(" ")[0]}`);
    };
    await eventually(
      read,
      byPeer((name) => (names.includes(name) ? "down silent" : "alive current")),
    );
    await viewer.expect(".health", [names.length > 0 ? "degraded" : "healthy"]);
  }

  /** Returns the heat map by origin and receiver, with `ok` for any figure. */
  async function heatMap() {
    const rows = await tab.table(".heat");
    const receivers = await tab.page.locator(".heat thead .name").allTextContents();
    return byPeer((origin) =>
      byPeer((name) => rows[origin][receivers.indexOf(name)].replace(/^\d.*/, "ok")),
    );
  }
  const heatMapOf = (cellOf) =>
    byPeer((origin) => byPeer((name) => (name === origin ? "" : cellOf(origin, name))));

  /** Repeats a request, because one on a busy machine may lose a reply. */
  async function repeat(label, path, read, expected) {
    const attempt = async () => {
      const response = tab.page.waitForResponse(`${a.url}/${path}`);
      await tab.click(label);
      await response;
      await tab.expect("button.primary", [label]);
      return read();
    };
    await eventually(attempt, expected);
  }

  test("page without a session shows no state and names the command", async () => {
    assert.equal((await fetch(a.url)).headers.get("Content-Security-Policy"), POLICY);
    await tab.expect(".command", ["weft dashboard"]);
    await tab.expect(".identity", []);
    await tab.assertAccessible();
  });

  test("sign-in link works once, leaves the URL and survives a reload", async () => {
    const link = await a.signInLink();
    await tab.page.goto(link);
    await tab.expect(".identity", /Served by a/);
    assert.equal(tab.page.url(), `${a.url}/#/overview`);
    await tab.page.reload();
    await tab.expect(".identity > span", ["Cluster weft", "Region eu", "Served by a"]);

    const second = await Tab.open(browser, link);
    await second.expect(".problem", /^Cannot sign in/);
    assert.equal(second.page.url(), `${a.url}/#/overview`);
    await second.close();
  });

  test("overview names the Redis leader and the Raft leader", async () => {
    await tab.expect(".verdict h2", ["Healthy: 5 peers are live"]);
    await tab.expect(".zone .name", [HOSTILE_NAME, "a", "c", "b", "d"]);
    const leaders = async () => {
      const { resp } = await a.request("/v1/status");
      const raft = await a.request("/v1/strong/status");
      assert.deepEqual(await tab.page.locator(".leader a").allTextContents(), [
        resp.leader,
        raft.leader,
      ]);
      const tables = ["Redis servers", "Raft group"].map((title) =>
        tab.table(`[aria-label="${title}"]`),
      );
      return (await Promise.all(tables)).map((rows) => Object.keys(rows).sort());
    };
    await eventually(leaders, [NAMES.slice(0, 3), NAMES.slice(0, 3)]);
    await tab.assertAccessible();
  });

  test("peers can be filtered, opened and closed by keyboard", async () => {
    await expectDown([]);
    await tab.assertAccessible();
    const { keyboard } = tab.page;
    const focused = () => tab.page.evaluate(() => document.activeElement.textContent);
    await keyboard.press("Tab");
    await keyboard.type("onerror");
    await tab.expect("tbody th", [HOSTILE_NAME]);
    const tabOnce = () => keyboard.press("Tab").then(focused);
    for (let presses = 0; (await tabOnce()) !== HOSTILE_NAME; presses++) {
      assert.ok(presses < 20, "the row is not in the tab order");
    }
    await keyboard.press("Enter");
    await tab.expect("dialog h2", [HOSTILE_NAME]);
    await tab.expect("dialog tbody th", ["a", "b", "c", "d"]);
    await tab.assertAccessible();
    await keyboard.press("Escape");
    await tab.expect("dialog", []);
    assert.equal(await focused(), HOSTILE_NAME);
    await tab.page.locator("[type=search]").clear();
  });

  test("heat map has a canary round trip for every pair", async () => {
    await tab.show("Propagation");
    await repeat(
      "Send canaries",
      "v1/fleet/canary",
      heatMap,
      heatMapOf(() => "ok"),
    );
    await tab.page.locator("[aria-label='Heat map']").focus();
    await tab.page.keyboard.press("ArrowRight");
    await tab.page.keyboard.press("ArrowRight");
    await tab.expect(".readout", /^<img.* → c: [\d.]+ [µm]?s$/);
    await tab.assertAccessible();
  });

  test("caches lists namespaces and samples hostile tags as text", async () => {
    await tab.show("Caches");
    await eventually(
      async () => (await tab.table("[aria-label=Namespaces]"))[HOSTILE_NAMESPACE][0],
      "5",
    );
    let isSampling = true;
    const load = (async () => {
      while (isSampling) {
        await b.request("/v1/invalidate", { namespace: "users", tags: [HOSTILE_TEXT], acked: 1 });
      }
    })();
    try {
      await repeat(
        "Sample",
        "v1/fleet/invalidated",
        () => tab.page.locator("code.key").allTextContents(),
        [ESCAPED_TEXT],
      );
    } finally {
      isSampling = false;
      await load;
    }
    await tab.assertAccessible();
  });

  test("regions shows the link and its gateway", async () => {
    await tab.show("Regions");
    await tab.expect(".card:has(.facts)", /^eu ⇄ usconnected.*Active gatewayb/);
    await tab.assertAccessible();
  });

  test("trace follows a hostile key and reason to every peer", async () => {
    await tab.trace("products", HOSTILE_TEXT);
    await tab.expect(".lanes tbody .name", [HOSTILE_NAME, "a", "b", "c", "d"]);
    await tab.expect(".lanes .badge", []);
    await tab.expect("header code.key", [ESCAPED_TEXT]);
    await b.request("/v1/invalidate", { namespace: "products", keys: ["another key"] });
    await b.request("/v1/invalidate", {
      namespace: "products",
      keys: [HOSTILE_TEXT],
      reason: HOSTILE_TEXT,
    });
    const firstEvents = async () => {
      const lanes = await tab.table(".lanes");
      return byPeer((name) => lanes[name][0].split(" ")[0]);
    };
    await eventually(
      firstEvents,
      byPeer((name) => (name === "b" ? "publish" : "apply")),
    );
    await tab.expect(".lanes thead .strong", /^b\/\d+$/);
    await tab.expect(".reason", [ESCAPED_TEXT]);
    await tab.assertAccessible();
  });

  test("doctor passes a healthy mesh and shows the latest audit", async () => {
    await tab.show("Doctor");
    await repeat(
      "Run checks",
      "v1/doctor",
      () => tab.page.locator(".check:has-text('Canary') .badge").textContent(),
      "ok",
    );
    await tab.expect(".check .bad", []);
    await tab.expect(".command", ["weft audit"]);
    await a.request("/v1/audit", { namespaces: [HOSTILE_NAMESPACE] });
    await tab.expect("[aria-label='Audited namespaces'] tbody th", [HOSTILE_NAMESPACE]);
    await tab.assertAccessible();
  });

  test("killed peer keeps its row, is diagnosed, and recovers", async () => {
    await hostile.kill();
    await expectDown([HOSTILE_NAME]);
    await tab.show("Overview");
    await tab.expect(".verdict h2", /^Degraded: <img.* down/);
    await tab.expect(".chip.bad", [`${HOSTILE_NAME}down`]);
    await tab.expect(".tile:has-text('Live peers') p", ["4 of 5"]);
    await tab.expect(".events li:has(.bad)", /\$\(id\) is down/);
    await tab.assertOnlyText();
    await tab.show("Doctor");
    await tab.click("Run checks");
    await tab.expect(".checks > li:has(.check .warn) .findings", /<img\/src=x/);
    await tab.expect(".checks .bad", []);
    await tab.assertOnlyText();
    await hostile.start();
    await expectDown([]);
  });

  if (HAS_OWN_NETWORK) {
    test("partition shows as blocks, from both sides, and heals", async () => {
      const minority = [d.name, hostile.name];
      const other = await Tab.open(browser, await d.signInLink());
      await cluster.partition([d, hostile], async () => {
        await expectDown(minority);
        await expectDown(["a", "b", "c"], other);
        await tab.show("Propagation");
        const blocks = (near, far, lost) =>
          minority.includes(near) ? "unknown" : minority.includes(far) ? lost : "ok";
        await repeat(
          "Send canaries",
          "v1/fleet/canary",
          heatMap,
          heatMapOf((origin, receiver) => blocks(origin, receiver, "no reply")),
        );
        await tab.click("Missing records");
        await eventually(
          heatMap,
          heatMapOf((origin, receiver) => blocks(receiver, origin, "unreachable")),
        );
      });
      await eventually(
        heatMap,
        heatMapOf(() => "ok"),
      );
      await expectDown([], other);
      await other.assertConfined(ADMIN_TOKEN);
      await other.close();
    });
  }

  test("page outlives its agent, and continues without the lost session", async () => {
    await tab.show("Peers");
    await a.kill();
    await tab.expect(".notice", /^Disconnected: .* This data is \d+ s old/);
    await tab.expect(".health", ["disconnected"]);
    assert.equal(await tab.page.locator(".stale tbody tr").count(), NAMES.length);
    await a.start({ hasToken: false });
    await tab.expect(".notice", []);
    await tab.show("Doctor");
    await tab.expect(".problem", /session has expired/);
    for (const screen of ["Caches", "Trace", "Doctor"]) {
      await tab.show(screen);
      await tab.expect(".command", ["weft dashboard"]);
    }
  });
});
