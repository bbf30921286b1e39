// The requests that the package sends to an agent of 0.1.3, which a small server stands for.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { test } from "node:test";

import { connect } from "../src/agent.ts";

test("an agent that refuses intents gets invalidations, until the stream reconnects", async () => {
  const accepted: unknown[] = [];
  let refusals = 0;
  await using server = createServer((request, response) => {
    if (request.method === "GET") {
      return void response.writeHead(200, { "Content-Type": "text/event-stream" }).end();
    }
    void json(request).then((body) => {
      const isRefused = Object.hasOwn(body as object, "client");
      refusals += Number(isRefused);
      accepted.push(...(isRefused ? [] : [body]));
      response.writeHead(isRefused ? 422 : 200, { "Content-Type": "application/json" });
      response.end(isRefused ? '{"error": "unknown field `client`"}' : "{}");
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  process.env.WEFT_AGENT = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  process.env.WEFT_HTTP_TOKEN = "0123456789abcdef";
  const agent = connect();

  const namespace = "users";
  const begin = [{ id: 0, keys: ["1"], tags: ["t"] }];
  await agent.invalidate({ namespace, begin, keys: ["2"] }, "a");
  await agent.invalidate({ namespace, begin: [{ id: 1, all: true }], keys: ["2"] }, "a");
  await agent.invalidate({ namespace, keys: ["1"], in_doubt: true, end: [0] }, "a");
  await agent.invalidate({ namespace, end: [1] }, "a");
  assert.deepEqual(accepted, [
    { namespace, keys: ["1", "2"], tags: ["t"], confirm: true },
    { namespace, all: true, confirm: true },
    { namespace, keys: ["1"], tags: [], in_doubt: true, confirm: true },
  ]);
  assert.equal(refusals, 1);

  const stream = new AbortController();
  await agent.events({ namespaces: [namespace], cursor: "", client: "a" }, stream.signal);
  await agent.invalidate({ namespace, begin }, "a");
  assert.equal(refusals, 2);
  server.closeAllConnections();
});
