// Runs the example until it is interrupted. scripts/browser-example.sh builds and starts it.

import { startCluster } from "./cluster.js";

const firstPort = Number(process.argv[2] ?? 8081);

try {
  const cluster = await startCluster(firstPort);
  console.log("Open two of these pages, sign in as the same user, and edit a note:");
  for (const { agent, url } of cluster.peers) {
    console.log(`  ${url}  (peer ${agent.name})`);
  }
  console.log("Press Ctrl-C to stop.");
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) {
    process.on(signal, () => void cluster.stop().then(() => process.exit()));
  }
} catch (error) {
  console.error(`Cannot start the example: ${String(error)}`);
  console.error("To use other ports, pass the first one: scripts/browser-example.sh 9081");
  process.exit(1);
}
