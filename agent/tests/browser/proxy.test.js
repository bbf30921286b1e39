// The page behind nginx, with TLS and a path prefix, set up as the deployment guide says.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { ADMIN_TOKEN, Agent } from "./agents.js";
import { Tab, launch } from "./browser.js";
import { startNginx } from "./servers.js";
import { TIMEOUT_MS } from "./wait.js";

test("page signs in, streams and traces behind a TLS proxy", async (context) => {
  const directory = mkdtempSync(join(tmpdir(), "weft-browser-"));
  context.after(() => rmSync(directory, { recursive: true }));
  const request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key -out cert";
  execFileSync("openssl", request.split(" "), { cwd: directory, stdio: "pipe" });
  const agent = new Agent("a", 0, []);
  const nginx = await startNginx(
    TIMEOUT_MS,
    (address) => `server { listen ${address} ssl http2;
      ssl_certificate ${directory}/cert; ssl_certificate_key ${directory}/key;
      location /weft/ { proxy_pass ${agent.url}/; proxy_buffering off; } }`,
  );
  context.after(nginx.stop);
  const origin = `https://localhost:${new URL(nginx.url).port}`;
  agent.flags.push(`--http-origin=${origin}`);
  context.after(() => agent.kill());
  const [browser] = await Promise.all([launch(), agent.start()]);
  context.after(() => browser.close());

  const { url } = await agent.command("dashboard", `--public-url=${origin}/weft`);
  const tab = await Tab.open(browser, url, { ignoreHTTPSErrors: true });
  await tab.expect(".identity", /Served by a/);
  assert.equal(tab.page.url(), `${origin}/weft/index.html#/overview`);
  await tab.trace("users", "ann");
  await agent.request("/v1/invalidate", { namespace: "users", keys: ["ann"], reason: "renamed" });
  await tab.expect(".reason", ["renamed"]);
  // Only a later event of the stream can bring a second peer.
  const second = new Agent("b", 1, [agent.flags[1].replace("--bind", "--seed")]);
  context.after(() => second.kill());
  await second.start();
  await tab.show("Peers");
  await tab.expect("tbody th", ["a", "b"]);
  await tab.assertConfined(ADMIN_TOKEN);

  await tab.page.goto(`${origin}/weft`);
  await tab.expect(".identity", /Served by a/);
});
