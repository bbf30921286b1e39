// Small helpers for timers, page events and locks.

const BACKOFF_MIN_MS = 250;
const BACKOFF_MAX_MS = 30_000;

/** Listens for a page event, also in workers. Does nothing in Node.js. */
export function listen(type: string, listener: () => void, signal: AbortSignal): void {
  // `freeze` and `resume` are sent to the document and do not bubble.
  (globalThis as Partial<EventTarget>).addEventListener?.(type, listener, {
    signal,
    capture: true,
  });
}

/**
 * Returns a controller that is also aborted with `parent`. Abort it when it is no longer needed.
 */
export function childOf(parent: AbortSignal): AbortController {
  const child = new AbortController();
  const abort = (): void => child.abort(parent.reason);
  if (parent.aborted) {
    abort();
  }
  parent.addEventListener("abort", abort, { signal: child.signal });
  return child;
}

/** Resolves when `signal` is aborted. */
export function aborted(signal: AbortSignal): Promise<unknown> {
  return new Promise((resolve) =>
    signal.aborted ? resolve(0) : signal.addEventListener("abort", resolve),
  );
}

/** Waits before a retry, with exponential backoff and jitter. Ends early if the network returns. */
export async function backOff(failures: number, signal: AbortSignal): Promise<void> {
  const wait = childOf(signal);
  const end = (): void => wait.abort();
  const limit = Math.min(BACKOFF_MIN_MS * 2 ** failures, BACKOFF_MAX_MS);
  const timer = setTimeout(end, (limit * (1 + Math.random())) / 2);
  listen("online", end, wait.signal);
  await aborted(wait.signal);
  clearTimeout(timer);
}

/** Returns the Web Locks API, which only secure origins have. */
export function webLocks(): LockManager | undefined {
  return (globalThis as { navigator?: Partial<Navigator> }).navigator?.locks;
}

/**
 * Runs `task` in one tab at a time. Without a `lock`, or if locks are unavailable, every tab runs
 * it. It is aborted while its page is frozen or in the back/forward cache, and then runs again.
 */
export function inOneTab(
  lock: string | undefined,
  signal: AbortSignal,
  task: (signal: AbortSignal) => Promise<unknown>,
): void {
  let turn: AbortController | undefined;
  const start = (): void => {
    if (turn && !turn.signal.aborted) {
      return;
    }
    const { signal: own } = (turn = childOf(signal));
    const run = (): Promise<unknown> | undefined => (own.aborted ? undefined : task(own));
    const locks = webLocks();
    // The request fails when it is aborted.
    void (lock && locks ? locks.request(lock, { signal: own }, run).catch(run) : run());
  };
  const stop = (): void => turn?.abort();
  listen("pagehide", stop, signal);
  listen("freeze", stop, signal);
  listen("pageshow", start, signal);
  listen("resume", start, signal);
  start();
}
