// Drives the page in Chromium or Firefox, and records everything that it must never do.

import assert from "node:assert/strict";
import process from "node:process";

import axe from "axe-core";
import { chromium, firefox } from "playwright-core";

import { TIMEOUT_MS, eventually } from "./wait.js";

export const SCREENS = ["Overview", "Peers", "Propagation", "Caches", "Regions", "Trace", "Doctor"];

export function launch() {
  if (process.env.TEST_BROWSER === "firefox") {
    // This channel drives an unmodified Firefox, over WebDriver BiDi. Playwright 1.66 needs
    // `emulation.setMediaFeaturesOverride` for that, which Firefox 153 lacks.
    const options = { channel: "moz-firefox", executablePath: process.env.FIREFOX };
    return firefox.launch({ ...options, timeout: TIMEOUT_MS });
  }
  const args = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--no-first-run",
  ];
  return chromium.launch({ executablePath: process.env.CHROMIUM, args, timeout: TIMEOUT_MS });
}

/** One tab, with its own storage. */
export class Tab {
  #requests = [];
  /** Uncaught exceptions and violations of the content security policy. */
  #faults = [];

  static async open(browser, url, options = {}) {
    const tab = new Tab();
    const context = await browser.newContext({
      viewport: { width: 1280, height: 800 },
      ...options,
    });
    context.setDefaultTimeout(TIMEOUT_MS);
    context.on("request", (request) => tab.#requests.push(request));
    context.on("weberror", (error) => tab.#faults.push(error.error().stack));
    context.on("console", (message) => {
      if (/Content Security Policy|Trusted/.test(message.text())) {
        tab.#faults.push(message.text());
      }
    });
    tab.page = await context.newPage();
    tab.base = new URL(".", url).href;
    await tab.page.goto(url);
    return tab;
  }

  /** Follows a link in the sidebar. */
  async show(screen) {
    await this.page.locator("nav a", { hasText: screen }).click();
    await this.expect("h1", [screen]);
  }

  click(label) {
    return this.page.locator("button").getByText(label, { exact: true }).click();
  }

  /** Waits until the elements have these texts, or until a pattern matches their joined text. */
  expect(selector, expected) {
    const read = async () => {
      const texts = await this.page.locator(selector).allTextContents();
      return expected instanceof RegExp ? texts.join("\n") : texts;
    };
    return eventually(read, expected);
  }

  /** Returns the text of every cell in a table's body, by the first line of the row's header. */
  async table(selector) {
    const rows = await this.page
      .locator(`${selector} tbody tr`)
      .evaluateAll((rows) =>
        rows.map(({ cells: [header, ...cells] }) => [
          header.firstChild.textContent,
          cells.map((cell) => cell.textContent),
        ]),
      );
    return Object.fromEntries(rows);
  }

  async trace(namespace, key) {
    await this.show("Trace");
    await this.page.locator(".field-namespace input").fill(namespace);
    await this.page.locator(".field-key input").fill(key);
    await this.page.keyboard.press("Enter");
    await this.expect(".actions .badge", ["tracing"]);
  }

  /** Fails on any serious or critical finding of axe-core, in either theme. */
  async assertAccessible() {
    if (!(await this.page.evaluate(() => "axe" in window))) {
      await this.page.evaluate(axe.source);
    }
    // Only colours differ between the themes, so the other rules run once.
    for (const [colorScheme, options] of [
      ["dark", { runOnly: ["color-contrast", "link-in-text-block"] }],
      ["light", {}],
    ]) {
      await this.page.emulateMedia({ colorScheme });
      const run = async (options) =>
        (await window.axe.run({ ...options, resultTypes: ["violations"] })).violations;
      const findings = (await this.page.evaluate(run, options))
        .filter(({ impact }) => impact === "serious" || impact === "critical")
        .flatMap(({ id, nodes }) =>
          nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`),
        );
      const place = `${this.page.url()} in the ${colorScheme} theme`;
      assert.ok(findings.length === 0, [place, ...findings.slice(0, 5)].join("\n"));
    }
  }

  /** Fails if the page scrolls sideways. @param {string} message */
  async assertFits(message) {
    const overflow = () =>
      document.documentElement.scrollWidth - document.documentElement.clientWidth;
    assert.equal(await this.page.evaluate(overflow), 0, message);
  }

  /** Fails if text became an element, a style or an invisible character. */
  async assertOnlyText() {
    assert.equal(
      await this.page.locator("#app :is(img:not(.brand img), script, [style])").count(),
      0,
    );
    assert.doesNotMatch(await this.page.locator("#app").innerHTML(), /[\p{Cc}\p{Cf}]/u);
  }

  /** Fails if the page has misbehaved, or has had `secret` in a request or in its storage. */
  async assertConfined(secret) {
    assert.deepEqual(this.#faults, []);
    assert.ok(this.#requests.length > 0);
    for (const request of this.#requests) {
      assert.ok(request.url().startsWith(this.base), request.url());
      const sent = JSON.stringify([request.url(), request.headers(), request.postData()]);
      assert.ok(!secret || !sent.includes(secret), sent);
    }
    const stored = await this.page.evaluate(() => JSON.stringify([sessionStorage, location.href]));
    assert.ok(!secret || !stored.includes(secret), stored);
    assert.deepEqual(await this.page.context().storageState(), { cookies: [], origins: [] });
  }

  close() {
    return this.page.context().close();
  }
}
