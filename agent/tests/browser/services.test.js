// The figures of each service, compared with what its clients and servers saw. Tests run in order.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, before, describe, test } from "node:test";
import { promisify } from "node:util";

import { Agent, WEFT, hostOf } from "./agents.js";
import { Tab, launch } from "./browser.js";
import { TIMEOUT_MS, eventually } from "./wait.js";

/** @import { ChildProcess } from "node:child_process" */

/** Fixed, like the ports of agents, because the address belongs to this process. */
const BROKER_PORT = "17979";

/** @type {import("playwright-core").Browser} */
let browser;
/** @type {Tab} */
let tab;

before(async () => (browser = await launch()));
after(() => browser?.close());

/** @param {ChildProcess | undefined} child */
async function stop(child) {
  if (child?.kill()) {
    await once(child, "exit");
  }
}

/** @param {string[]} args */
async function redisCli(...args) {
  return (await promisify(execFile)("redis-cli", args, { timeout: TIMEOUT_MS })).stdout.trim();
}

/**
 * Waits until a row has these cells.
 * @param {string} title @param {string} row
 * @param {Record<string, string>} expected Texts by the title of their column.
 */
function expectRow(title, row, expected) {
  const table = `table[aria-label="${title}"]`;
  return eventually(async () => {
    const [, ...columns] = await tab.page.locator(`${table} thead th`).allTextContents();
    const cells = (await tab.table(table))[row];
    return Object.fromEntries(Object.keys(expected).map((it) => [it, cells[columns.indexOf(it)]]));
  }, expected);
}

describe("one agent with every service", () => {
  const directory = mkdtempSync(join(tmpdir(), "weft-browser-"));
  const [socket, config] = ["redis.sock", "weft.toml"].map((name) => join(directory, name));
  const brokerUrl = `redis://${hostOf(1)}:${BROKER_PORT}`;
  const agent = new Agent("a", 0, [
    `--broker=${brokerUrl}`,
    `--config=${config}`,
    `--resp=unix:${socket}`,
    "--resp-maxmemory=1MiB",
    "--voters=a",
    `--strong-dir=${join(directory, "strong")}`,
  ]);
  /** @param {string} command */
  const redis = (command) => redisCli("-s", socket, ...command.split(" "));
  /** @type {Set<string | undefined>} */
  const purged = new Set();
  let isTargetUp = false;
  const target = createServer((request, response) => {
    if (isTargetUp) {
      purged.add(request.url);
    }
    response.writeHead(isTargetUp ? 200 : 503).end();
  });
  /** @type {ChildProcess} */
  let broker;

  async function startBroker() {
    const args = ["--bind", hostOf(1), "--port", BROKER_PORT, "--save", ""];
    broker = spawn("redis-server", args, { cwd: directory, stdio: "ignore" });
    await eventually(() => redisCli("-u", brokerUrl, "PING"), "PONG");
  }

  before(async () => {
    await Promise.all([once(target.listen(0, "127.0.0.1"), "listening"), startBroker()]);
    const url = `http://127.0.0.1:${target.address().port}/{key}`;
    writeFileSync(config, `[[sink]]\nname = "cdn"\nnamespace = "pages"\nurl = "${url}"\n`);
    await agent.start();
    tab = await Tab.open(browser, await agent.signInLink());
  });
  after(async () => {
    await Promise.all([tab?.close(), agent.kill(), stop(broker)]);
    target.close();
    rmSync(directory, { recursive: true });
  });

  test("Redis figures match the commands and INFO, and empty databases are hidden", async () => {
    await eventually(() => redis("-n 10 SET small x"), "OK");
    await redis("-n 2 SETRANGE large 500000 x");
    await redis("-n 2 -r 3 STRLEN large");
    await redis("-n 2 GET absent");
    const [, used] = (await redis("INFO memory")).match(/used_memory:(\d+)/);
    await expectRow("Redis servers", "a", {
      State: "leader",
      Clients: "0",
      Keys: "2",
      "Hit ratio": "75.0%",
      Evicted: "0",
      Memory: `${Math.round(Number(used) / 1024)} KiB of 1 MiB`,
    });
    await tab.show("Caches");
    await tab.expect("[aria-label=Namespaces] .name", ["redis2", "redis10"]);
    await expectRow("Namespaces", "redis2", { Entries: "1", "Hit ratio": "75.0%" });
  });

  test("full Redis database is shown with its remedy, and clears", async () => {
    await tab.show("Overview");
    await redis("SETRANGE excess 600000 x");
    assert.match(await redis("SET k v"), /^OOM/);
    const finding = ".findings li:has-text('-OOM')";
    await tab.expect(finding, /^critical.*full at 1048576 bytes.*raise --resp-maxmemory/);
    await tab.expect(".health", ["unhealthy"]);
    await tab.assertAccessible();
    await redis("DEL excess");
    assert.equal(await redis("SET k v"), "OK");
    await tab.expect(finding, []);
    await tab.expect(".health", ["healthy"]);
  });

  test("Raft figures match the writes and the group's status", async () => {
    for (const key of ["x", "y", "x"]) {
      await agent.command("set", "--strong", "-n", "config", key, "value");
    }
    const { term, bytes } = await agent.request("/v1/strong/status");
    await expectRow("Raft group", "a", {
      State: "leader",
      Term: String(term),
      Keys: "2",
      "Lock requests": "0",
      Size: `${bytes} B`,
    });
  });

  test("sink figures match the requests that its target accepted", async () => {
    await expectRow("Sinks", "cdn", { State: "active" });
    await agent.request("/v1/invalidate", { namespace: "pages", keys: ["x", "y", "z"] });
    await expectRow("Sinks", "cdn", { State: "failing", Delivered: "0", Pending: "3" });
    isTargetUp = true;
    await expectRow("Sinks", "cdn", { Delivered: "3", Pending: "0", Lag: "0 ms" });
    assert.deepEqual(purged, new Set(["/x", "/y", "/z"]));
  });

  test("broker card follows an outage of the broker", async () => {
    await expectRow("Broker", "a", { State: "connected" });
    await stop(broker);
    await expectRow("Broker", "a", { State: "disconnected", "Round trip": "–" });
    const { reconnects } = (await agent.request("/v1/status")).broker;
    await startBroker();
    await expectRow("Broker", "a", { State: "connected", Reconnects: String(reconnects + 1) });
    await tab.assertConfined();
  });
});

test("the demo's most-invalidated key is readable and leads to its trace", async (context) => {
  // With one key in each cache, the traced key is certain to change again.
  const args = "demo --dashboard --peers=2 --rate=20 --keys=1 --kill-every=0 --output=json";
  const demo = spawn(WEFT, args.split(" "), { stdio: ["ignore", "pipe", "inherit"] });
  context.after(() => stop(demo));
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const [ready] = await once(createInterface(demo.stdout), "line", { signal });
  tab = await Tab.open(browser, JSON.parse(ready).url);
  await tab.show("Caches");
  const row = tab.page.locator("tr", { hasText: "user:0" });
  await eventually(async () => {
    await Promise.all([tab.page.waitForResponse(/invalidated/), tab.click("Sample")]);
    await tab.expect("button.primary", ["Sample"]);
    return row.count();
  }, 1);
  await row.getByText("Trace").click();
  await tab.expect("header code.key", ["user:0"]);
  await tab.expect(".lanes tbody .name", ["peer-1", "peer-2"]);
  await tab.expect(".reason", /profile updated/);
  await tab.assertConfined();
});
