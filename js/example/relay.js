// Relays an agent's invalidations to browsers, and filters them for each user.
//
// An agent serves at most 32 streams, so all browsers share one. A browser that connects first gets
// a short stream of its own, which starts at its cursor and ends once it has caught up.

import { watchInvalidations } from "weft-browser/events";

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { InvalidationEvent } from "weft-browser" */
/** @typedef {Exclude<InvalidationEvent, { type: "lost" }>} ServerEvent */

const CLIENTS_MAX = 10_000;
/** Leaves half of the agent's streams to others. Browsers retry if they are refused. */
const CATCH_UPS_MAX = 16;
/** A browser that falls this far behind is disconnected, and resumes from its cursor. */
const HELD_EVENTS_MAX = 1_000;
const UNSENT_BYTES_MAX = 1 << 20;
/** Streams end after this long, so that the browser's next request is authorised again. */
const LIFETIME_MS = 300_000;

export class Relay {
  /** @type {Set<(event: InvalidationEvent) => void>} */
  #clients = new Set();
  #catchUps = 0;
  #isLive = false;
  #url;
  #headers;
  #stop;

  /** @param {string} agent The admin URL. @param {string} adminToken @param {string} namespace */
  constructor(agent, adminToken, namespace) {
    this.#url = `${agent}/v1/events?${new URLSearchParams({ namespace }).toString()}`;
    this.#headers = { Authorization: `Bearer ${adminToken}` };
    this.#stop = watchInvalidations(
      this.#url,
      (event) => {
        if (event.type === "lost") {
          console.error(`Cannot follow the agent; retrying. ${String(event.error)}`);
        }
        this.#isLive = event.type === "ping" || (this.#isLive && event.type !== "lost");
        this.#clients.forEach((forward) => forward(event));
      },
      { headers: this.#headers },
    );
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
    if (!this.#isLive || this.#catchUps >= CATCH_UPS_MAX || this.#clients.size >= CLIENTS_MAX) {
      response.writeHead(503).end("The event stream is unavailable or busy. Try again.\n");
      return;
    }
    response.writeHead(200, {
      "Content-Type": "text/event-stream",
      "Cache-Control": "no-store, no-transform",
      "X-Accel-Buffering": "no",
    });
    /** @param {InvalidationEvent} event */
    const send = (event) => {
      if (event.type === "lost" || response.writableLength > UNSENT_BYTES_MAX) {
        response.destroy();
      } else if (!response.writableEnded) {
        response.write(encode(event, allows));
      }
    };
    /** @type {InvalidationEvent[] | undefined} The shared events that wait for the catch-up. */
    let held = [];
    /** @param {InvalidationEvent} event */
    const forward = (event) => {
      if (!held) {
        send(event);
      } else if (held.push(event) > HELD_EVENTS_MAX) {
        response.destroy();
      }
    };
    const endCatchUp = () => {
      if (held) {
        stopCatchUp();
        this.#catchUps--;
        held.forEach(send);
        held = undefined;
      }
    };

    this.#clients.add(forward);
    this.#catchUps++;
    const stopCatchUp = watchInvalidations(
      this.#url,
      (event) => {
        send(event);
        if (event.type === "ping") {
          endCatchUp();
        }
      },
      {
        headers: this.#headers,
        cursor: request.headers["last-event-id"]?.toString(),
        token: request.headers["weft-token"]?.toString(),
      },
    );
    const timer = setTimeout(() => response.end(), LIFETIME_MS);
    response.on("close", () => {
      clearTimeout(timer);
      this.#clients.delete(forward);
      endCatchUp();
    });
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
