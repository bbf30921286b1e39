// Reads a backend's stream of invalidations, and resumes it after interruptions.

import { type Source, follow } from "./follow.js";
import { backOff, listen, unlessAborted } from "./util.js";

/** The server sends a `ping` every 15 s. After three are missing, the stream counts as lost. */
export const SILENCE_MAX_MS = 45_000;
/** A stream that ends sooner than this has failed, even if it was working. */
const RENEWAL_MIN_MS = 10_000;

/** Where a stream continues. Both fields are opaque. */
export interface Position {
  cursor: string;
  /** Send this in the `Weft-Token` header of requests that must see all invalidations so far. */
  token: string;
}

/**
 * - `invalidate`: these keys, and entries with these tags, have changed.
 * - `reset`: anything may have changed.
 * - `ping`: all invalidations so far have been delivered.
 * - `lost`: invalidations may be delayed until the next `ping`.
 */
export type InvalidationEvent =
  | ({ type: "invalidate"; keys: string[]; tags: string[] } & Position)
  | ({ type: "reset" | "ping" } & Position)
  | { type: "lost"; error: unknown };

/** Settings of `watchInvalidations`. */
export interface WatchOptions {
  /** The position of the last event that was handled. Without it, the first event is a `reset`. */
  cursor?: string | undefined;
  token?: string | undefined;
  /** Extra request headers. A function is called for each connection. */
  headers?: HeadersInit | (() => HeadersInit | Promise<HeadersInit>);
  /** As for `fetch`. Use `include` for cookies on another origin. */
  credentials?: RequestCredentials;
  /**
   * Identifies the user, so tabs share a connection even if their `headers` differ. Without it,
   * they share one if their headers were equal at the start.
   */
  session?: string | undefined;
  /** Stops watching. */
  signal?: AbortSignal;
}

/**
 * Calls `listener` for each event from `url`, and reconnects until `options.signal` is aborted.
 *
 * The next event waits for the promise that `listener` returns. If `listener` fails, the stream
 * reconnects and delivers the event's invalidations again.
 */
export async function readStream(
  url: string | URL,
  listener: (event: InvalidationEvent) => unknown,
  options: WatchOptions & { signal: AbortSignal },
): Promise<void> {
  let { cursor = "", token = "" } = options;
  let startedAt = 0;
  let isLive = false;

  const source: Source = {
    silenceMaxMs: SILENCE_MAX_MS,
    startTimer: (task, milliseconds) => setTimeout(task, milliseconds),
    async connect(connection) {
      const { signal } = connection;
      startedAt = Date.now();
      isLive = false;
      listen("offline", () => connection.abort(new Error("offline")), signal);
      const headers = await unlessAborted(headersOf(options), signal);
      const own = { Accept: "text/event-stream", "Last-Event-ID": cursor, "Weft-Token": token };
      Object.entries(own).forEach(([name, value]) => value && headers.set(name, value));
      const { credentials = "same-origin" } = options;
      const response = await fetch(url, { headers, credentials, signal, cache: "no-store" });
      const { status, body } = response;
      const type = response.headers.get("Content-Type");
      if (status === 400 || status === 431) {
        // The cursor of a large mesh can exceed a proxy's limit on headers.
        cursor = token = "";
      }
      if (!(response.ok && body && type?.startsWith(own.Accept))) {
        throw new Error(`${url} returned ${status} (${type}) instead of an event stream`);
      }
      return body.getReader();
    },
    async receive(id, data) {
      const event = parseEvent(id, data);
      await listener(event);
      ({ cursor, token } = event);
      return event.type === "ping" && (isLive = true);
    },
    // The server ends a working stream every few minutes, to authorise it again.
    mayEnd: () => isLive && Date.now() - startedAt >= RENEWAL_MIN_MS,
    recover: (error, failures) =>
      // The wait starts first, so that it sees the network return while the listener runs.
      Promise.allSettled([
        backOff(failures, options.signal),
        (async () => await listener({ type: "lost", error }))(),
      ]),
  };
  await follow(source, options.signal);
}

export async function headersOf({ headers }: WatchOptions): Promise<Headers> {
  return new Headers(typeof headers === "function" ? await headers() : headers);
}

/** Treats anything that this version does not understand as a reset, which is always safe. */
function parseEvent(cursor: string, data: string): InvalidationEvent & Position {
  const { format, type, keys, tags, token } = JSON.parse(data) as Record<string, unknown>;
  const position = { cursor, token: typeof token === "string" ? token : "" };
  const isTextList = (list: unknown): list is string[] =>
    Array.isArray(list) && list.every((item) => typeof item === "string");
  return format === 1 && type === "invalidate" && isTextList(keys) && isTextList(tags)
    ? { type, keys, tags, ...position }
    : { type: format === 1 && type === "ping" ? type : "reset", ...position };
}
