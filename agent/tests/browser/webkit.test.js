// Every screen in WebKit, against real agents. The other tests need more than its driver offers.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster } from "./agents.js";
import { TIMEOUT_MS, eventually } from "./wait.js";
import { launchWebKit } from "./webkit.js";

test("every screen works in WebKit", async (context) => {
  const cluster = new Cluster(["a", "b", "c"], ["--replicated=carts"]);
  context.after(() => cluster.stop());
  const [browser] = await Promise.all([launchWebKit(TIMEOUT_MS), cluster.start()]);
  const window = await browser.newContext();
  context.after(() => window.close().finally(browser.close));
  const errors = [];
  window.on("weberror", (error) => errors.push(error.error()));
  const page = await window.newPage();
  const [a, b] = cluster.agents;
  await page.goto(await a.signInLink());

  /** @param {string} selector @param {RegExp} pattern */
  const expect = (selector, pattern) =>
    eventually(
      () =>
        page.evaluate(
          (it) => document.querySelector(it)?.innerText ?? `no ${it} in ${document.body.innerText}`,
          selector,
        ),
      pattern,
    );
  /** @param {string} label */
  const click = (label) =>
    eventually(() =>
      page.evaluate((label) => {
        const controls = [...document.querySelectorAll("nav a, button:enabled")];
        return !controls.findLast((it) => it.textContent.startsWith(label)).click();
      }, label),
    );

  await expect(".verdict h2", /^Healthy: 3 peers are live/);
  await click("Peers");
  await expect("table[aria-label=Peers]", /(alive\s+current.*){3}/s);
  await click("Propagation");
  await click("Send canaries");
  await expect(".heat", /\d [µm]?s/);
  await click("Caches");
  await expect("table[aria-label=Namespaces]", /carts/);
  await click("Regions");
  await expect(".card:has(.facts)", /^eu ⇄ us\s*connected/);
  await click("Doctor");
  await click("Run checks");
  await expect(".checks", /Canary/);
  await click("Trace");
  await expect("h1", /^Trace/);
  await page.evaluate(() => {
    for (const [field, value] of Object.entries({ namespace: "users", key: "ann" })) {
      const input = document.querySelector(`.field-${field} input`);
      Object.assign(input, { value }).dispatchEvent(new Event("input", { bubbles: true }));
    }
    document.querySelector(".field-key input").form.requestSubmit();
  });
  await expect(".actions .badge", /tracing/);
  await b.request("/v1/invalidate", { namespace: "users", keys: ["ann"], reason: "renamed" });
  await expect(".reason", /renamed/);
  assert.deepEqual(errors, []);
});
