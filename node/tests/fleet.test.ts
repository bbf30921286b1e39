// Node.js, Python and Rust processes on three hosts cache one PostgreSQL table without expiry. After
// each fault, all of them must serve the database's values as hits.

import assert from "node:assert/strict";
import { after, before, suite, test } from "node:test";

import { Fleet, HOSTS } from "./support/fleet.ts";
import { type Child, eventually } from "./support/processes.ts";

/** Only the Node.js workers report more than `versions` and `loads`. */
interface Reply {
  versions: number[];
  loads: number;
  errors?: string[];
  problem?: string;
  bypasses?: number;
}

suite("a fleet (needs root)", () => {
  const fleet = new Fleet();
  let nodes: Child[];
  /** The third host has only an agent and Node.js. */
  let [first, second, third, python, rust]: Child[] & Record<0 | 1 | 2 | 3 | 4, Child> =
    [] as never;
  let all: Child[];
  let nextId = 1_000;

  const newIds = (count = 20): number[] => Array.from({ length: count }, () => nextId++);
  const send = (worker: Child, command: string, ids: number[] = []): Promise<Reply> =>
    worker.ask([command, ...ids].join(" "));

  async function write(worker: Child, command: string, ids: number[]): Promise<void> {
    assert.deepEqual((await send(worker, command, ids)).errors ?? [], []);
  }

  async function truth(ids: number[], table = "users"): Promise<number[]> {
    const query = `SELECT version FROM ${table} WHERE id = ANY($1) ORDER BY id`;
    const { rows } = await fleet.db.query<{ version: number }>(query, [ids]);
    return rows.map(({ version }) => version);
  }

  function change(ids: number[], table = "users"): Promise<unknown> {
    return fleet.db.query(`UPDATE ${table} SET version = version + 1 WHERE id = ANY($1)`, [ids]);
  }

  /** Waits until the workers have cached the database's values. Returns each one's misses. */
  async function converge(ids: number[], workers = all, table = "users"): Promise<number[]> {
    const total = workers.map(() => 0);
    await eventually(async () => {
      const replies = await Promise.all(workers.map((worker) => send(worker, "read", ids)));
      replies.forEach(({ loads, bypasses = 0 }, index) => (total[index]! += loads - bypasses));
      const versions = await truth(ids, table);
      assert.deepEqual(
        replies.map(({ versions, loads }) => ({ versions, loads })),
        workers.map(() => ({ versions, loads: 0 })),
      );
    });
    return total;
  }

  /** Lets each language change some rows by key, and some by tag. */
  async function writeInEachLanguage(ids: number[]): Promise<void> {
    for (const [index, id] of ids.entries()) {
      await write([first, python, rust][index % 3]!, index % 2 ? "write" : "write-tag", [id]);
    }
  }

  /** Changes rows on both sides while the third host's agent fails. Returns the misses of others. */
  async function duringFault(
    begin: () => unknown,
    problem: RegExp,
    end: () => unknown,
  ): Promise<number[]> {
    const [theirs, own, refused, unchanged] = [newIds(), newIds(), newIds(), newIds()];
    await converge([...theirs, ...own, ...refused, ...unchanged]);
    await begin();
    await writeInEachLanguage(theirs);
    await eventually(async () => assert.match((await send(third, "read")).problem ?? "", problem));
    const { versions, loads } = await send(third, "read", theirs);
    assert.deepEqual([versions, loads], [await truth(theirs), theirs.length]);
    const errors = async (command: string, ids: number[]): Promise<Set<string>> =>
      new Set((await send(third, command, ids)).errors);
    assert.deepEqual(await errors("write-tag", own), new Set(["WEFT_UNDELIVERED"]));
    assert.deepEqual(await errors("write", refused), new Set(["WEFT_NOT_WRITTEN"]));
    assert.deepEqual(new Set(await truth(refused)), new Set([0]));
    await end();
    await converge([...theirs, ...own, ...refused]);
    return converge(unchanged, nodes);
  }

  before(async () => {
    await fleet.start();
    // A repeat would hide a load that was wrongly stored. writes.test.ts has the defaults.
    nodes = HOSTS.map((host) => fleet.node(host, { REPEAT_AFTER: "0" }));
    [first, second, third] = nodes as [Child, Child, Child];
    [python, rust] = [fleet.python(0), fleet.rust(1)];
    all = [...nodes, python, rust];
    await converge(newIds(1));
  });
  after(() => fleet.stop());

  test("concurrent reads and writes of a few rows in all languages converge", async () => {
    const ids = newIds(5);
    await Promise.all(
      all.map(async (worker, index) => {
        for (let turn = 0; turn < 100; turn++) {
          await send(worker, "read", ids);
          await write(worker, turn % 3 ? "write" : "write-tag", [ids[(turn + index) % 5]!]);
        }
      }),
    );
    assert.deepEqual(await truth(ids), Array(5).fill(100));
    await converge(ids);
  });

  test("a write that bypasses Weft stays stale, until `weft invalidate` names it", async () => {
    const others = [1_999];
    // Each has its own row, which the repeats of the earlier ones do not cover.
    for (const [id, flags] of [
      [1_900, ["1900"]],
      [1_911, ["--tag", "user:1911"]],
      [1_922, ["--prefix", "192"]],
      [1_933, ["--pattern", "19?3"]],
    ] as const) {
      await converge([id, ...others]);
      await change([id]);
      for (const worker of all) {
        assert.notDeepEqual((await send(worker, "read", [id])).versions, await truth([id]));
      }
      await fleet.weft(1, "invalidate", "--namespace", "users", ...flags);
      await converge([id]);
      assert.deepEqual(await converge(others, nodes), [0, 0, 0], flags.join(" "));
    }
  });

  test("loads that race with writes are not stored", async () => {
    const ids = newIds();
    await Promise.all(nodes.map((worker) => send(worker, "hold-load", ids)));
    // A writer's invalidations arrive in order, so each one's last shows that all have arrived.
    const last = newIds(3);
    await converge(last);
    await writeInEachLanguage(ids);
    await writeInEachLanguage(last);
    await converge(last);
    // While the loads still run, later callers must get the new rows.
    await converge(ids);
    await Promise.all(nodes.map((worker) => send(worker, "release")));
    assert.deepEqual(await converge(ids, nodes), [0, 0, 0]);
  });

  test("a failed write that commits later is invalidated", async () => {
    const ids = newIds();
    await converge(ids);
    assert.deepEqual(new Set((await send(second, "time-out", ids)).errors), new Set(["TIMEOUT"]));
    await converge(ids);
    await send(second, "release");
    assert.deepEqual(new Set(await truth(ids)), new Set([1]));
    await converge(ids);
  });

  test("a failed write that commits after its process has ended is invalidated", async () => {
    const [writer, ids, unchanged] = [fleet.node(1), newIds(), newIds()];
    await converge([...ids, ...unchanged], [...all, writer]);
    assert.deepEqual(new Set((await send(writer, "time-out", ids)).errors), new Set(["TIMEOUT"]));
    await writer.stop();
    await converge(ids);
    await change(ids);
    await converge(ids);
    assert.deepEqual(await converge(unchanged, nodes), [0, 0, 0]);
  });

  test("a writer that is killed after its commit leaves no language stale", async () => {
    const [writer, ids, unchanged] = [fleet.node(1), newIds(), newIds()];
    await converge([...ids, ...unchanged], [...all, writer]);
    await send(writer, "hold-write", ids);
    assert.deepEqual(await converge(ids), [0, 0, 0, 0, 0]);
    await change(ids);
    await writer.stop();
    await converge(ids);
    assert.deepEqual(await converge(unchanged), [0, 0, 0, 0, 0]);
  });

  test("a source's changes reach Node.js", async () => {
    const readers = HOSTS.map((host) => fleet.node(host, { TABLE: "orders", REPEAT_AFTER: "0" }));
    const [ids, unchanged] = [newIds(), newIds()];
    // The first change shows that the source has begun.
    for (const round of [0, 1, 2]) {
      await converge([...ids, ...unchanged], readers, "orders");
      await change(ids, "orders");
      await converge(ids, readers, "orders");
      const loads = await converge(unchanged, readers, "orders");
      assert.ok(round < 2 || loads.every((count) => count === 0), loads.join());
    }
    await Promise.all(readers.map((it) => it.stop()));
  });

  test("a frozen agent", async () => {
    const agent = fleet.agents[2]!;
    const loads = await duringFault(
      () => agent.signal("SIGSTOP"),
      /is silent/,
      () => agent.signal("SIGCONT"),
    );
    assert.deepEqual(loads, [0, 0, 0]);
  });

  test("an isolated agent", async () => {
    const loads = await duringFault(
      () => fleet.link(2, "nomaster"),
      /all other hosts are unreachable/,
      () => fleet.link(2, "master bridge"),
    );
    assert.deepEqual(loads, [0, 0, 0]);
  });

  for (const [name, signal] of [
    ["killed", "SIGKILL"],
    ["restarted", "SIGTERM"],
  ] as const) {
    test(`a ${name} agent`, async () => {
      const loads = await duringFault(
        () => fleet.agents[2]!.stop(signal),
        /no agent/,
        () => fleet.startAgent(2),
      );
      assert.deepEqual(loads.map(Boolean), [false, false, true], "only its own clients start over");
    });
  }

  test("an invalidation that has returned survives its agent and its process", async () => {
    const ids = newIds();
    await converge(ids);
    await write(third, "write-tag", ids);
    await Promise.all([fleet.agents[2]!.stop(), third.stop()]);
    await converge(ids, [first, second, python, rust]);
  });

  test("the survivor of two hosts keeps writing, and caches once the other is forgotten", async () => {
    const ids = newIds();
    await eventually(() => fleet.weft(0, "forget", "agent-2"));
    rust.process.stdin.end();
    await Promise.all([python.stop(), rust.output()]);
    await fleet.agents[1]!.stop();
    await eventually(async () => {
      assert.match((await send(first, "read")).problem ?? "", /all other hosts are unreachable/);
      await write(first, "write", ids);
    });
    await eventually(() => fleet.weft(0, "forget", "agent-1"));
    await converge(ids, [first]);
  });
});
