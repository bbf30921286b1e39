// Measures how soon the clients of a relay are live again after its only agent has restarted.
//
// The clients are the package's stream reader, in this process. Times are only reported.

import { setTimeout } from "node:timers/promises";

import { watchInvalidations } from "weft-browser/events";

import { Agent } from "../example/agent.js";
import { createBackend } from "../example/backend.js";
import { listen } from "../example/cluster.js";

const CLIENTS = Number(process.env.CLIENTS ?? 500);
const DOWNTIME_MS = Number(process.env.DOWNTIME_MS ?? 0);
const TARGET_MS = 5_000;
const TIMEOUT_MS = 240_000;

/** The type of each client's last event. */
const last = Array.from({ length: CLIENTS }, () => "");

/** @param {string} type */
async function allReceive(type) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (let pending = [...last.keys()]; pending.length > 0; await setTimeout(5)) {
    pending = pending.filter((index) => last[index] !== type);
    if (Date.now() > deadline) {
      throw new Error(`${pending.length} clients did not receive ${type}`);
    }
  }
}

let agent = new Agent("a");
await agent.ready();
const backend = createBackend(agent);
/** @type {(() => void)[]} */
let watches = [];
try {
  // The clients' tokens cover this write, which the restarted agent can never reach.
  await agent.write("ann:todo", { text: "text", version: "1" });
  const url = await listen(backend);
  const headers = { Cookie: `notes-user-${new URL(url).port}=ann` };
  watches = last.map((_, index) =>
    watchInvalidations(`${url}/weft/events`, ({ type }) => (last[index] = type), { headers }),
  );
  await allReceive("ping");
  await agent.stop();
  await allReceive("lost");
  await setTimeout(DOWNTIME_MS);

  const start = performance.now();
  agent = new Agent("a", undefined, agent);
  await Promise.all([agent.ready(), allReceive("ping")]);
  const elapsed = performance.now() - start;
  console.log(`From the restart of the only agent until ${CLIENTS} clients are live`);
  const verdict = elapsed < TARGET_MS ? "met" : "MISSED";
  console.log(`  ${elapsed.toFixed(0)} ms; target, under ${TARGET_MS} ms: ${verdict}`);
} finally {
  watches.forEach((stop) => stop());
  backend.close().closeAllConnections();
  await agent.stop();
}
