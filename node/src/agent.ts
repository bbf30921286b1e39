// The two HTTP requests that a client makes. `fetch` can use no Unix socket, and an open response of
// it keeps a process alive.

import * as http from "node:http";
import { text } from "node:stream/consumers";

import type { Reader } from "../../js/src/follow.ts";
import { type Endpoint, endpointOf, readToken } from "./endpoint.ts";
import { LocalPool } from "./socket.ts";

/** A healthy agent responds within milliseconds, and waits for other peers for a second. */
const REQUEST_TIMEOUT_MS = 3_000;
/** Below the 10 s after which the agent closes an idle connection. */
const IDLE_TIMEOUT_MS = 5_000;
const RETRY_MIN_MS = 10;
const RETRY_MAX_MS = 500;

/** The remedies for the statuses that a wrong set-up causes. */
const REMEDIES: Record<number, string> = {
  401: "; set WEFT_HTTP_TOKEN_FILE to the agent's token file",
  404: "; check WEFT_AGENT",
};

export interface Invalidation {
  namespace: string;
  keys?: string[];
  tags?: string[];
  all?: true;
  in_doubt?: true;
}

export interface Agent {
  readonly address: string;
  /** Opens the stream of events, which does not keep the process alive. */
  events(namespaces: string[], cursor: string, signal: AbortSignal): Promise<Reader>;
  /** Resolves when the agent has confirmed the invalidation. */
  invalidate(invalidation: Invalidation): Promise<void>;
}

/** A failure that lasts until the set-up is corrected. */
export class RefusedError extends Error {}

/** Returns the pause after this many failures, with jitter because all workers fail together. */
export function retryDelay(failures: number): number {
  return (Math.min(RETRY_MIN_MS * 2 ** failures, RETRY_MAX_MS) * (1 + Math.random())) / 2;
}

/** Returns the agent that the environment names. It makes no connection yet. */
export function connect(): Agent {
  const endpoint = endpointOf(process.env);
  const { address } = endpoint;
  const options = { keepAlive: true, timeout: IDLE_TIMEOUT_MS };
  // A token is never sent to the local socket, as with the `weft` command.
  const pool = endpoint.isLocal ? new LocalPool(endpoint, options) : new http.Agent(options);

  return {
    address,
    async events(namespaces, cursor, signal) {
      const path = `/v1/caches/events?${new URLSearchParams({ namespaces: namespaces.join(" ") })}`;
      const headers = { "Last-Event-ID": cursor };
      const response = await request(endpoint, { agent: pool, path, headers, signal });
      const chunks = response[Symbol.asyncIterator]();
      const read = (): ReturnType<Reader["read"]> =>
        chunks.next().catch((error: unknown) => fail(address, error, signal));
      return { read };
    },
    async invalidate(invalidation) {
      const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
      const headers = { "Content-Type": "application/json" };
      const options = { agent: pool, method: "POST", path: "/v1/invalidate", headers, signal };
      const body = JSON.stringify({ ...invalidation, confirm: true });
      const response = await request(endpoint, options, body);
      await text(response).catch((error: unknown) => fail(address, error, signal));
    },
  };
}

/** Returns a successful response. A request without a body is a stream. */
async function request(
  endpoint: Endpoint,
  options: { agent: http.Agent; path: string; headers: object; signal: AbortSignal },
  body?: string,
): Promise<http.IncomingMessage> {
  const { address, url } = endpoint;
  const token = await readToken(endpoint);
  const headers = { ...options.headers, ...(token && { Authorization: `Bearer ${token}` }) };
  const path = url.pathname.replace(/\/+$/, "") + options.path;
  const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
    http
      .request(url, { ...options, path, headers }, resolve)
      .on("socket", (socket) => body === undefined && socket.unref())
      .on("error", reject)
      .end(body);
  }).catch((error: unknown) => fail(address, error, options.signal));

  const { statusCode = 0 } = response;
  const expected = body === undefined ? "text/event-stream" : "application/json";
  if (statusCode === 200 && response.headers["content-type"] === expected) {
    return response;
  }
  const reason = await text(response)
    .then((text) => (JSON.parse(text) as { error?: string }).error)
    .catch(() => undefined);
  const remedy = reason === undefined ? REMEDIES[404] : (REMEDIES[statusCode] ?? "");
  const message = `the agent at ${address} responded with ${statusCode}: ${reason ?? "no reason"}`;
  throw new (statusCode >= 500 || statusCode === 408 ? Error : RefusedError)(message + remedy);
}

/** Explains the failure of a connection. */
function fail(address: string, cause: unknown, signal: AbortSignal): never {
  const { code, message } = cause as NodeJS.ErrnoException;
  if (signal.aborted) {
    throw new Error(`the agent at ${address} is silent`, { cause });
  }
  if (code === "ECONNREFUSED" || code === "ENOENT") {
    const remedy =
      "start `weft agent`, or set WEFT_AGENT; one that listens beyond loopback needs " +
      "WEFT_HTTP_TOKEN_FILE";
    throw new Error(`no agent is reachable at ${address}; ${remedy}`, { cause });
  }
  // The name of an abstract socket begins with a null character.
  throw new Error(`cannot use the agent at ${address}: ${message.replace("\0", "@")}`, { cause });
}
