// Starts a `weft agent` on loopback, and reads and writes its replicated notes.

import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

export const NAMESPACE = "notes";

const WEFT = process.env.WEFT ?? fileURLToPath(new URL("../../target/debug/weft", import.meta.url));

/** @typedef {{ text: string, version: string }} Note */

export class Agent {
  /** @type {string} Stays on the server. */
  adminToken = randomBytes(24).toString("hex");
  url = "";
  meshAddress = "";
  #process;

  /**
   * @param {string} name @param {Agent} [seed]
   * @param {Agent} [previous] A stopped agent, whose HTTP address and token this one takes.
   */
  constructor(name, seed, previous) {
    this.name = name;
    this.adminToken = previous?.adminToken ?? this.adminToken;
    const http = previous ? new URL(previous.url).host : "127.0.0.1:0";
    const flags = ["--bind=127.0.0.1:0", `--http=${http}`, `--replicated=${NAMESPACE}`];
    const seeds = seed ? [`--seed=${seed.meshAddress}`] : [];
    this.#process = spawn(
      WEFT,
      ["agent", `--name=${name}`, "--log-format=json", ...flags, ...seeds],
      {
        env: { WEFT_HTTP_TOKEN: this.adminToken },
        stdio: ["ignore", "ignore", "pipe"],
      },
    );
  }

  /** Resolves once the agent has joined the mesh. Its log gives the ports that it chose. */
  ready() {
    return new Promise((resolve, reject) => {
      let last = "";
      this.#process.on("error", (error) => reject(new Error(`${error.message}; run cargo build`)));
      this.#process.on("close", () => reject(new Error(`agent ${this.name} stopped: ${last}`)));
      createInterface(this.#process.stderr).on("line", (line) => {
        last = line;
        this.url ||= line.match(/"http":"(.+?)"/)?.[1]?.replace(/^/, "http://") ?? "";
        this.meshAddress ||= line.match(/"peer started".*"addr":"(.+?)"/)?.[1] ?? "";
        if (line.includes('"message":"ready"')) {
          resolve(undefined);
        }
      });
    });
  }

  /** @param {NodeJS.Signals} signal */
  async stop(signal = "SIGKILL") {
    if (this.#process.kill(signal)) {
      await once(this.#process, "exit");
    }
  }

  /**
   * @param {string} key
   * @param {string} [token] The agent first waits until it has the writes that this covers.
   * @returns {Promise<Note | undefined>}
   */
  async read(key, token) {
    const query = new URLSearchParams({
      namespace: NAMESPACE,
      key,
      ...(token && { at_least: token }),
    });
    const reply = await this.request(`/v1/values?${query.toString()}`);
    const { value } = /** @type {{ value?: string }} */ (reply);
    return value === undefined ? undefined : toNote(JSON.parse(value));
  }

  /** @param {string} key @param {Note} note */
  async write(key, note) {
    await this.request("/v1/values/set", {
      namespace: NAMESPACE,
      key,
      value: JSON.stringify(note),
    });
  }

  /**
   * Sends a GET to the admin API, or a POST if there is a body.
   *
   * @param {string} path @param {object} [body] @returns {Promise<unknown>}
   */
  async request(path, body) {
    const response = await fetch(this.url + path, {
      headers: { Authorization: `Bearer ${this.adminToken}`, "Content-Type": "application/json" },
      signal: AbortSignal.timeout(30_000),
      ...(body && { method: "POST", body: JSON.stringify(body) }),
    });
    if (!response.ok) {
      throw new Error(`agent ${this.name} returned ${response.status}: ${await response.text()}`);
    }
    return response.json();
  }
}

/** Returns `undefined` unless `value` is a note. @param {unknown} value */
export function toNote(value) {
  const { text, version } = /** @type {Record<string, unknown>} */ (value ?? {});
  return typeof text === "string" && typeof version === "string" ? { text, version } : undefined;
}
