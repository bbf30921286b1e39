// A short script, which must end without closing its cache.

import * as weft from "weft-mesh";
import { type Cache, cache } from "weft-mesh";

const users: Cache<number> = weft.cache("users");
let loads = 0;
const read = (): Promise<number> => cache<number>("users").getOrLoad(42, () => ++loads);

async function main(): Promise<void> {
  const values = [await read(), await read()];
  const error = await users.changing(42, () => undefined).catch((error: Error) => error.message);
  values.push(await read(), await read());
  // @ts-expect-error The cache holds numbers.
  void (() => users.getOrLoad(1, () => "text"));
  console.log(JSON.stringify({ values, error }));
}
void main();
