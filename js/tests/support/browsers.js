// Starts headless browsers. scripts/test-browser.sh sets their paths.

import { chromium, firefox } from "playwright-core";

import { launchWebKit } from "./webkit.js";

/** Only a failing test waits this long, so the limit allows for a very busy machine. */
export const TIMEOUT_MS = 90_000;
/** vitest.config.js runs the tests that need a browser once with each. */
export const IS_FIREFOX = process.env.WEFT_BROWSER === "firefox";
export const IS_WEBKIT = process.env.WEFT_BROWSER === "webkit";

function launchOptions() {
  const variable = IS_FIREFOX ? "FIREFOX" : "CHROMIUM";
  const executablePath = process.env[variable];
  if (!executablePath) {
    throw new Error(`${variable} is not set; run scripts/test-browser.sh`);
  }
  const options = { executablePath, timeout: TIMEOUT_MS };
  // This channel drives an unmodified Firefox, over WebDriver BiDi. Playwright 1.66 needs
  // `emulation.setMediaFeaturesOverride` for that, which Firefox 153 lacks.
  return {
    ...options,
    ...(IS_FIREFOX ? { channel: "moz-firefox" } : { args: ["--disable-quic"] }),
  };
}

const engine = IS_FIREFOX ? firefox : chromium;

export const launch = () => (IS_WEBKIT ? launchWebKit(TIMEOUT_MS) : engine.launch(launchOptions()));

/**
 * Starts a browser with a temporary profile. Chromium's other contexts keep IndexedDB in memory.
 *
 * @param {Record<string, number>} firefoxUserPrefs
 */
export const launchOnDisk = (firefoxUserPrefs = {}) =>
  engine.launchPersistentContext("", { ...launchOptions(), firefoxUserPrefs });
