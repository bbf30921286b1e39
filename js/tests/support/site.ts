// A site for real browsers, over HTTP/1.1, whose backend responds when and how the test says.

import { execFileSync } from "node:child_process";
import { type ServerResponse, createServer } from "node:http";
import { basename } from "node:path";
import { fileURLToPath } from "node:url";

import { type Plugin, build } from "esbuild";
import type { Browser, BrowserContext, Page } from "playwright-core";
import { expect, onTestFinished } from "vitest";

import { listen } from "../../example/cluster.js";
import type * as Weft from "../../src/index.js";
import { IS_WEBKIT, TIMEOUT_MS } from "./browsers.js";

const PACKAGE = fileURLToPath(new URL("../..", import.meta.url));
/** The commit of 0.1.3, whose tabs must work beside current ones. */
export const RELEASE = "b2a88430";

declare global {
  /** The variables of a tab. `seen` collects everything that the page would display. */
  var weft: typeof Weft, store: Weft.Store<unknown>, seen: unknown[];
  var options: Weft.StoreOptions<unknown>;
}

const STORE_SCRIPT = `
import * as weft from "weft-browser";
const options = {
  name: "notes",
  events: "/weft/events",
  send: async ({ value }, { signal }) =>
    (await fetch("/save?" + String(value).slice(0, 20), { method: "PUT", signal })).json(),
  onDiscard: (write, reason) => seen.push(reason + ": " + write.value),
};
Object.assign(globalThis, { weft, options, store: weft.createStore(options) });`;

/** Takes `weft-browser` from a commit. */
function released(commit: string): Plugin {
  return {
    name: commit,
    setup(build) {
      build.onResolve({ filter: /./ }, ({ path }) => ({
        namespace: commit,
        path: path === "weft-browser" ? "index" : basename(path, ".js"),
      }));
      build.onLoad({ filter: /./ }, ({ path }) => ({
        loader: "ts",
        contents: execFileSync("git", ["show", `${commit}:js/src/${path}.ts`]),
      }));
    },
  };
}

export class Site {
  url = "";
  readonly streams = new Set<ServerResponse>();
  /** The unanswered loads, each with the version at its arrival. */
  readonly loads: { version: number; response: ServerResponse }[] = [];
  /** The response to writes. Without one, they fail. */
  verdict: Weft.SendResult<unknown> | undefined;
  /** The values of the writes that got a verdict. */
  readonly received: string[] = [];
  version = 0;
  #script = "";

  readonly #server = createServer(({ url = "", headers }, response) => {
    response.setHeader("Cache-Control", "no-store");
    if (url === "/weft/events") {
      this.streams.add(response.writeHead(200, { "Content-Type": "text/event-stream" }));
      response.on("close", () => this.streams.delete(response));
      const isCurrent = headers["last-event-id"] === String(this.version);
      response.write((isCurrent ? "" : this.#event("reset")) + this.#event("ping"));
    } else if (url.startsWith("/api/")) {
      this.loads.push({ version: this.version, response });
    } else if (url.startsWith("/save?")) {
      this.received.push(...(this.verdict ? [url.slice("/save?".length)] : []));
      response.end(JSON.stringify(this.verdict));
    } else if (url === "/script.js") {
      response.writeHead(200, { "Content-Type": "text/javascript" }).end(this.#script);
    } else {
      response.writeHead(200, { "Content-Type": "text/html" }).end("<!doctype html>");
    }
  });

  private constructor(readonly context: BrowserContext) {}

  /** Starts a site that lasts for the current test, which fails on any uncaught error in a tab. */
  static async start(browser: Pick<Browser, "newContext">): Promise<Site> {
    const site = new Site(await browser.newContext());
    const errors: Error[] = [];
    site.context.on("weberror", (error) => errors.push(error.error()));
    site.context.setDefaultTimeout(TIMEOUT_MS);
    site.url = await listen(site.#server);
    onTestFinished(async () => {
      await site.context.close();
      site.#server.close().closeAllConnections();
      expect(errors).toEqual([]);
    });
    return site;
  }

  /** Opens a tab that runs `script`. The default one creates a store without a session. */
  async open({ script = STORE_SCRIPT, commit = "" } = {}): Promise<Page> {
    const { outputFiles } = await build({
      stdin: { contents: `globalThis.seen = [];${script}`, loader: "ts", resolveDir: PACKAGE },
      plugins: commit ? [released(commit)] : [],
      bundle: true,
      format: "esm",
      write: false,
    });
    this.#script = outputFiles[0]!.text;
    const page = await this.context.newPage();
    await page.goto(this.url);
    await page.evaluate("import('/script.js').then(() => {})");
    return page;
  }

  /** Opens a tab of the session `ann`, and waits until it is live. */
  async tab(commit = ""): Promise<Page> {
    const page = await this.open({ commit });
    await page.evaluate(() => store.init("ann"));
    await statusOf(page).toMatchObject({ live: true });
    return page;
  }

  /** Increments the version, and invalidates `keys`. */
  change(...keys: string[]): void {
    this.version++;
    this.streams.forEach((stream) => stream.write(this.#event("invalidate", keys)));
  }

  /** Sends the ping that a backend repeats every 15 s. */
  ping(): void {
    this.streams.forEach((stream) => stream.write(this.#event("ping")));
  }

  /** Waits for a load, and returns a function that responds to it. */
  async nextLoad(): Promise<(status?: number) => void> {
    await expect.poll(() => this.loads.length).toBeGreaterThan(0);
    const { version, response } = this.loads.shift()!;
    return (status = 200) => void response.writeHead(status).end(String(version));
  }

  #event(type: string, keys: string[] = []): string {
    const data = { format: 1, type, keys, tags: [], token: `t${this.version}` };
    return `id: ${this.version}\ndata: ${JSON.stringify(data)}\n\n`;
  }
}

/** Makes IndexedDB fail in one tab, until the returned function is called. */
export async function breakStorage(page: Page): Promise<() => Promise<void>> {
  const repair = await page.evaluateHandle(() => {
    const methods = Object.getOwnPropertyDescriptors(IDBFactory.prototype);
    IDBFactory.prototype.open = IDBFactory.prototype.deleteDatabase = () => {
      throw new DOMException("Internal error.", "UnknownError");
    };
    return () => void Object.defineProperties(IDBFactory.prototype, methods);
  });
  return () => repair.evaluate((repair) => repair());
}

/** A private window of WebKit keeps a cache's entries only while that cache is open somewhere. */
export async function keepLoginRecord(site: Site): Promise<void> {
  if (IS_WEBKIT) {
    await (await site.open()).evaluate(`caches.open("weft:notes").then((it) => seen.push(it))`);
  }
}

export const statusOf = (page: Page) => expect.poll(() => page.evaluate(() => store.status));
export const seenIn = (page: Page) => expect.poll(() => page.evaluate(() => seen));
