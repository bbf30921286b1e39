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

/** The status of an agent of 0.1.3 for a request with intents, whose fields it does not know. */
const UNKNOWN_FIELD = 422;

/** Some entries of a cache, or all. */
export interface Selection {
  keys?: string[];
  tags?: string[];
  all?: true;
}

/** The entries that an open write is about to change. */
export interface Intent extends Selection {
  id: number;
}

export interface Invalidation extends Selection {
  namespace: string;
  in_doubt?: true;
  begin?: Intent[];
  end?: number[];
}

export interface StreamRequest {
  namespaces: string[];
  cursor: string;
  /** The ID of this process. The agent puts its open writes in doubt when its stream ends. */
  client: string;
}

export interface Agent {
  readonly address: string;
  /** Opens the stream of events, which does not keep the process alive. */
  events(request: StreamRequest, signal: AbortSignal): Promise<Reader>;
  /** Resolves when the agent has confirmed the invalidation and the intents. */
  invalidate(invalidation: Invalidation, client: string): Promise<void>;
}

/** A failure that lasts until the set-up is corrected. */
export class RefusedError extends Error {
  status: number | undefined;
}

/** Returns whether a request has timed out, and so may still arrive. */
export function isTimeout(error: unknown): boolean {
  return (error as Error).name === "TimeoutError";
}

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
  /** Whether the agent has refused intents. A new stream may reach its successor. */
  let isOld = false;

  async function post(fields: Invalidation & { client?: string }): Promise<void> {
    const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
    const headers = { "Content-Type": "application/json" };
    const options = { agent: pool, method: "POST", path: "/v1/invalidate", headers, signal };
    const response = await request(endpoint, options, JSON.stringify({ ...fields, confirm: true }));
    await text(response).catch((error: unknown) => fail(address, error, signal));
  }

  return {
    address,
    async events({ namespaces, cursor, client }, signal) {
      const path = `/v1/caches/events?${new URLSearchParams({ namespaces: namespaces.join(" ") })}`;
      const headers = { "Last-Event-ID": cursor, "Weft-Client": client };
      const response = await request(endpoint, { agent: pool, path, headers, signal });
      isOld = false;
      const chunks = response[Symbol.asyncIterator]();
      const read = (): ReturnType<Reader["read"]> =>
        chunks.next().catch((error: unknown) => fail(address, error, signal));
      return { read };
    },
    async invalidate(invalidation, client) {
      if (!invalidation.begin && !invalidation.end) {
        return post(invalidation);
      }
      if (!isOld) {
        try {
          return await post({ ...invalidation, client });
        } catch (error) {
          if (!(error instanceof RefusedError && error.status === UNKNOWN_FIELD)) {
            throw error;
          }
          isOld = true;
        }
      }
      const plain = withoutIntents(invalidation);
      return plain && post(plain);
    },
  };
}

/** Returns the request for an agent of 0.1.3, which invalidates before a write instead. */
function withoutIntents(invalidation: Invalidation): Invalidation | undefined {
  const { namespace, in_doubt, begin = [] } = invalidation;
  const selections = [...begin, invalidation];
  const request = { namespace, ...(in_doubt && { in_doubt }) };
  if (selections.some(({ all }) => all)) {
    return { ...request, all: true };
  }
  const keys = selections.flatMap(({ keys = [] }) => keys);
  const tags = selections.flatMap(({ tags = [] }) => tags);
  return keys.length + tags.length > 0 ? { ...request, keys, tags } : undefined;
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
  if (statusCode >= 500 || statusCode === 408) {
    throw new Error(message + remedy);
  }
  throw Object.assign(new RefusedError(message + remedy), { status: statusCode });
}

/** Explains the failure of a connection. */
function fail(address: string, cause: unknown, signal: AbortSignal): never {
  const { code, message } = cause as NodeJS.ErrnoException;
  if (signal.aborted) {
    const error = new Error(`the agent at ${address} is silent`, { cause });
    throw Object.assign(error, { name: "TimeoutError" });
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
