// A loopback server that serves the page from disk under a path prefix, with generated responses.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname } from "node:path";
import { json } from "node:stream/consumers";

export const POLICY =
  "default-src 'self'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const PREFIX = "/tools/weft/";
const TYPES = {
  ".html": "text/html",
  ".css": "text/css",
  ".js": "text/javascript",
  ".svg": "image/svg+xml",
};

export class StandIn {
  /** The open event streams. */
  streams = new Set();
  #server = createServer((request, response) => this.#serve(request, response));
  #ticker;

  static async start(responses) {
    const standIn = new StandIn();
    standIn.responses = responses;
    await once(standIn.#server.listen(0, "127.0.0.1"), "listening");
    standIn.url = `http://127.0.0.1:${standIn.#server.address().port}${PREFIX}`;
    standIn.#ticker = setInterval(() => standIn.push(), 1000);
    return standIn;
  }

  /** Sends the fleet document on every stream. */
  push() {
    for (const stream of this.streams) {
      stream.write(`event: fleet\ndata: ${JSON.stringify(this.responses["v1/fleet"])}\n\n`);
    }
  }

  stop() {
    clearInterval(this.#ticker);
    this.#server.close();
    this.#server.closeAllConnections();
  }

  async #serve(request, response) {
    const { pathname } = new URL(request.url, this.url);
    const path = pathname.startsWith(PREFIX) ? pathname.slice(PREFIX.length) || "index.html" : "";
    const body = request.method === "POST" ? await json(request) : {};
    if (path === "v1/fleet") {
      response.writeHead(200, { "Content-Type": "text/event-stream" });
      this.streams.add(response.on("close", () => this.streams.delete(response)));
      this.push();
    } else if (path === "v1/sessions") {
      response.end(JSON.stringify({ token: "generated" }));
    } else if (path === "v1/trace" && body.after) {
      const { lanes, cursor } = this.responses[path];
      response.end(
        JSON.stringify({
          lanes: lanes.map((lane) => ({ ...lane, earlier: [], events: [] })),
          cursor,
        }),
      );
    } else if (path in this.responses) {
      response.end(JSON.stringify(this.responses[path]));
    } else if (extname(path) in TYPES) {
      response.writeHead(200, {
        "Content-Type": TYPES[extname(path)],
        "Content-Security-Policy": POLICY,
      });
      response.end(await readFile(new URL(`page/${path}`, import.meta.url)));
    } else {
      response.writeHead(404).end();
    }
  }
}
