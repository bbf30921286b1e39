// Bundles and minifies each entry point into dist, and fails if one exceeds the size limit.

import { writeFileSync } from "node:fs";
import { brotliCompressSync } from "node:zlib";

import { buildSync } from "esbuild";
import { minify } from "terser";

const BROTLI_BYTES_MAX = 5_000;

for (const name of ["index", "events"]) {
  const file = `${name}.js`;
  const [bundle] = buildSync({
    entryPoints: [`src/${name}.ts`],
    outfile: `dist/${file}`,
    bundle: true,
    minify: true,
    format: "esm",
    target: "es2022",
    sourcemap: "inline",
    write: false,
  }).outputFiles;
  // Terser saves another 4 %.
  const { code = "", map } = await minify(bundle?.text ?? "", {
    module: true,
    compress: { ecma: 2020, passes: 3 },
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
