// Shares one event stream between tabs, since HTTP/1.1 gives a site only six connections.
//
// The leader broadcasts each event with the cursor that preceded it. A tab at another cursor
// may have missed something, and gives its listener a `reset` first.

import { inOneTab } from "./leader.js";
import { type InvalidationEvent, type WatchOptions, headersOf, readStream } from "./reader.js";
import { backOff, childOf, newId, openChannel, whileActive, withTimeout } from "./util.js";

/** If more events wait for a listener, one `reset` replaces them. */
const WAITING_MAX = 1_000;
/** A tab whose `headers` take longer gets a stream of its own. */
const HEADERS_TIMEOUT_MS = 10_000;

type Listener = (event: InvalidationEvent) => unknown;
type Message = "joined" | [event: InvalidationEvent, after: string | undefined];

/**
 * Calls `listener` for each event from `url`, and reconnects until the returned function is called.
 * In a browser, all watchers of the same URL and user share one connection.
 *
 * That connection cannot replay events for one tab. A tab receives a `reset` if it missed events
 * while frozen, starts at another cursor than the others, or falls 1,000 events behind.
 *
 * The next event waits for the promise that `listener` returns. If `listener` fails, it receives
 * `lost`, and then the event's invalidations again.
 */
export function watchInvalidations(
  url: string | URL,
  listener: Listener,
  options: WatchOptions = {},
): () => void {
  const watch = childOf(options.signal);
  const { signal } = watch;
  // A server has no tabs, and its watchers may belong to different users.
  void (globalThis.location ? share : readStream)(url, listener, { ...options, signal });
  return () => watch.abort();
}

async function share(
  url: string | URL,
  listener: Listener,
  options: WatchOptions & { signal: AbortSignal },
): Promise<void> {
  const { signal } = options;
  const name = await withTimeout("headers", HEADERS_TIMEOUT_MS, () =>
    streamName(url, options),
  ).catch(newId);
  const deliver = createInbox(listener, signal);
  let { cursor, token } = options;

  function receive(event: InvalidationEvent, after: string | undefined): void {
    if (event.type !== "lost") {
      if (after !== cursor && event.type !== "reset") {
        deliver({ type: "reset", cursor: event.cursor, token: event.token });
      }
      ({ cursor, token } = event);
    }
    deliver(event);
  }

  let connect: (() => void) | undefined;
  let post: (message: Message) => void;
  whileActive(signal, (active) => {
    // An empty cursor cannot show that this tab missed nothing while it was away.
    cursor ||= undefined;
    // A new connection gives the new tab a `ping` at once, and has the cookies of its login.
    post = openChannel<Message>(name, active, (message) =>
      message === "joined" ? connect?.() : receive(...message),
    );
    post("joined");
  });
  inOneTab(name, signal, (turn) => {
    let connection: AbortController | undefined;
    connect = () => {
      connection?.abort();
      connection = childOf(turn);
      let after = cursor;
      const broadcast = (event: InvalidationEvent): void => {
        // A `headers` function can throw values that cannot be cloned.
        post([
          event.type === "lost" ? { ...event, error: new Error(String(event.error)) } : event,
          after,
        ]);
        receive(event, after);
        after = event.type === "lost" ? after : event.cursor;
      };
      void readStream(url, broadcast, { ...options, cursor, token, signal: connection.signal });
    };
    connect();
  });
}

/** Identifies a stream by a 61-bit polynomial hash, since any script can list lock names. */
async function streamName(url: string | URL, options: WatchOptions): Promise<string> {
  const user = options.session ?? [...(await headersOf(options))];
  let hash = 0n;
  for (const char of JSON.stringify([new URL(url, location.href), options.credentials, user])) {
    hash = (hash * 65_599n + BigInt(char.codePointAt(0)!)) % (2n ** 61n - 1n);
  }
  return "weft-events:" + hash;
}

/** Queues events for a listener, so that one that is slow or fails delays no other tab. */
function createInbox(listener: Listener, signal: AbortSignal): (event: InvalidationEvent) => void {
  /** The first is being handled. */
  const waiting: InvalidationEvent[] = [];
  const call = async (event: InvalidationEvent): Promise<unknown> => await listener(event);

  async function drain(): Promise<void> {
    for (let failures = 0; waiting[0] && !signal.aborted;) {
      const [event] = waiting;
      try {
        await call(event);
        failures = 0;
      } catch (error) {
        if (event.type !== "lost") {
          await Promise.allSettled([backOff(failures++, signal), call({ type: "lost", error })]);
          continue;
        }
      }
      waiting.shift();
    }
  }

  return (event) => {
    if (waiting.length > WAITING_MAX) {
      const last = waiting.splice(1).findLast((event) => event.type !== "lost");
      if (last) {
        waiting.push({ type: "reset", cursor: last.cursor, token: last.token });
      }
    }
    if (waiting.push(event) === 1) {
      void drain();
    }
  };
}
