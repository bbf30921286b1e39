// Runs the service and its agent in one container, where the platform has no sidecars.

import { spawn } from "node:child_process";

// In its own process group, the agent does not get the service's Ctrl-C.
const agent = spawn("weft", ["agent"], { stdio: "inherit", detached: true });
agent.on("exit", (code) => process.exit(process.exitCode ?? code ?? 1));
try {
  await import("./shop.ts");
} catch (error) {
  console.error(error);
  process.exitCode = 1;
}
// The service has stopped, so the agent can leave the mesh.
agent.kill("SIGTERM");
