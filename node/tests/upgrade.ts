// A fleet of agents and Rust, Python and Node.js workers is upgraded from the release under writes,
// one process at a time, and one host is then rolled back. The workers cache a PostgreSQL table
// without expiry, and the agents replicate a namespace.
//
// scripts/compat.sh builds both versions and runs this file, so its name lacks `.test`.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, suite, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import pg from "pg";

import { postgresUrl, startPostgres } from "./support/fleet.ts";
import { Child, eventually, run, setting } from "./support/processes.ts";

/** The directories of the two versions. */
const RELEASED = setting("WEFT_RELEASED");
const CURRENT = setting("WEFT_CURRENT");

const HOSTS = ["127.0.0.11", "127.0.0.12"];
/** The workers of each host. The Python workers share a runtime directory across versions. */
const LANGUAGES = ["Rust", "Python", "Python", "Node.js"] as const;
/** The pause between the writes of one process. */
const PACE_MS = 100;
/**
 * Each worker changes its own rows in turn. A second write to a row would hide the loss of the first
 * one's invalidation, so the rows last for 10 s, which is longer than a restart.
 */
const ROWS_PER_WORKER = 100;
/** The writes that each process must complete before and after a restart: one of each kind. */
const WRITES_MIN = 2;
/** No worker writes this row, so a cache loses it only by being emptied. */
const UNCHANGED_ROW = 0;

const directory = mkdtempSync(join(tmpdir(), "weft-"));
const db = new pg.Pool({ connectionString: postgresUrl(directory) });
const started = new AsyncDisposableStack();
const key = randomBytes(32).toString("hex");
const token = randomBytes(16).toString("hex");

/** The number of committed writes of each row, according to the workers' replies. */
const versions = Array<number>(1 + HOSTS.length * LANGUAGES.length * ROWS_PER_WORKER).fill(0);
const rows = [...versions.keys()];
/** The replicated keys that an agent has acknowledged. Each is its own value. */
const replicatedKeys: string[] = [];

/** Only the Node.js workers report `errors` and `bypasses`. */
interface Reply {
  versions: number[];
  loads: number;
  errors?: string[];
  bypasses?: number;
}

interface Member {
  readonly name: string;
  /** Starts the process from a version's directory, after stopping its predecessor gracefully. */
  deploy(build: string): Promise<void>;
  /** Makes the next write, and returns whether it was acknowledged. */
  write(): Promise<boolean>;
}

class Agent implements Member {
  readonly name: string;
  readonly ip: string;
  /** The system chooses the ports of the first process, and its successors keep them. */
  addresses: { mesh: string; http: string } | undefined;
  #child: Child | undefined;
  #build = RELEASED;
  #writes = 0;

  constructor(ip: string) {
    this.name = `the agent on ${ip}`;
    this.ip = ip;
  }

  async deploy(build: string): Promise<void> {
    await this.#child?.stop("SIGTERM");
    assert.equal(this.#child?.process.exitCode ?? 0, 0, this.#child?.stderr);
    const { mesh = `${this.ip}:0`, http = `${this.ip}:0` } = this.addresses ?? {};
    const flags = [
      `--name=${this.ip}`,
      `--http=${http}`,
      "--replicated=carts",
      "--log-format=json",
    ];
    const env = { ...meshSettings(), WEFT_BIND: mesh, WEFT_HTTP_TOKEN: token };
    const child = started.use(new Child([join(build, "weft"), "agent", ...flags], { env }));
    this.#child = child;
    this.#build = build;

    const logged = (field: string): string =>
      new RegExp(`"${field}":"([^"]+)"`).exec(child.stderr)?.[1] ?? assert.fail(child.stderr);
    this.addresses ??= await eventually(() => ({ mesh: logged("addr"), http: logged("http") }));
    await eventually(() => this.weft("wait", "--ready"));
  }

  async write(): Promise<boolean> {
    const key = `${this.ip}/${this.#writes++}`;
    const response = await fetch(`http://${this.addresses!.http}/v1/values/set`, {
      method: "POST",
      headers: { Authorization: `Bearer ${token}`, "Content-Type": "application/json" },
      body: JSON.stringify({ namespace: "carts", key, value: key }),
    }).catch(() => undefined);
    await response?.body?.cancel();
    if (response?.ok) {
      replicatedKeys.push(key);
    }
    return response?.ok ?? false;
  }

  weft(...args: string[]): Promise<string> {
    return run([join(this.#build, "weft"), ...args], { env: { WEFT_AGENT: this.addresses!.http } });
  }
}

class Worker implements Member {
  readonly name: string;
  readonly language: (typeof LANGUAGES)[number];
  readonly agent: Agent;
  /** How often the cache has missed the unchanged row since the last check. */
  unchangedMisses = 0;
  readonly #number: number;
  #child: Child | undefined;
  #writes = 0;
  /** A worker takes one command at a time, and is replaced between two of them. */
  #queue: Promise<unknown> = Promise.resolve();

  constructor(language: Worker["language"], agent: Agent, number: number) {
    this.name = `${language} worker ${number} on ${agent.ip}`;
    this.language = language;
    this.agent = agent;
    this.#number = number;
  }

  deploy(build: string): Promise<void> {
    return this.#enqueue(async () => {
      // The others leave the mesh at the end of their input.
      if (this.language === "Node.js") {
        await this.#child?.stop("SIGTERM");
      } else {
        this.#child?.process.stdin.end();
        await this.#child?.output();
      }
      const rust = { ...meshSettings(), WEFT_BIND: `${this.agent.ip}:0` };
      const python = {
        ...meshSettings(),
        WEFT_BIND: this.agent.ip,
        WEFT_RUNTIME_DIR: directory,
        PYTHONPATH: join(build, "python"),
      };
      const client = { WEFT_AGENT: this.agent.addresses!.http };
      const { command, settings } = {
        Rust: { command: [join(build, "node-peer")], settings: rust },
        Python: { command: [setting("WEFT_PYTHON"), "worker.py"], settings: python },
        "Node.js": { command: [process.execPath, "worker.ts"], settings: client },
      }[this.language];
      const env = { ...settings, DATABASE_URL: postgresUrl(directory) };
      this.#child = started.use(new Child(command, { cwd: join(build, "app"), env }));
    });
  }

  async write(): Promise<boolean> {
    const turn = this.#writes++;
    const rowOf = (worker: Worker): number =>
      1 + worker.#number * ROWS_PER_WORKER + (worker.#writes % ROWS_PER_WORKER);
    // These reads race with the other workers' writes, also while this cache is new.
    await this.send("read", workers.map(rowOf));
    const row = rowOf(this);
    const { errors: [error] = [] } = await this.send(turn % 2 ? "write" : "write-tag", [row]);
    // While its agent is away, a Node.js worker can refuse a write, or delay the invalidation.
    assert.ok([undefined, "WEFT_NOT_WRITTEN", "WEFT_UNDELIVERED"].includes(error), error);
    if (error !== "WEFT_NOT_WRITTEN") {
      versions[row]!++;
    }
    return error === undefined;
  }

  send(command: string, ids: number[]): Promise<Reply> {
    return this.#enqueue(() => this.#child!.ask([command, ...ids].join(" ")));
  }

  #enqueue<T>(task: () => Promise<T>): Promise<T> {
    const result = this.#queue.then(task);
    this.#queue = result;
    return result;
  }
}

const agents = HOSTS.map((ip) => new Agent(ip));
const workers = agents.flatMap((agent, host) =>
  LANGUAGES.map((language, index) => new Worker(language, agent, host * LANGUAGES.length + index)),
);
const members: Member[] = [...agents, ...workers];

function meshSettings(): Record<string, string> {
  const seeds = agents.flatMap((agent) => agent.addresses?.mesh ?? []);
  return { WEFT_KEY: key, WEFT_SEED: seeds.join(",") };
}

function membersOf(agent: Agent): Member[] {
  return [agent, ...workers.filter((worker) => worker.agent === agent)];
}

/** Makes a change while every member writes. */
async function underWrites(change: () => Promise<void>): Promise<void> {
  const acknowledged = new Map<Member, number>();
  let isWriting = true;
  const keepWriting = async (member: Member): Promise<void> => {
    for (; isWriting; await setTimeout(PACE_MS)) {
      if (await member.write()) {
        acknowledged.set(member, (acknowledged.get(member) ?? 0) + 1);
      }
    }
  };
  const progress = (): Promise<void> => {
    acknowledged.clear();
    return eventually(() => {
      for (const member of members) {
        assert.ok((acknowledged.get(member) ?? 0) >= WRITES_MIN, `${member.name} cannot write`);
      }
    });
  };
  const changed = progress().then(change).then(progress);
  await Promise.all([...members.map(keepWriting), changed.finally(() => (isWriting = false))]);
}

async function storedVersions(): Promise<number[]> {
  const result = await db.query<{ version: number }>("SELECT version FROM users ORDER BY id");
  return result.rows.map((row) => row.version);
}

/** Asserts that a worker serves every row as a hit, with the database's value. */
async function assertCached(worker: Worker): Promise<void> {
  const changing = await worker.send("read", rows.slice(UNCHANGED_ROW + 1));
  const unchanged = await worker.send("read", [UNCHANGED_ROW]);
  worker.unchangedMisses += unchanged.loads - (unchanged.bypasses ?? 0);
  const served = [...unchanged.versions, ...changing.versions];
  const stored = await storedVersions();
  const stale = rows.filter((row) => served[row] !== stored[row]);
  assert.ok(stale.length === 0, `${worker.name} has stale rows: ${stale.join()}`);
  assert.equal(changing.loads + unchanged.loads, 0, `${worker.name} does not cache`);
}

async function assertReplicated(agent: Agent): Promise<void> {
  const lines = new Set((await agent.weft("dump", "--namespace=carts")).split("\n"));
  const lost = replicatedKeys.filter((key) => !lines.has(`${key}\t${key}`));
  assert.ok(lost.length === 0, `${agent.name} lacks acknowledged keys: ${lost.join()}`);
}

/** Waits until no cache or replica is behind. Every worker then has every row for the next stage. */
async function assertNothingIsLost(): Promise<void> {
  assert.deepEqual(await storedVersions(), versions);
  await Promise.all([
    ...workers.map((worker) => eventually(() => assertCached(worker))),
    ...agents.map((agent) => eventually(() => assertReplicated(agent))),
  ]);
}

async function replace(member: Member, build: string): Promise<void> {
  workers.forEach((worker) => (worker.unchangedMisses = 0));
  await underWrites(() => member.deploy(build));
  await assertNothingIsLost();

  // Emptying a cache would also hide a lost invalidation. Only these workers have a reason to.
  const isAffected = (worker: Worker): boolean =>
    worker === member || (worker.language === "Node.js" && worker.agent === member);
  const emptied = workers.filter((worker) => worker.unchangedMisses > 0 && !isAffected(worker));
  assert.deepEqual(
    emptied.map((worker) => worker.name),
    [],
    "caches were emptied",
  );
}

suite("a fleet of the release (needs root)", () => {
  before(async () => {
    started.defer(() => rmSync(directory, { recursive: true }));
    await startPostgres(started, directory, db);
    await db.query(`
      CREATE TABLE users (id integer PRIMARY KEY, version integer NOT NULL DEFAULT 0);
      INSERT INTO users SELECT generate_series(0, ${rows.length - 1})`);
    for (const member of members) {
      await member.deploy(RELEASED);
    }
    await assertNothingIsLost();
  });
  after(() => started.disposeAsync());

  // A failed stage ends the test, because each one starts from the state that the last one left.
  test("is upgraded, and one host is rolled back, with nothing lost", async (context) => {
    for (const member of agents.flatMap(membersOf)) {
      context.diagnostic(`upgrading ${member.name}`);
      await replace(member, CURRENT);
    }
    for (const member of membersOf(agents[0]!).reverse()) {
      context.diagnostic(`rolling back ${member.name}`);
      await replace(member, RELEASED);
    }
    // An application can also be upgraded before its agent.
    const early = workers.find((worker) => worker.language === "Node.js")!;
    context.diagnostic(`upgrading ${early.name} beside an agent of the release`);
    await replace(early, CURRENT);
    const changes = versions.reduce((sum, count) => sum + count);
    context.diagnostic(
      `${changes} writes of rows, and ${replicatedKeys.length} of replicated keys`,
    );
  });

  test("fails the check if an invalidation is withheld", async () => {
    await db.query("UPDATE users SET version = version + 1 WHERE id = $1", [UNCHANGED_ROW]);
    for (const worker of workers) {
      await assert.rejects(assertCached(worker), new RegExp(`stale rows: ${UNCHANGED_ROW}$`));
    }
  });
});
