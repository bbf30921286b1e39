// A web service that counts the likes of a shop's items in PostgreSQL, and caches the counts.
//
// The Rust and Python services have the same routes, cache name and keys, so each invalidates the
// others. This one needs an agent on its loopback address.

import { once } from "node:events";
import { createServer } from "node:http";
import { hostname } from "node:os";
import { setTimeout } from "node:timers/promises";

import pg from "pg";
import * as weft from "weft-mesh";

const SELECT = `SELECT coalesce(max(count), 0)::float8 AS likes,
  date_part('epoch', now()) AS loaded_at FROM likes WHERE item = $1`;
const INCREMENT = `INSERT INTO likes VALUES ($1, 1)
  ON CONFLICT (item) DO UPDATE SET count = likes.count + 1
  RETURNING count::float8 AS likes, date_part('epoch', now()) AS loaded_at`;

/** An item's count, and the Unix time at which the database returned it. */
interface Likes {
  likes: number;
  loaded_at: number;
}

const db = new pg.Pool({ connectionString: process.env.DATABASE_URL }).on("error", console.error);
const likes = weft.cache<Likes>("likes", { ttl: 300_000 });

async function query(statement: string, item: string): Promise<Likes> {
  return (await db.query<Likes>(statement, [item])).rows[0]!;
}

/** Always succeeds, because a fault of another peer must not take this one out of service. */
async function health(): Promise<object> {
  const ask = async <T>(path: string): Promise<T | undefined> => {
    const response = fetch(`http://127.0.0.1:7980${path}`, { signal: AbortSignal.timeout(2_000) });
    return response.then((it) => it.json() as T).catch(() => undefined);
  };
  const [verdict, list] = await Promise.all([
    ask<{ status: string; findings: object[] }>("/health"),
    ask<{ members: { name: string; state: string }[] }>("/v1/members"),
  ]);
  const { problem } = likes.stats();
  return {
    status: problem ? "degraded" : verdict?.status,
    findings: [...(problem ? [problem] : []), ...(verdict?.findings ?? [])],
    members: list?.members.filter(({ state }) => state === "alive").map(({ name }) => name) ?? [],
  };
}

async function respond(method = "", path = ""): Promise<[number, object]> {
  if (path === "/health") {
    return [200, await health()];
  }
  const item = decodeURIComponent(/^\/likes\/([^/?]+)$/.exec(path)?.[1] ?? "");
  if (item && method === "GET") {
    return [200, await likes.getOrLoad(item, () => query(SELECT, item))];
  }
  if (item && method === "POST") {
    // Invalidates the key in every process, even if the statement fails after its commit.
    return [200, await likes.changing(item, () => query(INCREMENT, item))];
  }
  return [404, { error: "use GET or POST /likes/ITEM, or GET /health" }];
}

const server = createServer((request, response) => {
  const reply = ([status, body]: [number, object]): void => {
    response.writeHead(status, { "Content-Type": "application/json" });
    response.end(JSON.stringify({ ...body, process: hostname() }));
  };
  respond(request.method, request.url).then(reply, (error: unknown) => {
    console.error(error);
    reply([500, { error: "the request failed" }]);
  });
});

const stop = new AbortController();
["SIGTERM", "SIGINT"].forEach((signal) => process.once(signal, () => stop.abort()));

// Writes fail until the agent has joined, so the port opens only then, and probes fail before.
while (likes.stats().problem && !stop.signal.aborted) {
  await setTimeout(100);
}
if (!stop.signal.aborted) {
  await once(server.listen({ port: 8000, signal: stop.signal }), "close");
}
// All requests have finished.
await Promise.all([likes.close(), db.end()]);
