// Runs docs/getting-started-node.md as written. Its ports are fixed, so it gets its own host.
// The installed archive and the agent under test stand for those that the page builds.

import assert from "node:assert/strict";
import { mkdtempDisposableSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { newHost } from "./support/fleet.ts";
import { MANUALS, codeBlocks } from "./support/manuals.ts";
import { eventually, setting } from "./support/processes.ts";

for (const [name, root] of Object.entries(MANUALS)) {
  test(`the ${name} tutorial's commands print the documented output (needs root)`, () =>
    followTutorial(join(root, "docs/getting-started-node.md")));
}

async function followTutorial(page: string): Promise<void> {
  const blocks = (language: string): string[] => codeBlocks(page, language);
  using project = mkdtempDisposableSync(join(setting("WEFT_APP"), "tutorial-"));
  writeFileSync(join(project.path, "app.mjs"), blocks("js").join());
  await using started = new AsyncDisposableStack();
  const shell = await newHost(started, project.path);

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
}
