// Bundles the package into dist: as an ES module, and as CommonJS for loaders that cannot require
// one, such as Jest's.

import { readFileSync, rmSync, writeFileSync } from "node:fs";

import { buildSync } from "esbuild";
import ts from "typescript";

/** The files that have public types. */
const DECLARED = ["index", "types"];

rmSync("dist", { recursive: true, force: true });
for (const [type, format] of [
  ["module", "esm"],
  ["commonjs", "cjs"],
] as const) {
  buildSync({
    entryPoints: ["src/index.ts"],
    outdir: `dist/${type}`,
    bundle: true,
    packages: "external",
    platform: "node",
    // Applications bundle it, and their parsers are behind Node.js.
    target: "es2022",
    format,
  });
  writeFileSync(`dist/${type}/package.json`, JSON.stringify({ type }));
  for (const name of DECLARED) {
    const source = readFileSync(`src/${name}.ts`, "utf8");
    const { outputText, diagnostics } = ts.transpileDeclaration(source, {});
    if (diagnostics?.length) {
      throw new Error(`an export of src/${name}.ts lacks a type annotation`);
    }
    writeFileSync(`dist/${type}/${name}.d.ts`, outputText.replaceAll('.ts";', '.js";'));
  }
}
