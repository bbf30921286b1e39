// Measures the delay from a state change in `GET /v1/members` to the frame that shows it.
//
// Kills and restarts one of five agents. The agent, the browser and this script share a clock. Each
// change is dated by the start of the last poll that did not see it, which gives an upper bound.

import { setTimeout as sleep } from "node:timers/promises";

import { Cluster } from "./agents.js";
import { Tab, launch } from "./browser.js";
import { eventually } from "./wait.js";

const ROUNDS = 10;
const POLL_INTERVAL_MS = 5;

/** Runs in the page. Records each state of the last row, once its frame is painted. */
function recordStates() {
  const cell = document.querySelector("tbody tr:last-child td");
  window.shownAtMs = {};
  new MutationObserver(() => {
    const state = cell.textContent;
    requestAnimationFrame(() => setTimeout(() => (window.shownAtMs[state] = Date.now())));
  }).observe(cell, { subtree: true, characterData: true });
}

/** Polls until the peer's newest generation has the state, and returns when it last did not. */
async function changedAtMs(observer, peer, state) {
  for (let previousMs = Date.now(); ; await sleep(POLL_INTERVAL_MS)) {
    const askedMs = Date.now();
    const { members } = await observer.request("/v1/members");
    if (members.findLast(({ name }) => name === peer.name).state === state) {
      return previousMs;
    }
    previousMs = askedMs;
  }
}

const cluster = new Cluster(["a", "b", "c", "d", "e"]);
const [observer, , , , victim] = cluster.agents;
const browser = await launch();
const delays = [];
try {
  await cluster.start();
  const tab = await Tab.open(browser, await observer.signInLink());
  await tab.show("Peers");
  await tab.expect("tbody .status", Array(5).fill("alive"));
  await tab.page.evaluate(recordStates);
  for (let round = 0; round < ROUNDS; round++) {
    for (const [state, cause] of [
      ["down", () => victim.kill()],
      ["alive", () => victim.start()],
    ]) {
      const beganMs = Date.now();
      const [changedMs] = await Promise.all([changedAtMs(observer, victim, state), cause()]);
      const shownMs = () => tab.page.evaluate((state) => window.shownAtMs[state], state);
      await eventually(async () => (await shownMs()) > beganMs);
      delays.push((await shownMs()) - changedMs);
      console.log(`${state}: ${delays.at(-1)} ms`);
    }
  }
} finally {
  await Promise.all([browser.close(), cluster.stop()]);
}
delays.sort((a, b) => a - b);
console.log(
  `${delays.length} changes: median ${delays[delays.length >> 1]} ms, maximum ${delays.at(-1)} ms`,
);
