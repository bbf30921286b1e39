// express-session with connect-redis, as one application on each agent.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

import { READER_URL, WRITER_URL, eventually } from "./support.js";

async function startApplication(context, url) {
  const client = await createClient({ url }).connect();
  const store = new RedisStore({ client });
  const app = express();
  app.use(session({ store, secret: "test", resave: false, saveUninitialized: false }));
  app.get("/login", (request, response) => {
    request.session.user = "ann";
    response.end();
  });
  app.get("/user", (request, response) => response.send(request.session.user ?? "anonymous"));
  app.get("/logout", (request, response) => request.session.destroy(() => response.end()));

  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  context.after(() => {
    server.close();
    server.closeAllConnections();
    client.destroy();
  });

  async function get(path, cookie = "") {
    const address = `http://127.0.0.1:${server.address().port}${path}`;
    const response = await fetch(address, { headers: { cookie } });
    assert.equal(response.status, 200);
    return { body: await response.text(), cookie: response.headers.get("set-cookie") };
  }
  return { store, get, user: async (cookie) => (await get("/user", cookie)).body };
}

test("a session is shared until logout, which a concurrent request does not undo", async (t) => {
  const first = await startApplication(t, WRITER_URL);
  const second = await startApplication(t, READER_URL);

  const cookie = (await first.get("/login")).cookie.split(";")[0];
  await eventually(() => second.user(cookie), "ann");
  assert.deepEqual(
    (await second.store.all()).map(({ user }) => user),
    ["ann"],
  );

  // Every request extends its session with EXPIRE.
  await Promise.all([second.user(cookie), first.get("/logout", cookie), second.user(cookie)]);
  assert.equal(await first.user(cookie), "anonymous");
  await eventually(() => second.user(cookie), "anonymous");
  assert.equal(await second.store.length(), 0);
});
