// Starts headless Chromium. scripts/test-browser.sh sets its path.

import { chromium } from "playwright-core";

/** Only a failing test waits this long, so the limit allows for a very busy machine. */
export const TIMEOUT_MS = 90_000;

export function launch() {
  const executablePath = process.env.CHROMIUM;
  if (!executablePath) {
    throw new Error("CHROMIUM is not set; run scripts/test-browser.sh");
  }
  return chromium.launch({ executablePath, args: ["--disable-quic"], timeout: TIMEOUT_MS });
}
