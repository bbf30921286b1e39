// Stands for many workers. Each copy of the package has its own stream and connections.

import { createInterface } from "node:readline";

import type * as weft from "weft-mesh";

const url = import.meta.resolve("weft-mesh");
const copies = Array.from(
  { length: Number(process.argv[2]) },
  (_, copy) => import(`${url}?${copy}`),
);
const caches = (await Promise.all<typeof weft>(copies)).map((it) => it.cache<string>("crowd"));

for await (const line of createInterface(process.stdin)) {
  if (line === "invalidate") {
    // A busy machine may confirm some too late, and they are still delivered.
    await Promise.allSettled(caches.map((it) => it.invalidate("a")));
  }
  const values = await Promise.all(caches.map((it) => it.getOrLoad("a", () => line)));
  const problems = caches.flatMap((it) => it.stats().problem ?? []);
  console.log(JSON.stringify({ values: [...new Set(values)], problems }));
}
