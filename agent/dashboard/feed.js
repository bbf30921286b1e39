// The event stream of fleet documents.
//
// The page opens one stream, because a browser allows only six connections to a host. It closes the
// stream while the tab is hidden or paused, which also lets the agent stop polling its peers.
// `EventSource` cannot send a bearer token, so the stream is read with `fetch`.

import { Unauthorized, describe, send, session } from "./api.js";
import { redraw } from "./dom.js";

/** @import { Fleet, PeerFigures } from "./types.js" */

const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 5000;
/** The agent sends a document every second, so a stream that is silent for this long is broken. */
const SILENCE_MS_MAX = 10_000;
/** The period that charts cover. It also limits the reports that are kept of each peer. */
export const HISTORY_MS = 300_000;

export const feed = {
  /** @type {"connecting" | "live" | "paused" | "disconnected" | "unauthorized"} */
  status: "connecting",
  /** The reason for the last disconnection. */
  error: "",
  /** @type {Fleet | null} */
  fleet: null,
  /** When `fleet` arrived, in Unix milliseconds on the browser's clock. */
  receivedAtMs: 0,
  /** Each peer's reports since the page opened, oldest first. @type {Map<string, PeerFigures[]>} */
  reports: new Map(),
};

let current = new AbortController();

/** @param {boolean} isPaused */
export function setPaused(isPaused) {
  feed.status = isPaused ? "paused" : "connecting";
  reconnect();
}

/** Closes the stream, and opens another unless the page is paused or hidden. */
export function reconnect() {
  current.abort();
  current = new AbortController();
  if (feed.status !== "paused" && !document.hidden) {
    feed.status = feed.status === "disconnected" ? feed.status : "connecting";
    follow(current.signal);
  }
  redraw();
}

/** @param {AbortSignal} closed */
async function follow(closed) {
  let retryMs = RETRY_MS_MIN;
  while (!closed.aborted) {
    const hadSession = session.token !== null;
    const error = await read(closed).catch((error) => error);
    if (closed.aborted) {
      return;
    }
    if (error instanceof Unauthorized && !hadSession) {
      feed.status = "unauthorized";
      feed.fleet = null;
      redraw();
      return;
    }
    retryMs = feed.status === "live" ? RETRY_MS_MIN : Math.min(2 * retryMs, RETRY_MS_MAX);
    feed.status = "disconnected";
    feed.error = describe(error);
    redraw();
    await new Promise((resolve) => setTimeout(resolve, retryMs));
  }
}

/** Reads one stream until it fails. @param {AbortSignal} closed */
async function read(closed) {
  const attempt = new AbortController();
  const abort = () => attempt.abort();
  closed.addEventListener("abort", abort, { signal: attempt.signal });
  let watchdog = setTimeout(abort, SILENCE_MS_MAX);
  try {
    const headers = { Accept: "text/event-stream" };
    const response = await send("v1/fleet", { headers, signal: attempt.signal });
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    let pending = "";
    for (let chunk; (chunk = await reader?.read()) && !chunk.done;) {
      clearTimeout(watchdog);
      watchdog = setTimeout(abort, SILENCE_MS_MAX);
      const events = (pending + chunk.value).split("\n\n");
      pending = events.pop() ?? "";
      // Each document replaces the previous one, so only the newest is parsed.
      const lines = events.map((event) => event.split("\n")).findLast(isFleetEvent);
      const data = lines?.filter((line) => line.startsWith("data:")).map((line) => line.slice(5));
      if (data && !closed.aborted) {
        accept(JSON.parse(data.join("\n")));
      }
    }
    throw new Error("the agent closed the connection");
  } finally {
    clearTimeout(watchdog);
    abort();
  }
}

/** @param {string[]} lines */
const isFleetEvent = (lines) => lines.some((line) => /^event: ?fleet$/.test(line));

/** @param {Fleet} fleet */
function accept(fleet) {
  const reports = fleet.peers.map(({ name, figures }) => {
    const all = feed.reports.get(name) ?? [];
    if (figures && figures.at_ms !== all.at(-1)?.at_ms) {
      all.push(figures);
    }
    const recent = all.filter((report) => report.at_ms >= fleet.now.at_ms - HISTORY_MS);
    return /** @type {const} */ ([name, recent]);
  });
  feed.reports = new Map(reports);
  feed.fleet = fleet;
  feed.receivedAtMs = Date.now();
  feed.status = "live";
  redraw();
}
