// The installed package on one host, with a real agent.

import assert from "node:assert/strict";
import { once } from "node:events";
import {
  copyFileSync,
  mkdtempDisposableSync,
  readFileSync,
  readdirSync,
  writeFileSync,
} from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { buildSync } from "esbuild";

import { MANUALS, codeBlocks } from "./support/manuals.ts";
import { Child, type Options, eventually, run, setting, startAgent } from "./support/processes.ts";

const APP = setting("WEFT_APP");
const TOKEN = "0123456789abcdef";
const CACHED = { values: [1, 1, 2, 2] };

const node = (args: string[], options: Options): Child =>
  new Child([process.execPath, ...args], { cwd: APP, ...options });

/** Expects the script to cache. A first call bypasses the cache if the machine is very busy. */
function assertCaches(args: string[], options: Options): Promise<void> {
  return eventually(async () => {
    const script = node(args, options);
    assert.deepEqual([JSON.parse(await script.output()), script.stderr], [CACHED, ""]);
  });
}

/** Expects the script to run its loaders, to warn once, and to be unable to invalidate. */
function assertRefused(options: Options, problem: RegExp): Promise<void> {
  return eventually(async () => {
    const script = node(["script.ts"], options);
    const { values, error } = JSON.parse(await script.output()) as { values: []; error: string };
    assert.deepEqual(values, [1, 2, 3, 4]);
    assert.match(error, /the write was not run/);
    assert.match(error, problem);
    assert.equal(script.stderr.match(/WeftWarning: not caching/g)?.length, 1, script.stderr);
    assert.match(script.stderr, problem);
  });
}

test("the package has one dependency, no native code, and the workspace's version", () => {
  const root = join(APP, "node_modules/weft-mesh");
  assert.deepEqual(readdirSync(root), [
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "README.md",
    "dist",
    "package.json",
  ]);
  const { version, dependencies } = JSON.parse(
    readFileSync(join(root, "package.json"), "utf8"),
  ) as {
    version: string;
    dependencies: object;
  };
  assert.deepEqual(Object.keys(dependencies), ["lru-cache"]);
  assert.ok(
    readFileSync(`${import.meta.dirname}/../../Cargo.toml`, "utf8").includes(
      `\nversion = "${version}"`,
    ),
  );
});

test("a script works as an ES module, as CommonJS and bundled, and ends by itself", async () => {
  await using agent = await startAgent();
  const env = { WEFT_AGENT: agent.address };
  copyFileSync(join(APP, "script.ts"), join(APP, "module.mts"));
  copyFileSync(join(APP, "script.ts"), join(APP, "common.cts"));
  const tsc = `${import.meta.dirname}/../node_modules/.bin/tsc`;
  await run([tsc, "--strict", "--module", "node16", "module.mts", "common.cts"], { cwd: APP });
  await assertCaches(["module.mjs"], { env });
  await assertCaches(["common.cjs"], { env });
  await assertCaches(["--no-require-module", "common.cjs"], { env });

  using elsewhere = mkdtempDisposableSync(join(tmpdir(), "weft-"));
  for (const [format, name] of [
    ["esm", "server.mjs"],
    ["cjs", "server.cjs"],
  ] as const) {
    const outfile = join(elsewhere.path, name);
    buildSync({
      entryPoints: [join(APP, "script.ts")],
      outfile,
      format,
      bundle: true,
      minify: true,
      platform: "node",
    });
    await assertCaches([outfile], { env, cwd: elsewhere.path });
  }
});

for (const [name, root] of Object.entries(MANUALS)) {
  test(`the examples of the ${name} README and guide cache and invalidate`, async () => {
    await using agent = await startAgent();
    const prelude = `
      type User = { name: string };
      const [id, team, name] = [42, 7, "Grace"];
      const row = { name: "Ada" };
      const db = {
        user: async () => ({ ...row }),
        rename: async (_: number, name: string) => (row.name = name),
        move: async () => 0,
      };`;
    const epilogue = `
      const read = () => users.getOrLoad(id, db.user);
      const names = [user, await read(), await read()].map((user) => user.name);
      const { hits, bypasses } = users.stats();
      console.log(JSON.stringify({ names, hits, bypasses }));`;
    // The package's README repeats the guide, so the release's fixture omits it.
    const pages = [
      "README.md",
      "docs/guide/node.md",
      ...(name === "current" ? ["node/README.md"] : []),
    ];
    for (const page of pages) {
      const blocks = codeBlocks(join(root, page), "ts");
      assert.match(blocks.join(), /getOrLoad/, page);
      writeFileSync(join(APP, "page.ts"), [prelude, ...blocks, epilogue].join("\n"));
      // A first call bypasses the cache if the machine is very busy.
      await eventually(async () => {
        const output = await node(["page.ts"], { env: { WEFT_AGENT: agent.address } }).output();
        const expected = { names: ["Ada", "Grace", "Grace"], hits: 1, bypasses: 0 };
        assert.deepEqual(JSON.parse(output), expected, page);
      });
    }
  });
}

test("without a live agent, calls run their loaders and invalidations reject", async () => {
  await using agent = await startAgent();
  const env = { WEFT_AGENT: agent.address };
  agent.signal("SIGSTOP");
  await assertRefused({ env }, /the agent at [\d.:]+ is silent/);
  await agent.stop();
  await assertRefused({ env }, /no agent is reachable at [\d.:]+; start `weft agent`/);
});

test("an agent whose seed does not answer lets no client cache or invalidate", async () => {
  await using seed = await startAgent();
  seed.signal("SIGSTOP");
  await using agent = await startAgent({ WEFT_SEED: seed.seed });
  const env = { WEFT_AGENT: agent.address };
  await assertRefused({ env }, /the agent is cut off: no seed answers/);
  seed.signal("SIGCONT");
  await assertCaches(["script.ts"], { env });
});

test("an agent that is behind lets clients invalidate, but not cache", async () => {
  await using agent = await startAgent({ WEFT_HORIZON: "strict" });
  await using other = await startAgent({ WEFT_SEED: agent.seed, WEFT_NAME: "other" });
  const env = { WEFT_AGENT: agent.address };
  await assertCaches(["script.ts"], { env });
  await other.stop();
  await eventually(async () => {
    const script = node(["script.ts"], { env });
    assert.deepEqual(JSON.parse(await script.output()), { values: [1, 2, 3, 4] });
    assert.match(script.stderr, /may be missing invalidations of other/);
  });
  await run([setting("WEFT"), "forget", "other"], { env });
  await assertCaches(["script.ts"], { env });
});

test("a token reaches the agent over TCP, and a wrong one is explained", async () => {
  await using agent = await startAgent({ WEFT_HTTP_TOKEN: TOKEN });
  const WEFT_AGENT = agent.address;
  writeFileSync(join(APP, "token"), `${TOKEN}\n`);
  await assertCaches(["script.ts"], { env: { WEFT_AGENT, WEFT_HTTP_TOKEN_FILE: "token" } });
  await assertRefused({ env: { WEFT_AGENT, WEFT_HTTP_TOKEN: `${TOKEN}0` } }, /does not match/);
});

test("a socket that does not belong to an agent is sent nothing", async () => {
  await using agent = await startAgent();
  await agent.stop();
  let [connections, received] = [0, ""];
  await using server = createServer((socket) => {
    connections++;
    socket.on("data", (data) => (received += String(data)));
  });
  await once(server.listen(`\0weft/${agent.address}`), "listening");
  await assertRefused({ env: { WEFT_AGENT: agent.address } }, /does not belong to this user/);
  assert.deepEqual([connections > 0, received], [true, ""]);
});

test("another local user gains no access without the token (needs root)", async () => {
  await using agent = await startAgent();
  const env = { WEFT_AGENT: agent.address };
  // The interpreter may be in a directory that only root can enter.
  copyFileSync(process.execPath, join(APP, "node"));
  const asNobody = (...args: string[]): Promise<string> =>
    run(["./node", ...args], { cwd: APP, env, uid: 65_534 });
  assert.match(await asNobody("script.ts"), /\[1,2,3,4\].*does not belong to this user/);
  for (const target of [
    `socketPath: "\\0weft/${agent.address}"`,
    `port: ${agent.address.split(":")[1]}`,
  ]) {
    const options = `{ ${target}, host: "127.0.0.1", path: "/v1/caches/events?namespaces=users" }`;
    const request = `require("http").get(${options}, (it) => console.log(it.resume().statusCode))`;
    assert.equal(await asNobody("--eval", request), "401");
  }
});

test("under node:cluster, every worker sees a returned write after its next poll", async () => {
  await using agent = await startAgent();
  const output = await node(["cluster.ts"], { env: { WEFT_AGENT: agent.address } }).output();
  const { stale, hits } = JSON.parse(output) as { stale: number; hits: number };
  assert.equal(stale, 0);
  assert.ok(hits > 400, output);
});

test("an agent serves 256 workers beside a stalled one, and refuses those beyond its limit", async () => {
  await using agent = await startAgent();
  const env = { WEFT_AGENT: agent.address };
  const assertAll = (crowd: Child, line: string, value: string): Promise<void> =>
    eventually(async () =>
      assert.deepEqual(await crowd.ask(line), { values: [value], problems: [] }),
    );
  await using stalled = node(["crowd.ts", "1"], { env });
  await assertAll(stalled, "old", "old");
  await assertAll(stalled, "unused", "old");
  stalled.signal("SIGSTOP");
  // More than the stalled worker's socket can hold.
  const keys = Array.from({ length: 16 }, (_, key) => `${key}`.padEnd(60_000, "-"));
  await run([setting("WEFT"), "invalidate", "--namespace", "crowd", ...keys], { env });

  await using crowd = node(["crowd.ts", "256"], { env });
  await assertAll(crowd, "old", "old");
  await assertAll(crowd, "unused", "old");
  await assertAll(crowd, "invalidate", "invalidate");
  stalled.signal("SIGCONT");
  await assertAll(stalled, "new", "new");

  await using excess = node(["crowd.ts", "256"], { env });
  await eventually(async () => {
    const { problems } = await excess.ask<{ problems: string[] }>("any");
    assert.match(problems.join("\n"), /^.*limit of 512 client processes; run fewer workers.*$/);
  });
});
