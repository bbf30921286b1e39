// Reads and writes the table in TABLE through a cache without expiry. Each line of input has a command
// and row IDs, and gets one line of JSON.

import { AsyncLocalStorage } from "node:async_hooks";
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

const asAnotherRequest = AsyncLocalStorage.snapshot();

async function select(id: number, connection: pg.Pool | pg.PoolClient = db): Promise<number> {
  loads++;
  const query = `SELECT version FROM ${TABLE} WHERE id = $1`;
  const { rows } = await connection.query<{ version: number }>(query, [id]);
  return rows[0]!.version;
}

function read(id: number, load = (): Promise<number> => select(id)): Promise<number> {
  return cache.getOrLoad(id, load, { tags: [`user:${id}`] });
}

/** Reads an uncommitted row from a callback, and returns what another request then gets. */
async function rollBack(id: number): Promise<number> {
  const connection = await db.connect();
  return cache.changing(id, async ({ cancel }) => {
    await connection.query("BEGIN");
    await new Promise((resolve) => {
      connection.query(UPDATE, [id], () => resolve(read(id, () => select(id, connection))));
    });
    const version = await asAnotherRequest(() => read(id));
    await connection.query("ROLLBACK");
    connection.release();
    cancel();
    return version;
  });
}

/** Returns once `work` has called its argument, whose promise lasts until `release`. */
function hold(work: (pause: () => Promise<void>) => Promise<unknown>): Promise<void> {
  return new Promise((resolve) => held.push(work(() => (resolve(), gate.promise))));
}

const commands: Record<string, (id: number) => Promise<unknown>> = {
  read,
  "read-without-tags": (id) => cache.getOrLoad(id, () => select(id)),
  invalidate: (id) => cache.invalidate(id),
  "roll-back": rollBack,
  /** The change reaches the table that loads read only later, as on a replica. */
  "write-elsewhere": (id) => cache.changing(id, () => undefined),
  "write-or-cancel": (id) =>
    cache.changing(id, ({ cancel }) =>
      db.query(UPDATE, [id]).catch((error: unknown) => {
        if (error instanceof pg.DatabaseError && error.severity === "ERROR") {
          cancel();
        }
        throw error;
      }),
    ),
  write: (id) => cache.changing(id, () => db.query(UPDATE, [id])),
  "write-tag": (id) => db.query(UPDATE, [id]).then(() => cache.invalidateTag(`user:${id}`)),
  /** The load has read its row, but has not returned. */
  "hold-load": (id) => hold((pause) => read(id, () => select(id).finally(pause))),
  /** The write stays open until `release`. */
  "hold-write": (id) => hold((pause) => cache.changing(id, pause)),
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
