// The application's backend: a login, notes that are stored in one agent, and the event stream.

import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

import { NAMESPACE, toNote } from "./agent.js";
import { Relay } from "./relay.js";

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { Agent, Note } from "./agent.js" */
/** @import { SendResult } from "weft-browser" */

const BODY_BYTES_MAX = 64 * 1024;
const USERS = ["ann", "bob"];
const FILES = new Map([
  ["/", { type: "text/html", url: new URL("index.html", import.meta.url) }],
  ["/page.js", { type: "text/javascript", url: new URL("page.js", import.meta.url) }],
  [
    "/weft-browser.js",
    { type: "text/javascript", url: new URL("../dist/index.js", import.meta.url) },
  ],
]);

/** Returns a server that is not listening yet. @param {Agent} agent */
export function createBackend(agent) {
  const relay = new Relay(agent.url, agent.adminToken, NAMESPACE);
  /** @type {Promise<unknown>} The last save. Each waits for the one before. */
  let saving = Promise.resolve();

  /** @param {IncomingMessage} request @param {ServerResponse} response */
  async function route(request, response) {
    const { pathname, searchParams } = new URL(request.url ?? "/", "http://backend");
    /** @param {number} status @param {unknown} body */
    const reply = (status, body) =>
      void response
        .writeHead(status, { "Content-Type": "application/json", "Cache-Control": "no-store" })
        .end(JSON.stringify(body));

    const file = FILES.get(pathname);
    if (file) {
      const content = await readFile(file.url);
      return void response.writeHead(200, { "Content-Type": file.type }).end(content);
    }
    // There are no passwords here. A real backend uses its own sessions. Each port is an origin
    // with its own store, but browsers share cookies between ports, so the name includes the port.
    const cookie = `notes-user-${Number(request.headers.host?.split(":").at(-1))}`;
    if (pathname === "/api/session" && request.method === "PUT") {
      const name = USERS.find((name) => name === searchParams.get("user")) ?? "";
      response.setHeader("Set-Cookie", `${cookie}=${name}; Path=/; HttpOnly; SameSite=Strict`);
      return reply(200, {});
    }
    const cookies = request.headers.cookie?.split("; ") ?? [];
    const user = USERS.find((name) => cookies.includes(`${cookie}=${name}`));
    if (pathname === "/api/session") {
      return reply(200, { user, peer: agent.name });
    }
    if (!user) {
      return reply(401, { error: "sign in first" });
    }

    /** @param {string} keyOrTag */
    const allows = (keyOrTag) => keyOrTag.startsWith(`${user}:`);
    if (pathname === "/weft/events") {
      return relay.serve(request, response, allows);
    }
    // Keys begin with their user, so a queued write is never saved for another one.
    const key = searchParams.get("key") ?? "";
    if (pathname !== "/api/note" || !allows(key)) {
      return reply(404, { error: "no such note" });
    }
    if (request.method !== "PUT") {
      return reply(200, {
        value: await agent.read(key, request.headers["weft-token"]?.toString()),
      });
    }
    if (!(Number(request.headers["content-length"]) <= BODY_BYTES_MAX)) {
      return reply(413, { status: "rejected" });
    }
    const body = /** @type {{ value?: unknown, base?: unknown } | null} */ (
      await json(request).catch(() => null)
    );
    const verdict = saving.then(() => save(agent, key, toNote(body?.value), toNote(body?.base)));
    saving = verdict.catch(() => undefined);
    reply(200, await verdict);
  }

  return createServer((request, response) => {
    route(request, response).catch((error) => {
      console.error(String(error));
      response.writeHead(503).end("The notes are unavailable. Try again.\n");
    });
  }).on("close", () => relay.close());
}

/**
 * Saves a note unless it has changed since `base`. Each edit has a random version, which also
 * identifies a repeated request.
 *
 * The check and the write are not atomic across peers. If two backends pass the check at the same
 * moment, the later write wins. With a database, use a conditional update.
 *
 * @param {Agent} agent @param {string} key @param {Note | undefined} note @param {Note} [base]
 * @returns {Promise<SendResult<Note>>}
 */
async function save(agent, key, note, base) {
  if (!note) {
    return { status: "rejected" };
  }
  const current = await agent.read(key);
  if (current?.version !== note.version) {
    if (current?.version !== base?.version) {
      return { status: "conflict", value: current };
    }
    await agent.write(key, note);
  }
  return { status: "saved", value: note };
}
