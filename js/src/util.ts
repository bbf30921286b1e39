// Small helpers for timers, page events, channels and locks.

const BACKOFF_MIN_MS = 250;
export const BACKOFF_MAX_MS = 30_000;
/** About 23 days. A timer of 2^31 ms or more would fire at once. */
const TIMER_MAX_MS = 2e9;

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
export function childOf(parent?: AbortSignal): AbortController {
  const child = new AbortController();
  const abort = (): void => child.abort(parent?.reason);
  if (parent?.aborted) {
    abort();
  }
  parent?.addEventListener("abort", abort, { signal: child.signal });
  return child;
}

/** Resolves when `signal` is aborted. */
export function aborted(signal: AbortSignal): Promise<unknown> {
  return new Promise((resolve) =>
    signal.aborted ? resolve(0) : signal.addEventListener("abort", resolve),
  );
}

/** Stops waiting for `work` when `signal` is aborted, and rejects with its reason. */
export function unlessAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
  return Promise.race([work, aborted(signal).then(() => signal.throwIfAborted() as never)]);
}

/**
 * Rejects after a timeout or when `parent` is aborted, even if `task` ignores its signal. That
 * signal is aborted unless the task succeeds.
 */
export async function withTimeout<T>(
  what: string,
  milliseconds: number,
  task: (signal: AbortSignal) => Promise<T>,
  parent?: AbortSignal,
): Promise<T> {
  const wait = childOf(parent);
  const call = childOf();
  const expire = (): void =>
    wait.abort(new DOMException(`weft: ${what} timed out`, "TimeoutError"));
  const timer = setTimeout(expire, Math.min(milliseconds, TIMER_MAX_MS));
  try {
    return await unlessAborted(task(call.signal), wait.signal);
  } catch (error) {
    call.abort(error);
    throw error;
  } finally {
    clearTimeout(timer);
    // The default reason is an exception, which is slow to create.
    wait.abort(0);
  }
}

/** Waits for a time, but not after `signal` is aborted or the page gets `endEvent`. */
export async function sleep(
  milliseconds: number,
  signal?: AbortSignal,
  endEvent?: string,
): Promise<void> {
  const wait = childOf(signal);
  const end = (): void => wait.abort();
  const timer = setTimeout(end, milliseconds);
  if (endEvent) {
    listen(endEvent, end, wait.signal);
  }
  await aborted(wait.signal);
  clearTimeout(timer);
}

/** Waits before a retry, with exponential backoff and jitter. Ends early if the network returns. */
export function backOff(failures: number, signal?: AbortSignal): Promise<void> {
  const limit = Math.min(BACKOFF_MIN_MS * 2 ** failures, BACKOFF_MAX_MS);
  return sleep((limit * (1 + Math.random())) / 2, signal, "online");
}

/** Returns a function that runs each task after the earlier ones have settled. */
export function createSequence(): <T>(task: () => T) => Promise<Awaited<T>> {
  let last: Promise<unknown> = Promise.resolve();
  return <T>(task: () => T) => {
    const done = last.then(task) as Promise<Awaited<T>>;
    last = done.catch(() => undefined);
    return done;
  };
}

/** Returns 64 random bits. `crypto.randomUUID` exists only on secure origins. */
export function newId(): string {
  return crypto.getRandomValues(new Uint32Array(2)).join("-");
}

/** Connects to the other tabs until `signal` is aborted. Returns a function that posts to them. */
export function openChannel<T>(
  name: string,
  signal: AbortSignal,
  receive?: (message: T) => unknown,
): (message: T) => void {
  let channel: BroadcastChannel | undefined;
  if (!signal.aborted) {
    channel = new BroadcastChannel(name);
    channel.onmessage = ({ data }: MessageEvent<T>) => receive?.(data);
    signal.addEventListener("abort", () => (channel = void channel?.close()));
  }
  return (message) => channel?.postMessage(message);
}

/** Returns the Web Locks API, which only secure origins have. */
export function webLocks(): LockManager | undefined {
  return (globalThis as { navigator?: Partial<Navigator> }).navigator?.locks;
}

/** Runs `task`. Aborts it while the page is frozen or in the back/forward cache, then reruns it. */
export function whileActive(signal: AbortSignal, task: (active: AbortSignal) => unknown): void {
  let turn: AbortController | undefined;
  const start = (): void => {
    if (!signal.aborted && (!turn || turn.signal.aborted)) {
      task((turn = childOf(signal)).signal);
    }
  };
  const stop = (): void => turn?.abort();
  listen("pagehide", stop, signal);
  listen("freeze", stop, signal);
  listen("pageshow", start, signal);
  listen("resume", start, signal);
  start();
}
