// Installs the output of `npm pack` into an empty project, and uses it there.

import { execFileSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

import { expect, onTestFinished, test } from "vitest";

const PACKAGE = fileURLToPath(new URL("..", import.meta.url));

const PROGRAM = `
import { createStore, watchInvalidations, type Store } from "weft-browser";
import * as events from "weft-browser/events";

const store: Store<{ name: string }> = createStore({ name: "shop" });
await store.init("ann");
const { value } = await store.load("user:1", async () => ({ name: "Ann" }));
// @ts-expect-error The value has no such field.
value?.age;
const watchers = [typeof watchInvalidations, typeof events.watchInvalidations];
console.log(value?.name, store.status.storage, ...watchers);
await store.close();
`;

test("packed package installs alone, type-checks and runs", () => {
  const project = mkdtempSync(join(tmpdir(), "weft browser "));
  onTestFinished(() => rmSync(project, { recursive: true }));
  const run = (command: string, ...args: string[]): string =>
    execFileSync(command, args, { cwd: project, encoding: "utf8" }).trim();

  // The other tests serve dist, so it must not be rebuilt now.
  const archive = run("npm", "pack", PACKAGE, "--ignore-scripts", "--silent");
  writeFileSync(join(project, "package.json"), '{"type": "module"}');
  run("npm", "install", `./${archive}`, "--offline", "--no-audit", "--no-fund");
  expect(readdirSync(join(project, "node_modules"))).toEqual([
    ".package-lock.json",
    "weft-browser",
  ]);
  expect(readdirSync(join(project, "node_modules/weft-browser"))).toEqual([
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "README.md",
    "dist",
    "package.json",
  ]);

  writeFileSync(join(project, "main.ts"), PROGRAM);
  const tsc = join(PACKAGE, "node_modules/.bin/tsc");
  run(tsc, "--strict", "--module", "nodenext", "main.ts");
  // Node.js has no IndexedDB.
  expect(run("node", "main.js")).toBe("Ann memory function function");
});
