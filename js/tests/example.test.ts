// Drives the example in Chromium and Firefox, against three agents and their backends.

import { randomUUID } from "node:crypto";
import { setMaxListeners } from "node:events";

import type { Browser, BrowserContext, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test, vi } from "vitest";

import { type Peer, startCluster } from "../example/cluster.js";
import * as Weft from "../src/index.js";
import { Balancer } from "./support/balancer.js";
import { TIMEOUT_MS, launch } from "./support/browsers.js";
import { startNginx } from "./support/servers.js";

let browser: Browser;
let cluster: Awaited<ReturnType<typeof startCluster>>;
let a: Peer, b: Peer, c: Peer;
let context: BrowserContext;
let balancer: Balancer;
let pageErrors: unknown[];

beforeAll(async () => void (browser = await launch()));
afterAll(() => browser.close());

beforeEach(async () => {
  cluster = await startCluster();
  [a, b, c] = cluster.peers;
  balancer = new Balancer(a.url);
  await balancer.start();
  context = await browser.newContext();
  context.setDefaultTimeout(TIMEOUT_MS);
  pageErrors = [];
  context.on("weberror", (error) => pageErrors.push(error.error()));
  await write(a, "ann:todo", "first");
  await write(a, "ann:shopping", "milk");
});

afterEach(async () => {
  await context.close();
  balancer.stop();
  await cluster.stop();
  expect(pageErrors).toEqual([]);
  cluster.peers.forEach(({ agent }) => expect(balancer.received).not.toContain(agent.adminToken));
});

/** Writes a note on one peer, and waits until the peers in `readers` have it. */
async function write(peer: Peer, key: string, text: string, readers = [a, b, c]): Promise<void> {
  await peer.agent.write(key, { text, version: randomUUID() });
  for (const { agent } of readers) {
    await expect.poll(async () => (await agent.read(key))?.text).toBe(text);
  }
}

const status = (page: Page) => expect.poll(() => page.textContent("#status"));
const note = (page: Page, name = "todo") =>
  expect.poll(async () => [
    await page.inputValue(`#${name}`),
    await page.textContent(`[name=${name}] output`),
  ]);
const requestsFor = (part: string) => balancer.requests.filter(({ url }) => url.includes(part));

async function open(url = balancer.url): Promise<Page> {
  const page = await context.newPage();
  await page.goto(url);
  await status(page).toContain("Signed");
  if (await page.isVisible("#sign-in")) {
    await page.click("text=Sign in as Ann");
  }
  await status(page).toContain("live");
  await note(page, "shopping").toEqual(["milk", "saved"]);
  await expect.poll(() => page.textContent("[name=todo] output")).toBe("saved");
  return page;
}

async function edit(page: Page, text: string, name = "todo"): Promise<void> {
  await page.fill(`#${name}`, text);
  await page.press(`#${name}`, "Enter");
}

test("edit in one tab appears in tabs that other peers serve", async () => {
  const pages = [await open(a.url), await open(b.url), await open(c.url)];
  for (const [index, editor] of pages.entries()) {
    const text = `<img src=x onerror=alert(${index})> é`;
    await edit(editor, text);
    for (const page of pages) {
      await note(page).toEqual([text, "saved"]);
    }
  }
});

test("two tabs share one stream, which moves when its tab closes", async () => {
  const [owner, other] = [await open(), await open()];
  await write(b, "ann:todo", "second");
  await note(owner).toEqual(["second", "saved"]);
  await note(other).toEqual(["second", "saved"]);
  expect(balancer.streams.size).toBe(1);
  expect(requestsFor("todo").at(-1)?.headers["weft-token"]).toMatch(/^w1-\w{96}/);
  await owner.close();
  await write(c, "ann:todo", "third");
  await note(other).toEqual(["third", "saved"]);
  await expect.poll(() => balancer.streams.size).toBe(1);
});

test("page sends and receives edits through nginx, which balances over the backends", async (test) => {
  const upstream = [a, b, c].map(({ url }) => `server ${new URL(url).host};`).join("");
  const nginx = await startNginx(
    TIMEOUT_MS,
    (address) => `upstream backends { ${upstream} } gzip on; server { listen ${address};
      location / { proxy_pass http://backends; proxy_set_header Host $http_host; } }`,
  );
  test.onTestFinished(nginx.stop);
  const page = await open(nginx.url);
  for (const [index, peer] of [a, b, c].entries()) {
    await write(peer, "ann:todo", `edit ${index}`, []);
    await note(page).toEqual([`edit ${index}`, "saved"]);
  }
  await edit(page, "mine");
  await expect.poll(async () => (await b.agent.read("ann:todo"))?.text).toBe("mine");
});

test("reload without a backend shows stored notes, and catches up on another peer", async () => {
  const page = await open();
  balancer.disconnect();
  await page.reload();
  await note(page).toEqual(["first", "stale"]);
  await note(page, "shopping").toEqual(["milk", "stale"]);
  await write(b, "ann:todo", "missed");
  await a.agent.stop();

  balancer.received = "";
  balancer.connect(c.url);
  await note(page).toEqual(["missed", "saved"]);
  await note(page, "shopping").toEqual(["milk", "saved"]);
  expect(requestsFor("events").at(-1)?.headers["last-event-id"]).toMatch(/^\w+-\w+/);
  expect(balancer.received).toContain('"keys":["ann:todo"]');
  expect(balancer.received).not.toContain('"type":"reset"');
  await write(b, "ann:todo", "after", [c]);
  await note(page).toEqual(["after", "saved"]);
});

test("crash of the serving peer makes notes stale, and an expired cursor reloads them", async () => {
  const page = await open();
  await a.agent.stop();
  await status(page).toContain("not connected");
  await note(page).toEqual(["first", "stale"]);
  await write(b, "ann:todo", "missed", [b]);
  // The page may have reconnected to the old relay, where it would wait 45 s for the agent.
  balancer.disconnect();
  balancer.received = "";
  // This cursor is older than every peer.
  balancer.rewrite = (headers) => ({ ...headers, "last-event-id": "1" });
  balancer.connect(b.url);
  await note(page).toEqual(["missed", "saved"]);
  expect(balancer.received).toContain('"type":"reset"');
});

test("offline edits survive a reload and are sent in order, and the server wins", async () => {
  const page = await open();
  await context.setOffline(true);
  await status(page).toContain("not connected");
  const edits = [
    ["todo", "one"],
    ["shopping", "mine"],
    ["todo", "two"],
  ] as const;
  for (const [index, [name, text]] of edits.entries()) {
    await edit(page, text, name);
    await status(page).toContain(`${index + 1} queued`);
  }
  balancer.disconnect();
  await context.setOffline(false);
  await page.reload();
  await note(page).toEqual(["two", "queued"]);
  await write(c, "ann:shopping", "theirs");

  await context.setOffline(true);
  balancer.connect(b.url);
  await context.setOffline(false);
  await note(page).toEqual(["two", "saved"]);
  await note(page, "shopping").toEqual(["theirs", "saved"]);
  expect(await page.textContent("#notice")).toBe("Not saved (conflict): mine");
  const sent = requestsFor("note").filter(({ method }) => method === "PUT");
  // A write may be retried before the next one is sent.
  const names = sent.map(({ url }) => url.split("%3A")[1]);
  expect(names.filter((name, index) => name !== names[index - 1])).toEqual(
    edits.map(([name]) => name),
  );
  await expect.poll(async () => (await c.agent.read("ann:todo"))?.text).toBe("two");
});

test("logout empties every tab and the database, and users see only their keys", async () => {
  const [page, other] = [await open(), await open()];
  await write(b, "bob:secret", "hidden");
  await b.agent.request("/v1/invalidate", {
    namespace: "other",
    keys: ["ann:secret"],
    full_keys: true,
  });
  await write(b, "ann:todo", "private");
  await note(other).toEqual(["private", "saved"]);
  expect(balancer.received).not.toContain("secret");

  await page.click("#sign-out");
  await status(other).toContain("Signed out");
  await expect.poll(() => balancer.streams.size).toBe(0);
  // Both tabs can show the logout, from `localStorage`, before its transaction has begun.
  await vi.waitFor(async () => {
    const stored = JSON.stringify((await context.storageState({ indexedDB: true })).origins);
    expect(stored).toContain("weft:notes");
    expect(stored).not.toMatch(/private|milk|ann/);
  }, TIMEOUT_MS);
  expect((await context.request.get(`${balancer.url}/weft/events`)).status()).toBe(401);
  await page.click("text=Sign in as Bob");
  await note(page).toEqual(["", "saved"]);
  expect((await context.request.get(`${balancer.url}/api/note?key=ann:todo`)).status()).toBe(404);
});

test("one backend serves more browsers than its agent has streams", async () => {
  const controller = new AbortController();
  setMaxListeners(0, controller.signal);
  const last = Array.from({ length: 50 }, () => "");
  const options = {
    headers: { Cookie: `notes-user-${new URL(b.url).port}=ann` },
    signal: controller.signal,
  };
  last.forEach((_, index) =>
    Weft.watchInvalidations(
      `${b.url}/weft/events`,
      (event) =>
        (last[index] =
          "keys" in event
            ? event.keys.join()
            : last[index] || (event.type === "ping" ? "live" : "")),
      options,
    ),
  );
  await expect.poll(() => new Set(last)).toEqual(new Set(["live"]));
  await write(a, "ann:todo", "for all");
  await expect.poll(() => new Set(last)).toEqual(new Set(["ann:todo"]));
  controller.abort();
});
