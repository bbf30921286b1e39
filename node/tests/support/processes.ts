// Starts child processes, which end with the test's process, and waits for conditions.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

/** Only a failing test waits this long, so the limit allows for a very busy machine. */
const DEADLINE_MS = 90_000;

const running = new Set<Child>();
process.on("exit", () => running.forEach((child) => child.signal("SIGKILL")));

/** Returns a variable that scripts/test-node.sh sets. */
export function setting(name: string): string {
  const value = process.env[name];
  if (!value) {
    throw new Error(`${name} is not set; use scripts/test-node.sh`);
  }
  return value;
}

/** Repeats `check` until it does not throw, and returns its result. */
export async function eventually<T>(check: () => T | Promise<T>): Promise<T> {
  for (const deadline = performance.now() + DEADLINE_MS; ; await setTimeout(50)) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > deadline) {
        throw error;
      }
    }
  }
}

export interface Options {
  /** The only variables besides PATH. */
  env?: Record<string, string> | undefined;
  cwd?: string;
  uid?: number | undefined;
}

export class Child {
  readonly process: ChildProcessWithoutNullStreams;
  stderr = "";
  readonly #lines: AsyncIterator<string, undefined>;
  readonly #closed: Promise<unknown>;

  constructor([program = "", ...args]: string[], { env, ...options }: Options = {}) {
    this.process = spawn(program, args, { ...options, env: { PATH: process.env.PATH, ...env } });
    this.process.stderr.on("data", (data) => (this.stderr += String(data)));
    this.process.stdin.on("error", () => undefined);
    this.#lines = createInterface(this.process.stdout)[Symbol.asyncIterator]();
    this.#closed = once(this.process, "close").finally(() => running.delete(this));
    running.add(this);
  }

  signal(signal: NodeJS.Signals): void {
    this.process.kill(signal);
  }

  /** Sends a line, and returns the next line of output as JSON. */
  async ask<T>(line: string): Promise<T> {
    this.process.stdin.write(`${line}\n`);
    const timer = globalThis.setTimeout(() => this.signal("SIGKILL"), DEADLINE_MS);
    const { value } = await this.#lines.next().finally(() => clearTimeout(timer));
    if (value === undefined) {
      throw new Error(
        `${this.process.spawnargs.join(" ")} has ended: ${this.stderr.slice(-2_000)}`,
      );
    }
    return JSON.parse(value) as T;
  }

  /** Waits for a successful end, and returns the output. */
  async output(): Promise<string> {
    const lines = await Array.fromAsync({ [Symbol.asyncIterator]: () => this.#lines });
    await this.#closed;
    if (this.process.exitCode !== 0) {
      throw new Error(
        `${this.process.spawnargs.join(" ")} has failed: ${lines.join("\n")}${this.stderr}`,
      );
    }
    return lines.join("\n");
  }

  async stop(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    this.signal(signal);
    await this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }
}

export function run(command: string[], options?: Options): Promise<string> {
  return new Child(command, options).output();
}

/** Starts an agent on free ports, and returns it with its HTTP and UDP addresses once it is ready. */
export async function startAgent(
  env: Record<string, string> = {},
  http = "127.0.0.1:0",
): Promise<Child & { address: string; seed: string }> {
  const flags = ["--bind", "127.0.0.1:0", "--http", http, "--log-format", "json"];
  const agent = new Child([setting("WEFT"), "agent", ...flags], { env });
  return eventually(() => {
    const [address, seed] = ["http", "addr"].map(
      (field) => new RegExp(`"${field}":"([^"]+)".*"ready"`, "s").exec(agent.stderr)?.[1],
    );
    if (!address || !seed) {
      throw new Error(`the agent is not ready: ${agent.stderr}`);
    }
    return Object.assign(agent, { address, seed });
  });
}
