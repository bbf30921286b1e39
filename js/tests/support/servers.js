// Starts installed HTTP servers on loopback.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/** @import { ChildProcess } from "node:child_process" */
/** @import { AddressInfo } from "node:net" */

/**
 * Starts a server on a free port, and waits until it listens.
 *
 * @param {number} timeoutMs @param {(port: number) => ChildProcess} start
 */
export async function startServer(timeoutMs, start) {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = /** @type {AddressInfo} */ (probe.address());
  await once(probe.close(), "close");
  const server = start(port);
  await once(server, "spawn");
  const stop = async () => void (server.kill() && (await once(server, "exit")));
  const deadline = performance.now() + timeoutMs;
  while (server.exitCode === null && performance.now() < deadline) {
    const socket = connect(port, "127.0.0.1");
    if (await once(socket, "connect").catch(() => false)) {
      socket.destroy();
      return { url: `http://127.0.0.1:${port}`, stop };
    }
    await sleep(50);
  }
  await stop();
  throw new Error(`${server.spawnfile} did not start`);
}

/**
 * Starts nginx with its default settings.
 *
 * @param {number} timeoutMs @param {(address: string) => string} site Returns the `http` block.
 */
export function startNginx(timeoutMs, site) {
  const directory = mkdtempSync(join(tmpdir(), "weft-nginx-"));
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
  return startServer(timeoutMs, (port) => {
    writeFileSync(
      join(directory, "nginx.conf"),
      `daemon off; master_process off; pid pid; events {} http { access_log off;
      ${paths.map((kind) => `${kind}_temp_path ${kind};`).join("")} ${site(`127.0.0.1:${port}`)} }`,
    );
    const args = ["-p", directory, "-c", "nginx.conf", "-e", "stderr"];
    const nginx = spawn("nginx", args, { stdio: ["ignore", "ignore", "inherit"] });
    return nginx.on("close", () => rmSync(directory, { recursive: true }));
  });
}
