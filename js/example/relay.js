// Relays an agent's invalidations to browsers, and filters them for each user.
//
// An agent serves at most 32 streams, so all browsers share one. A browser that connects first gets
// a short stream of its own, which starts at its cursor and ends once it has caught up.
// Browsers that connect while the agent is down need none: the shared stream begins with a reset.

import { watchInvalidations } from "weft-browser/events";

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { InvalidationEvent } from "weft-browser" */
/** @typedef {Exclude<InvalidationEvent, { type: "lost" }>} ServerEvent */
/**
 * @typedef {object} Client
 * @property {IncomingMessage} request
 * @property {ServerResponse} response
 * @property {(keyOrTag: string) => boolean} allows
 * @property {number} arrivedAt
 * @property {CatchUp | undefined} [catchUp]
 */
/**
 * @typedef {object} CatchUp
 * @property {Set<Client>} clients
 * @property {InvalidationEvent[]} held The shared events that wait for the catch-up.
 * @property {() => void} stop
 */

const CLIENTS_MAX = 10_000;
/** Leaves half of the agent's streams to others. */
const CATCH_UPS_MAX = 16;
/**
 * Once a browser has waited this long for a catch-up, all waiting share one reset. It is below the
 * 2 s for which an agent waits for a token, so unreachable tokens delay a browser only once.
 */
const WAIT_MAX_MS = 1_000;
/** Every browser waits for the shared stream, so its retries do not back off. */
const RETRY_MS = 500;
/** A browser that falls this far behind is disconnected, and resumes from its cursor. */
const HELD_EVENTS_MAX = 1_000;
const UNSENT_BYTES_MAX = 1 << 20;
/** Streams end within this time, so that the browser's next request is authorised again. */
const LIFETIME_MS = 300_000;

export class Relay {
  /** @type {Set<Client>} */
  #clients = new Set();
  /** @type {Set<Client>} The clients whose catch-up has not begun, oldest first. */
  #waiting = new Set();
  /** @type {Set<CatchUp>} */
  #catchUps = new Set();
  /** Whether the shared stream has sent its first event. */
  #hasBegun = false;
  #lastError = "";
  #url;
  #headers;
  #stop = () => {};

  /** @param {string} agent The admin URL. @param {string} adminToken @param {string} namespace */
  constructor(agent, adminToken, namespace) {
    this.#url = `${agent}/v1/events?${new URLSearchParams({ namespace }).toString()}`;
    this.#headers = { Authorization: `Bearer ${adminToken}` };
    this.#follow();
  }

  close() {
    this.#stop();
  }

  /**
   * Responds with an event stream.
   *
   * @param {IncomingMessage} request
   * @param {ServerResponse} response
   * @param {(keyOrTag: string) => boolean} allows Whether this user may learn of a change.
   */
  serve(request, response, allows) {
    if (this.#clients.size >= CLIENTS_MAX) {
      response.writeHead(503).end("The event stream is busy. Try again.\n");
      return;
    }
    response.writeHead(200, {
      "Content-Type": "text/event-stream",
      "Cache-Control": "no-store, no-transform",
      "X-Accel-Buffering": "no",
    });
    /** @type {Client} */
    const client = { request, response, allows, arrivedAt: Date.now() };
    // The jitter keeps browsers that arrived together from returning together.
    const timer = setTimeout(() => response.end(), (LIFETIME_MS * (1 + Math.random())) / 2);
    response.on("close", () => {
      clearTimeout(timer);
      this.#clients.delete(client);
      this.#waiting.delete(client);
      if (client.catchUp?.clients.delete(client) && client.catchUp.clients.size === 0) {
        this.#endCatchUp(client.catchUp);
      }
    });
    this.#clients.add(client);
    if (this.#hasBegun) {
      this.#waiting.add(client);
      this.#admit();
    }
  }

  /** Opens the shared stream. It has no position, which a restarted agent could never reach. */
  #follow() {
    this.#stop = watchInvalidations(
      this.#url,
      (event) => (event.type === "lost" ? this.#retry(String(event.error)) : this.#forward(event)),
      { headers: this.#headers },
    );
  }

  /** @param {string} error */
  #retry(error) {
    if (this.#hasBegun || error !== this.#lastError) {
      console.error(`Cannot follow the agent; retrying. ${error}`);
    }
    if (this.#hasBegun) {
      this.#waiting.clear();
      this.#clients.forEach(({ response }) => response.destroy());
    }
    this.#hasBegun = false;
    this.#lastError = error;
    this.#stop();
    const timer = setTimeout(() => this.#follow(), RETRY_MS);
    this.#stop = () => clearTimeout(timer);
  }

  /** @param {ServerEvent} event */
  #forward(event) {
    this.#hasBegun = true;
    for (const { held, clients } of [...this.#catchUps]) {
      if (held.push(event) > HELD_EVENTS_MAX) {
        clients.forEach(({ response }) => response.destroy());
      }
    }
    for (const client of this.#clients) {
      if (!client.catchUp && !this.#waiting.has(client)) {
        send(client, event);
      }
    }
  }

  /** Starts the next catch-up, if a client waits and a stream is free. */
  #admit() {
    const [oldest] = this.#waiting;
    if (!oldest || this.#catchUps.size >= CATCH_UPS_MAX) {
      return;
    }
    const isOverdue = Date.now() - oldest.arrivedAt > WAIT_MAX_MS;
    const clients = new Set(isOverdue ? this.#waiting : [oldest]);
    const position = isOverdue ? {} : oldest.request.headers;
    const stop = watchInvalidations(
      this.#url,
      (event) => {
        clients.forEach((client) => send(client, event));
        if (event.type === "ping") {
          this.#endCatchUp(catchUp);
        }
      },
      {
        headers: this.#headers,
        cursor: position["last-event-id"]?.toString(),
        token: position["weft-token"]?.toString(),
      },
    );
    /** @type {CatchUp} */
    const catchUp = { clients, held: [], stop };
    this.#catchUps.add(catchUp);
    for (const client of clients) {
      this.#waiting.delete(client);
      client.catchUp = catchUp;
    }
  }

  /** @param {CatchUp} catchUp */
  #endCatchUp(catchUp) {
    catchUp.stop();
    this.#catchUps.delete(catchUp);
    for (const client of catchUp.clients) {
      client.catchUp = undefined;
      catchUp.held.forEach((event) => send(client, event));
    }
    this.#admit();
  }
}

/** @param {Client} client @param {InvalidationEvent} event */
function send({ response, allows }, event) {
  if (event.type === "lost" || response.writableLength > UNSENT_BYTES_MAX) {
    response.destroy();
  } else if (!response.writableEnded) {
    response.write(encode(event, allows));
  }
}

/**
 * Returns an event's text for one user, which is empty if they may see none of it.
 *
 * @param {ServerEvent} event @param {(keyOrTag: string) => boolean} allows
 */
function encode({ cursor, ...event }, allows) {
  if (event.type === "invalidate") {
    event.keys = event.keys.filter(allows);
    event.tags = event.tags.filter(allows);
    if (event.keys.length + event.tags.length === 0) {
      return "";
    }
  }
  return `id: ${cursor}\ndata: ${JSON.stringify({ format: 1, ...event })}\n\n`;
}
