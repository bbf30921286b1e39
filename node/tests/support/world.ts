// Runs the package's real code in virtual time, against a model of the agent.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { mock } from "node:test";

import { build } from "esbuild";

import type { Reader } from "../../../js/src/follow.ts";
import type { Agent, Invalidation, StreamRequest } from "../../src/agent.ts";
import type { Client } from "../../src/client.ts";

const STEP_MS = 10;
/** How long the agent keeps the intents of a client without a stream. */
const ABSENCE_MAX_MS = 1_000;
const REPEAT_SECONDS = [1, 2, 4, 8, 16, 34, 36];

/** Replaces text in one source file. */
export type Bug = [file: string, correct: string, faulty: string];

/** Returns a function that starts a process, with its own copy of the package. */
export async function compile(bug?: Bug): Promise<(agent: Agent) => Client> {
  const source = join(import.meta.dirname, "../../src");
  const inject = ({ path }: { path: string }): { contents: string; loader: "ts" } | undefined => {
    if (bug && path === join(source, bug[0])) {
      const text = readFileSync(path, "utf8");
      assert.ok(text.includes(bug[1]), `${bug[0]} no longer has: ${bug[1]}`);
      return { contents: text.replace(bug[1], bug[2]), loader: "ts" };
    }
  };
  const { outputFiles } = await build({
    entryPoints: [join(source, "client.ts")],
    bundle: true,
    packages: "external",
    platform: "node",
    write: false,
    plugins: [{ name: "bug", setup: (it) => it.onLoad({ filter: /\.ts$/ }, inject) }],
  });
  // eslint-disable-next-line @typescript-eslint/no-implied-eval -- it loads a CommonJS module
  const load = new Function("module", "require", outputFiles[0]!.text) as (
    ...args: unknown[]
  ) => void;
  return (agent) => {
    const module = { exports: {} as { Client: typeof Client } };
    load(module, createRequire(import.meta.url));
    return new module.exports.Client(agent);
  };
}

/** Returns seeded random numbers from 0 to below 1. */
export function seeded(seed: number): () => number {
  let state = Math.imul(seed + 1, 0x9e3779b9);
  return () => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) | 0;
    return (Math.imul(state ^ (state >>> 15), 0x85ebca6b) >>> 0) / 2 ** 32;
  };
}

export function sleep(milliseconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

/** Virtual time and randomness, and the mesh's log of invalidations. */
export class World {
  readonly log: Invalidation[] = [];
  readonly warnings: string[] = [];
  #jumped = 0;
  readonly #real = {
    random: Math.random,
    queueMicrotask,
    emitWarning: process.emitWarning.bind(process),
  };

  constructor(seed = 0) {
    mock.timers.enable({ apis: ["setTimeout", "Date"] });
    performance.now = () => Date.now() + this.#jumped;
    Math.random = seeded(seed);
    // Jest's fake timers hold these back, which must not hang an application's tests.
    globalThis.queueMicrotask = () => undefined;
    process.emitWarning = (text) => void this.warnings.push(String(text));
  }

  async advance(milliseconds: number): Promise<void> {
    await new Promise(setImmediate);
    for (let left = milliseconds; left > 0; left -= STEP_MS) {
      mock.timers.tick(STEP_MS);
      await new Promise(setImmediate);
    }
  }

  /** Advances until `work` has settled. */
  async finish<T>(work: Promise<T>): Promise<T> {
    let isSettled = false;
    void Promise.allSettled([work]).then(() => (isSettled = true));
    await this.advance(0);
    for (const deadline = Date.now() + 100_000; !isSettled; await this.advance(STEP_MS)) {
      assert.ok(Date.now() < deadline, "the call has not settled");
    }
    return work;
  }

  /** Moves the clock but not the timers, as when a suspended process reads its sockets first. */
  jump(milliseconds: number): void {
    this.#jumped += milliseconds;
  }

  [Symbol.dispose](): void {
    mock.timers.reset();
    Reflect.deleteProperty(performance, "now");
    Math.random = this.#real.random;
    globalThis.queueMicrotask = this.#real.queueMicrotask;
    process.emitWarning = this.#real.emitWarning;
  }
}

/**
 * An agent as docs/reference/client-protocol.md describes it, with one client process. No other peer
 * takes over its intents, as on a single host.
 */
export class ModelAgent implements Agent {
  readonly address = "model";
  state: "up" | "frozen" | "killed" | "cut off" = "up";
  /** Sent to the next stream that is read, ahead of its events. */
  readonly injected: Uint8Array[] = [];
  connections = 0;
  requests = 0;
  /** The agent does not have the records before this one. */
  #logStart = 0;
  #restarts = 0;
  readonly #log: Invalidation[];
  /** The open intents of each client ID. */
  readonly #intents = new Map<string, Map<number, Invalidation>>();
  readonly #streams = new Set<StreamRequest>();
  #isClientDead = false;

  constructor({ log }: World) {
    this.#log = log;
  }

  restart(): void {
    [this.state, this.#logStart] = ["up", this.#log.length];
    this.#restarts++;
    this.#intents.clear();
  }

  get openIntents(): number {
    return this.#intents.values().reduce((sum, intents) => sum + intents.size, 0);
  }

  /** Ends the client's streams. Nothing that it sends arrives any more. */
  killClient(): void {
    this.#isClientDead = true;
    this.#streams.forEach((stream) => this.#endStream(stream));
  }

  async events(request: StreamRequest, signal: AbortSignal): Promise<Reader> {
    const { namespaces, cursor } = request;
    this.connections++;
    await this.#turn(() => signal.aborted);
    this.#streams.add(request);
    signal.addEventListener("abort", () => this.#endStream(request));
    let position = /^\d+$/.test(cursor) ? Number(cursor) : -1;
    let pingAt = 0;
    const next = (): object | undefined => {
      if (position < this.#logStart) {
        position = this.#log.length;
        return { type: "reset" };
      }
      if (this.state === "up" && position < this.#log.length) {
        const records = this.#log.slice(position, (position = this.#log.length));
        const changes = records
          .filter((it) => namespaces.includes(it.namespace))
          .flatMap(changesOf);
        return { type: "invalidate", changes };
      }
      if (Date.now() >= pingAt) {
        pingAt = Date.now() + 1_000;
        return { type: "ping", may_cache: this.state === "up", problem: this.state };
      }
    };
    const read = async (): ReturnType<Reader["read"]> => {
      let event: object | undefined;
      while (!this.injected[0] && !(event = this.state === "frozen" ? undefined : next())) {
        await this.#turn(() => signal.aborted);
      }
      const text = `id: ${position}\ndata: ${JSON.stringify({ format: 1, ...event })}\n\n`;
      return { value: event ? Buffer.from(text) : this.injected.shift() };
    };
    return { read };
  }

  async invalidate(request: Invalidation, client: string): Promise<void> {
    const { begin = [], end = [], ...invalidation } = request;
    assert.ok(begin.length <= 128 && JSON.stringify(request).length < 4 << 20);
    this.requests++;
    const deadline = Date.now() + 3_000;
    await this.#turn(() => Date.now() > deadline);
    assert.notEqual(this.state, "cut off");
    const intents = this.#intents.getOrInsert(client, new Map());
    for (const { id, ...selection } of begin) {
      intents.set(id, { namespace: request.namespace, ...selection, in_doubt: true });
      void this.#doubtIfAbsent(client);
    }
    if (invalidation.keys || invalidation.all) {
      this.#publish(invalidation);
    }
    end.forEach((id) => intents.delete(id));
    await this.#turn(() => Date.now() > deadline);
  }

  #publish(invalidation: Invalidation): void {
    this.#log.push(invalidation);
    if (invalidation.in_doubt) {
      REPEAT_SECONDS.forEach((seconds) => void this.#repeat(invalidation, seconds));
    }
  }

  #endStream(stream: StreamRequest): void {
    this.#streams.delete(stream);
    void this.#doubtIfAbsent(stream.client);
  }

  async #doubtIfAbsent(client: string): Promise<void> {
    const isPresent = (): boolean => this.#streams.values().some((it) => it.client === client);
    if (isPresent()) {
      return;
    }
    await sleep(ABSENCE_MAX_MS);
    while (this.state === "frozen" || this.state === "cut off") {
      await sleep(STEP_MS);
    }
    if (this.state === "up" && !isPresent()) {
      this.#intents.get(client)?.forEach((intent) => this.#publish(intent));
      this.#intents.delete(client);
    }
  }

  /** Publishes again after a delay, unless the agent has been killed by then. */
  async #repeat(invalidation: Invalidation, seconds: number): Promise<void> {
    const restarts = this.#restarts;
    await sleep(seconds * 1_000);
    while (this.state === "frozen" || this.state === "cut off") {
      await sleep(STEP_MS);
    }
    if (this.state === "up" && this.#restarts === restarts) {
      this.#log.push(invalidation);
    }
  }

  /** Waits until the agent runs. */
  async #turn(hasGivenUp: () => boolean): Promise<void> {
    do {
      await sleep(STEP_MS);
      if (this.#isClientDead) {
        await new Promise(() => undefined);
      }
      if (hasGivenUp() || this.state === "killed") {
        const name = this.state === "killed" ? "Error" : "TimeoutError";
        throw Object.assign(new Error(`the agent is ${this.state}`), { name });
      }
    } while (this.state === "frozen");
  }
}

function changesOf({ namespace, keys = [], tags = [], all }: Invalidation): object[] {
  return all
    ? [{ namespace, kind: "all", texts: [] }]
    : [
        { namespace, kind: "key", texts: keys },
        { namespace, kind: "tag", texts: tags },
      ];
}
