// Bundles and minifies each entry point into dist, and fails if one exceeds the size limit.

import { writeFileSync } from "node:fs";
import { brotliCompressSync } from "node:zlib";

import { buildSync } from "esbuild";
import { minify } from "terser";

const BROTLI_BYTES_MAX = 9_000;
/** Properties to rename. None may be public, stored, broadcast or used on a built-in. */
const INTERNAL = [
  "changed|commit|end|entry|fallBack|fill|inOrder|isLive|lifetime|makeRoom|move|newWriteId",
  "noteChange|onChange|onMove|post|prepare|quietUntil|receive|rejoin|share|start|state|sync",
  "byKey|expiredEarly|throwIfRecent|ticket|connect|mayEnd|recover|silenceMaxMs|startTimer",
].join("|");

for (const name of ["index", "events"]) {
  const file = `${name}.js`;
  const [bundle] = buildSync({
    entryPoints: [`src/${name}.ts`],
    outfile: `dist/${file}`,
    bundle: true,
    minify: true,
    mangleProps: new RegExp(`^(${INTERNAL})$`),
    format: "esm",
    target: "es2022",
    sourcemap: "inline",
    write: false,
  }).outputFiles;
  // Terser saves another 4 %.
  const { code = "", map } = await minify(bundle?.text ?? "", {
    module: true,
    ecma: 2020,
    compress: { passes: 3, sequences: false, unsafe_arrows: true, pure_getters: true },
    sourceMap: { content: "inline", includeSources: true, url: `${file}.map` },
  });
  writeFileSync(`dist/${file}`, code);
  writeFileSync(`dist/${file}.map`, /** @type {string} */ (map));
  const size = brotliCompressSync(code).length;
  console.error(`dist/${file}: ${size} bytes with Brotli (limit: ${BROTLI_BYTES_MAX})`);
  if (size > BROTLI_BYTES_MAX) {
    process.exitCode = 1;
  }
}
