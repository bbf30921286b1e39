// Runs the programs of 0.1.3's manual whose current versions belong to suites outside CI.
// installed.test.ts and tutorial.test.ts run the others.

import assert from "node:assert/strict";
import { cpSync, mkdtempDisposableSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import pg from "pg";

import { newHost, postgresUrl, startPostgres } from "./support/fleet.ts";
import { RELEASED } from "./support/manuals.ts";
import { type Child, eventually, setting } from "./support/processes.ts";

/** Stands for `redis-cli -p 6380`, which this suite does not install. */
const REDIS_CLI = `
  const client = require("redis").createClient({ url: "redis://127.0.0.1:6380" });
  client.connect()
    .then(() => client.sendCommand(process.argv.slice(1)))
    .then(console.log)
    .finally(() => client.destroy());`;

interface Reply {
  likes?: number;
  status?: string;
  members?: string[];
}

/** Copies an example to where it finds the installed packages, and gives it a host. */
function hostWith(
  started: AsyncDisposableStack,
  example: string,
): Promise<(command: string) => Child> {
  const project = started.use(mkdtempDisposableSync(join(setting("WEFT_APP"), "released-")));
  cpSync(join(RELEASED, example), project.path, { recursive: true });
  return newHost(started, project.path);
}

test("the released Redis example caches until the price changes (needs root)", async () => {
  await using started = new AsyncDisposableStack();
  const shell = await hostWith(started, "examples/node");
  const run = (command: string): Promise<string> => shell(command).output();
  const redis = (command: string): Promise<string> => run(`node --eval '${REDIS_CLI}' ${command}`);
  const assertPrice = async (cents: number): Promise<void> =>
    assert.deepEqual(JSON.parse(await run("curl -s 127.0.0.1:3000/prices/tea")), { cents });

  started.use(shell("exec weft agent --resp 127.0.0.1:6380"));
  await eventually(() => run("weft wait --ready"));
  started.use(shell("exec node app.js"));
  await eventually(() => run(`curl -sf -X PUT --json '{"cents": 350}' 127.0.0.1:3000/prices/tea`));
  await assertPrice(350);
  await assertPrice(350);
  assert.match(await redis("INFO stats"), /^keyspace_hits:1$/m);
  await redis("SET price:tea 400");
  await eventually(() => assertPrice(400));
});

test("the released containers example runs its agent, caches and invalidates (needs root)", async () => {
  await using started = new AsyncDisposableStack();
  const directory = started.use(mkdtempDisposableSync(join(tmpdir(), "weft-"))).path;
  const url = postgresUrl(directory);
  const db = new pg.Pool({ connectionString: url });
  await startPostgres(started, directory, db);
  await db.query("CREATE TABLE likes (item text PRIMARY KEY, count bigint NOT NULL)");
  const shell = await hostWith(started, "examples/containers/node");
  const request = async (method: string, path: string): Promise<Reply> =>
    JSON.parse(await shell(`curl -sf -X ${method} 127.0.0.1:8000${path}`).output()) as Reply;
  const assertCached = (likes: number): Promise<void> =>
    eventually(async () => {
      const first = await request("GET", "/likes/tea");
      assert.equal(first.likes, likes);
      // A second load would have another `loaded_at`.
      assert.deepEqual(await request("GET", "/likes/tea"), first);
    });

  const service = shell(`DATABASE_URL='${url}' exec node with-agent.ts`);
  // SIGKILL would leave its agent behind.
  started.defer(() => service.stop("SIGTERM"));
  await eventually(async () => {
    const health = await request("GET", "/health").catch(() => assert.fail(service.stderr));
    assert.deepEqual([health.status, health.members?.length], ["healthy", 1]);
  });
  for (const likes of [1, 2]) {
    assert.equal((await request("POST", "/likes/tea")).likes, likes);
    await assertCached(likes);
  }
  await db.query("UPDATE likes SET count = 7");
  await shell("weft invalidate --namespace likes tea").output();
  await assertCached(7);
  await service.stop("SIGTERM");
  assert.equal(service.process.exitCode, 0, service.stderr);
});
