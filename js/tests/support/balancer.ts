// A load balancer in front of the example's backends. It records all that a browser receives.

import { type IncomingHttpHeaders, type ServerResponse, createServer, request } from "node:http";

import { listen } from "../../example/cluster.js";

export class Balancer {
  url = "";
  /** The headers and bodies of all responses. */
  received = "";
  readonly requests: { method: string; url: string; headers: IncomingHttpHeaders }[] = [];
  readonly streams = new Set<ServerResponse>();
  /** Applied to the headers of each request. */
  rewrite: (headers: IncomingHttpHeaders) => IncomingHttpHeaders = (headers) => headers;
  #backend: string;
  #isDown = false;

  readonly #server = createServer((incoming, response) => {
    const { method = "", url = "", headers } = incoming;
    if (this.#isDown && /^\/(api|weft)\//.test(url)) {
      response.destroy();
      return;
    }
    this.requests.push({ method, url, headers });
    const options = { method, headers: this.rewrite(headers), agent: false };
    const outgoing = request(this.#backend + url, options, (reply) => {
      this.received += reply.rawHeaders.join("\n");
      reply.on("data", (chunk) => (this.received += String(chunk)));
      reply.on("error", () => response.destroy());
      reply.pipe(response.writeHead(reply.statusCode ?? 502, reply.headers));
    });
    incoming.pipe(outgoing).on("error", () => response.destroy());
    if (url === "/weft/events") {
      this.streams.add(response);
    }
    response.on("close", () => (this.streams.delete(response), outgoing.destroy()));
  });

  constructor(backend: string) {
    this.#backend = backend;
  }

  async start(): Promise<void> {
    this.url = await listen(this.#server);
  }

  /** Fails all requests except those for the page, as if a service worker provided that. */
  disconnect(): void {
    this.#isDown = true;
    this.streams.forEach((stream) => stream.destroy());
  }

  connect(backend = this.#backend): void {
    this.#backend = backend;
    this.#isDown = false;
  }

  stop(): void {
    this.#server.close().closeAllConnections();
  }
}
