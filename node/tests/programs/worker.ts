// Reads and writes the table in TABLE through a cache without expiry. Each line of input has a command
// and row IDs, and gets one line of JSON.

import { createInterface } from "node:readline";

import pg from "pg";
import * as weft from "weft-mesh";

const { DATABASE_URL, TABLE = "users", REPEAT_AFTER } = process.env;
const UPDATE = `UPDATE ${TABLE} SET version = version + 1 WHERE id = $1`;

const db = new pg.Pool({ connectionString: DATABASE_URL, max: 30 });
const repeatAfter = REPEAT_AFTER ? Number(REPEAT_AFTER) : undefined;
const cache = weft.cache<number>(TABLE, { ttl: Infinity, repeatAfter });
let loads = 0;
let gate = Promise.withResolvers<void>();
const held: Promise<unknown>[] = [];

function read(id: number, afterQuery?: () => Promise<void>): Promise<number> {
  const load = async (): Promise<number> => {
    loads++;
    const query = `SELECT version FROM ${TABLE} WHERE id = $1`;
    const { rows } = await db.query<{ version: number }>(query, [id]);
    await afterQuery?.();
    return rows[0]!.version;
  };
  return cache.getOrLoad(id, load, { tags: [`user:${id}`] });
}

/** Returns once `work` has called its argument, whose promise lasts until `release`. */
function hold(work: (pause: () => Promise<void>) => Promise<unknown>): Promise<void> {
  return new Promise((resolve) => held.push(work(() => (resolve(), gate.promise))));
}

const commands: Record<string, (id: number) => Promise<unknown>> = {
  read,
  write: (id) => cache.changing(id, () => db.query(UPDATE, [id])),
  "write-tag": (id) => db.query(UPDATE, [id]).then(() => cache.invalidateTag(`user:${id}`)),
  /** The load has read its row, but has not returned. */
  "hold-load": (id) => hold((pause) => read(id, pause)),
  /** The write has been announced, and commits only at `release`. It then kills this process. */
  "hold-commit": (id) =>
    hold((pause) =>
      cache.changing(id, async () => {
        await pause();
        await db.query(UPDATE, [id]);
        process.kill(process.pid, "SIGKILL");
      }),
    ),
  /** The write times out, and its statement commits only at `release`. */
  "time-out": (id) =>
    cache.changing(id, () => {
      held.push(gate.promise.then(() => db.query(UPDATE, [id])));
      throw Object.assign(new Error("timed out"), { code: "TIMEOUT" });
    }),
};

for await (const line of createInterface(process.stdin)) {
  const [command = "", ...ids] = line.split(" ");
  if (command === "release") {
    gate.resolve();
    gate = Promise.withResolvers();
    await Promise.all(held.splice(0));
  }
  const before = cache.stats().bypasses;
  const results = await Promise.allSettled(ids.map((id) => commands[command]!(Number(id))));
  const versions = results.flatMap((it) => (it.status === "fulfilled" ? [it.value] : []));
  const errors = results.flatMap((it) =>
    it.status === "rejected"
      ? [(it.reason as NodeJS.ErrnoException).code ?? String(it.reason)]
      : [],
  );
  const { problem, bypasses } = cache.stats();
  console.log(JSON.stringify({ versions, errors, loads, problem, bypasses: bypasses - before }));
  loads = 0;
}
