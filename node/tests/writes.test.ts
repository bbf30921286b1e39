// Workers without options or expiry cache PostgreSQL tables, while their writes go wrong. Each test
// has its own agents and table.

import assert from "node:assert/strict";
import { mkdtempDisposableSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, suite, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import pg from "pg";

import { postgresUrl, startPostgres } from "./support/fleet.ts";
import { Child, eventually, run, setting, startAgent } from "./support/processes.ts";

const IDS = Array.from({ length: 20 }, (_, index) => 1 + index);
/** No test changes this row. */
const UNCHANGED = 0;

const directory = mkdtempDisposableSync(join(tmpdir(), "weft-"));
const db = new pg.Pool({ connectionString: postgresUrl(directory.path) });
let tables = 0;

type Agent = Awaited<ReturnType<typeof startAgent>>;

interface Reply {
  versions: number[];
  loads: number;
  errors: string[];
}

function send(worker: Child, command: string, ids: number[] = IDS): Promise<Reply> {
  return worker.ask([command, ...ids].join(" "));
}

/** Waits until the worker serves this version of the rows as hits. */
function converge(worker: Child, version: number, ids = IDS): Promise<void> {
  return eventually(async () => {
    const { versions, loads } = await send(worker, "read", ids);
    assert.deepEqual({ versions, loads }, { versions: ids.map(() => version), loads: 0 });
  });
}

async function assertHits(worker: Child, ids: number[]): Promise<void> {
  const { loads, errors } = await send(worker, "read", ids);
  assert.deepEqual({ loads, errors }, { loads: 0, errors: [] });
}

class Scene extends AsyncDisposableStack {
  readonly table = `rows_${tables++}`;

  static async create(): Promise<Scene> {
    const scene = new Scene();
    await db.query(`
      CREATE TABLE ${scene.table} (id integer PRIMARY KEY, version integer NOT NULL DEFAULT 0);
      INSERT INTO ${scene.table} SELECT generate_series(0, ${IDS.length})`);
    return scene;
  }

  async agent(env: Record<string, string> = {}, address?: string): Promise<Agent> {
    return this.use(await startAgent(env, address));
  }

  /** Starts a worker, and fills its cache with these rows. */
  async worker(agent: Agent, ids = [UNCHANGED, ...IDS]): Promise<Child> {
    const DATABASE_URL = postgresUrl(directory.path);
    const env = { DATABASE_URL, TABLE: this.table, WEFT_AGENT: agent.address };
    const worker = new Child([process.execPath, "worker.ts"], { cwd: setting("WEFT_APP"), env });
    await converge(this.use(worker), 0, ids);
    return worker;
  }

  /** Starts a writer and a reader beside one agent. */
  async pair(): Promise<{ agent: Agent; writer: Child; reader: Child }> {
    const agent = await this.agent();
    const [writer, reader] = await Promise.all([this.worker(agent), this.worker(agent)]);
    return { agent, writer, reader };
  }

  async commit(): Promise<void> {
    await db.query(`UPDATE ${this.table} SET version = version + 1 WHERE id = ANY($1)`, [IDS]);
  }
}

suite("default settings (needs root)", { concurrency: 3 }, () => {
  const started = new AsyncDisposableStack();
  before(() => startPostgres(started, started.use(directory).path, db));
  after(() => started.disposeAsync());

  test("a writer is killed just after its commit", async () => {
    await using scene = await Scene.create();
    const { writer, reader } = await scene.pair();
    await send(writer, "hold-write");
    await assertHits(reader, IDS);
    await scene.commit();
    await writer.stop();
    await converge(reader, 1);
    await assertHits(reader, [UNCHANGED]);
  });

  test("the database commits five seconds after the writer was killed", async () => {
    await using scene = await Scene.create();
    const { writer, reader } = await scene.pair();
    await send(writer, "hold-write");
    await writer.stop();
    await setTimeout(5_000);
    await converge(reader, 0);
    await scene.commit();
    await converge(reader, 1);
  });

  test("a writer dies together with its agent", async () => {
    await using scene = await Scene.create();
    const survivor = await scene.agent({ WEFT_NAME: "survivor" });
    const agent = await scene.agent({ WEFT_SEED: survivor.seed, WEFT_NAME: "victim" });
    const [writer, reader] = await Promise.all([scene.worker(agent), scene.worker(survivor)]);
    await send(writer, "hold-write");
    await assertHits(reader, IDS);
    await scene.commit();
    await agent.stop();
    await writer.stop();
    await converge(reader, 1);
  });

  test("the only agent restarts during a write, whose writer is then killed", async () => {
    await using scene = await Scene.create();
    const { agent, writer, reader } = await scene.pair();
    await send(writer, "hold-write");
    await agent.stop();
    await scene.agent({}, agent.address);
    // This metric includes open intents, which the writer sends again.
    await eventually(async () => {
      const metrics = await (await fetch(`http://${agent.address}/metrics`)).text();
      assert.match(metrics, new RegExp(`^weft_writes_in_doubt ${IDS.length}$`, "m"));
    });
    await converge(reader, 0);
    await scene.commit();
    await writer.stop();
    await converge(reader, 1);
  });

  test("a writer is killed before it has reconnected to the only agent", async () => {
    await using scene = await Scene.create();
    const { agent, writer, reader } = await scene.pair();
    await send(writer, "hold-write");
    await agent.stop();
    await writer.stop();
    await scene.agent({}, agent.address);
    await converge(reader, 0);
    await scene.commit();
    await converge(reader, 1);
  });

  for (const [name, command] of [
    ["loads read a replica that lags behind the write", "write-elsewhere"],
    ["the application invalidates just before its commit", "invalidate"],
  ] as const) {
    test(name, async () => {
      await using scene = await Scene.create();
      const { writer, reader } = await scene.pair();
      await send(writer, command);
      await Promise.all([converge(writer, 0), converge(reader, 0)]);
      await scene.commit();
      await Promise.all([converge(writer, 1), converge(reader, 1)]);
      await assertHits(reader, [UNCHANGED]);
    });
  }

  test("cancelled writes in a database outage cause no reload, also when their process ends", async () => {
    await using scene = await Scene.create();
    const { writer, reader } = await scene.pair();
    await db.query(`ALTER TABLE ${scene.table} RENAME TO ${scene.table}_away`);
    assert.equal((await send(writer, "write-or-cancel")).errors.length, IDS.length);
    await assertHits(writer, IDS);
    await db.query(`ALTER TABLE ${scene.table}_away RENAME TO ${scene.table}`);

    // The agent would invalidate any other open write of the process together with this one.
    await send(writer, "hold-write", [UNCHANGED]);
    await writer.stop();
    await eventually(async () => assert.equal((await send(reader, "read", [UNCHANGED])).loads, 1));
    await assertHits(reader, IDS);
  });

  test("a transaction reads its own write from a callback of pg, and rolls back", async () => {
    await using scene = await Scene.create();
    const worker = await scene.worker(await scene.agent(), [UNCHANGED]);
    const { versions, errors } = await send(worker, "roll-back");
    assert.deepEqual({ versions, errors }, { versions: IDS.map(() => 0), errors: [] });
    assert.deepEqual((await send(worker, "read")).versions, versions);
  });

  test("one caller loads a key without tags, and another names the invalidated tag", async () => {
    await using scene = await Scene.create();
    const worker = await scene.worker(await scene.agent(), [UNCHANGED]);
    await send(worker, "read-without-tags");
    assert.equal((await send(worker, "read")).loads, IDS.length);
    assert.equal((await send(worker, "read-without-tags")).loads, 0);
    await send(worker, "write-tag");
    assert.deepEqual(new Set((await send(worker, "read")).versions), new Set([1]));
  });

  test("an invalidation whose acknowledgements are impossible still invalidates", async () => {
    await using scene = await Scene.create();
    const agent = await scene.agent();
    const reader = await scene.worker(agent);
    await scene.commit();
    const flags = ["--acked", "1", "--agent", agent.address, "--namespace", scene.table];
    const command = [setting("WEFT"), "invalidate", ...flags, ...IDS.map(String)];
    await assert.rejects(run(command), /not enough live peers.*after 20 were published/);
    await converge(reader, 1);
  });
});
