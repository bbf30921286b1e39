// Runs docs/getting-started-node.md as written. Its ports are fixed, so it gets its own host.
// The installed archive and the agent under test stand for those that the page builds.

import assert from "node:assert/strict";
import { mkdtempDisposableSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";

import { namespace } from "./support/fleet.ts";
import { Child, eventually, setting } from "./support/processes.ts";

const PAGE = readFileSync(`${import.meta.dirname}/../../docs/getting-started-node.md`, "utf8");

function blocks(language: string): string[] {
  const matches = PAGE.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms"));
  return Array.from(matches, ([, text]) => text!);
}

test("the tutorial's commands print the documented output (needs root)", async () => {
  using project = mkdtempDisposableSync(join(setting("WEFT_APP"), "tutorial-"));
  writeFileSync(join(project.path, "app.mjs"), blocks("js").join());
  await using started = new AsyncDisposableStack();
  const { holder, enter } = await namespace();
  started.use(holder);
  const PATH = [dirname(setting("WEFT")), dirname(process.execPath), process.env.PATH].join(":");
  const shell = (command: string): Child =>
    new Child([...enter, "sh", "-c", command], { cwd: project.path, env: { PATH } });

  await shell("ip link set lo up").output();
  const checks = ["weft wait --ready", "curl -s 127.0.0.1:8081", "curl -s 127.0.0.1:8082"];
  const [, ...servers] = blocks("sh");
  assert.equal(servers.length, checks.length);
  for (const [index, command] of servers.entries()) {
    started.use(shell(`exec ${command}`));
    await eventually(() => shell(checks[index]!).output());
  }
  const [, ...steps] = blocks("console").join("").split(/^\$ /m);
  assert.ok(steps.length > 0);
  for (const step of steps) {
    const [command, ...expected] = step.trimEnd().split("\n");
    // An invalidation may still be in flight, so a command is repeated until it matches.
    await eventually(async () => assert.equal(await shell(command!).output(), expected.join("\n")));
  }
});
