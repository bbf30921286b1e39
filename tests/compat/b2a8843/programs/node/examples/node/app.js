// A price service that caches reads in its own process. The local Weft agent invalidates them.

import express from "express";
import { createClient } from "redis";

const store = createClient({
  url: process.env.REDIS_URL ?? "redis://127.0.0.1:6380",
  // Client-side caching needs RESP3, which carries the invalidations.
  RESP: 3,
  // The TTL limits staleness if the agent hangs, and so sends no invalidations.
  clientSideCache: { maxEntries: 10_000, ttl: 300_000 },
  // Fail requests while the agent is down, instead of queueing them.
  disableOfflineQueue: true,
});
store.on("error", (/** @type {Error} */ error) => console.error(`Redis: ${error.message}`));
await store.connect();

const app = express();
app.use(express.json());

app.get("/prices/:item", async (request, response) => {
  // Only the first read after a change reaches the agent.
  const cents = await store.get(`price:${request.params.item}`);
  if (cents === null) {
    response.status(404).json({ error: `${request.params.item} has no price` });
  } else {
    response.json({ cents: Number(cents) });
  }
});

app.put("/prices/:item", async (request, response) => {
  /** @type {unknown} */
  const cents = request.body?.cents;
  if (typeof cents === "number" && Number.isSafeInteger(cents) && cents >= 0) {
    await store.set(`price:${request.params.item}`, cents);
    response.status(204).end();
  } else {
    response.status(400).json({ error: "cents must be a non-negative integer" });
  }
});

app.delete("/prices/:item", async (request, response) => {
  await store.del(`price:${request.params.item}`);
  response.status(204).end();
});

app.listen(Number(process.env.PORT ?? 3000), "127.0.0.1");
