// Starts `weft agent` processes, and partitions them.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readlinkSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { TIMEOUT_MS, eventually } from "./wait.js";

export const ADMIN_TOKEN = "admin-token-that-no-browser-may-see";
/** scripts/test-dashboard.sh sets the variable when it creates a network namespace. */
export const HAS_OWN_NETWORK = "HOST_NETNS" in process.env;

/** The script copies this file to target/dashboard. */
export const WEFT = fileURLToPath(new URL("../debug/weft", import.meta.url));
const ENV = Object.fromEntries(
  Object.entries(process.env).filter(([name]) => !name.startsWith("WEFT_")),
);
// Each agent has its own loopback address, derived from the process ID, so ports can be fixed.
// They lie below both the ephemeral ports and the ports that other tests reserve.
const [MESH_PORT, GATEWAY_PORT, HTTP_PORT] = [17946, 17947, 17980];
export const hostOf = (index) =>
  `127.${1 + ((process.pid >> 8) % 254)}.${process.pid % 256}.${index + 1}`;

const run = promisify(execFile);

export class Agent {
  #process = null;

  constructor(name, index, flags) {
    this.name = name;
    this.host = hostOf(index);
    this.url = `http://${this.host}:${HTTP_PORT}`;
    const hasBroker = flags.some((flag) => flag.startsWith("--broker="));
    this.flags = [
      `--name=${name}`,
      ...(hasBroker ? [] : [`--bind=${this.host}:${MESH_PORT}`]),
      `--http=${this.host}:${HTTP_PORT}`,
      ...flags,
    ];
  }

  /** Starts the agent, and waits until it serves requests. Without a token, state is public. */
  async start({ hasToken = true } = {}) {
    const env = hasToken ? { ...ENV, WEFT_HTTP_TOKEN: ADMIN_TOKEN } : ENV;
    const child = spawn(WEFT, ["agent", "--log=error", ...this.flags], {
      env,
      stdio: ["ignore", "ignore", "inherit"],
    });
    this.#process = child;
    await eventually(async () => child.exitCode !== null || (await fetch(`${this.url}/livez`)).ok);
    assert.equal(child.exitCode, null, `${this.name} did not start`);
  }

  async kill() {
    const child = this.#process;
    if (child?.kill("SIGKILL")) {
      await once(child, "exit");
    }
  }

  /** Runs a client command against this agent, and returns its JSON output. */
  async command(...args) {
    const env = {
      ...ENV,
      WEFT_AGENT: this.url,
      WEFT_HTTP_TOKEN: ADMIN_TOKEN,
      WEFT_OUTPUT: "json",
      WEFT_TIMEOUT: "60s",
    };
    return JSON.parse((await run(WEFT, args, { env, timeout: TIMEOUT_MS })).stdout);
  }

  /** Sends a GET, or a POST if there is a body, as the administrator. */
  async request(path, body) {
    const headers = { Authorization: `Bearer ${ADMIN_TOKEN}`, "Content-Type": "application/json" };
    const init = body ? { method: "POST", body: JSON.stringify(body) } : {};
    const response = await fetch(this.url + path, { headers, ...init });
    assert.ok(response.ok, `${path} returned ${response.status}`);
    return response.json();
  }

  async signInLink() {
    return (await this.command("dashboard")).url;
  }
}

/**
 * A region `eu` of the named agents. The first three are voters and serve Redis clients, and the
 * second is a gateway to a region `us` of one agent.
 */
export class Cluster {
  #directory = mkdtempSync(join(tmpdir(), "weft-browser-"));

  constructor(names, flags = []) {
    const path = (name) => join(this.#directory, name);
    writeFileSync(path("key"), "5a".repeat(32), { mode: 0o600 });
    const shared = [`--key-file=${path("key")}`, "--separate-regions", ...flags];
    const gateway = `${hostOf(names.length)}:${GATEWAY_PORT}`;
    this.agents = names.map((name, index) => {
      const own = [
        "--region=eu",
        `--zone=zone-${index % 2}`,
        `--seed=${hostOf(index ? 0 : 1)}:${MESH_PORT}`,
      ];
      if (index < 3) {
        own.push(
          `--voters=${names.slice(0, 3)}`,
          `--strong-dir=${path(name)}`,
          `--resp=unix:${path(name)}.sock`,
        );
      }
      if (index === 1) {
        own.push(`--link=us=${gateway}`, "--carry=users");
      }
      return new Agent(name, index, [...shared, ...own]);
    });
    const remote = ["--region=us", "--link=eu", `--gateway=${gateway}`, "--carry=users"];
    this.remote = new Agent("remote", names.length, [...shared, ...remote]);
  }

  async start() {
    await Promise.all([this.remote, ...this.agents].map((agent) => agent.start()));
  }

  async stop() {
    await Promise.all([this.remote, ...this.agents].map((agent) => agent.kill()));
    rmSync(this.#directory, { recursive: true });
  }

  /** Drops every mesh packet between `minority` and the other agents while `action` runs. */
  async partition(minority, action) {
    const isIsolated =
      HAS_OWN_NETWORK && readlinkSync("/proc/self/ns/net") !== process.env.HOST_NETNS;
    assert.ok(isIsolated, "the machine's own firewall must not be changed");
    const iptables = (args) => run("iptables", ["--wait", ...args.split(" ")]);
    const majority = this.agents.filter((agent) => !minority.includes(agent));
    const [left, right] = [minority, majority].map((side) => side.map((agent) => agent.host));
    try {
      await iptables(
        `--append INPUT --protocol udp --source ${left} --destination ${right} --jump DROP`,
      );
      await iptables(
        `--append INPUT --protocol udp --source ${right} --destination ${left} --jump DROP`,
      );
      await action();
    } finally {
      await iptables("--flush INPUT");
    }
  }
}
