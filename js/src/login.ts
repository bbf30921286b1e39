// Records the latest login or logout in `localStorage`, where an IndexedDB failure cannot hide it.
// Without `localStorage`, as in a worker, the record goes to Cache Storage. So does one that the
// database has missed, because `localStorage` can take a minute to reach the disk.

import { TIMEOUT_MS } from "./database.js";
import type { Login } from "./state.js";
import { withTimeout } from "./util.js";

/** The version of the record. */
const FORMAT = 1;
/** Cache Storage needs a URL as the key. It is never requested. */
const CACHE_KEY = "https://weft.invalid/";

interface LoginRecord extends Login {
  /** The time of the last record with another session. Data from before it has been given up. */
  after?: number | undefined;
}

interface Recording {
  login: Login;
  /** Resolves once a record that `localStorage` did not take is in Cache Storage. */
  written?: Promise<unknown>;
  /** Copies the record to Cache Storage, or deletes an older copy if the database has the login. */
  finish: (isInDatabase: boolean) => unknown;
}

export function hasLocalStorage(): boolean {
  try {
    localStorage.getItem("");
    return true;
  } catch {
    return false;
  }
}

export function recordedLogin(name: string): LoginRecord | undefined {
  try {
    return decode(localStorage.getItem(name)!);
  } catch {
    // There is no record, or no `localStorage`.
  }
}

/**
 * Returns the record in Cache Storage, which each login replaces or deletes. One that cannot be
 * read counts as a logout at an unknown time.
 */
export function cachedLogin(name: string): Promise<LoginRecord | undefined> {
  return tryCaches(
    async () => {
      const response = await caches.match(CACHE_KEY, { cacheName: name });
      if (response) {
        return decode(await response.text());
      }
      // A private window of WebKit empties a cache when its last user ends, but keeps the name.
      return (await caches.has(name)) ? { since: 0 } : undefined;
    },
    { since: 0 },
  );
}

/** Records a login, or a logout if `session` is `undefined`. */
export function recordLogin(name: string, session: string | undefined): Recording {
  const previous = recordedLogin(name);
  const since = Math.max(Date.now(), (previous?.since ?? 0) + 1);
  const login = { since, session, after: lastEnd(session, previous) };
  const put = (): Promise<unknown> =>
    tryCaches(async () => {
      const after = lastEnd(session, await cachedLogin(name)) ?? login.after;
      await (await caches.open(name)).put(CACHE_KEY, new Response(encode({ ...login, after })));
    });
  if (store(name, login)) {
    const finish = (isInDatabase: boolean): unknown =>
      isSuperseded(name, login) ||
      (isInDatabase ? void tryCaches(() => caches.delete(name)) : put());
    return { login, finish };
  }
  // If `localStorage` is full, a logout still fits in place of the previous user.
  if (previous?.session !== undefined) {
    store(name, { since });
  }
  return { login, finish: () => undefined, written: put() };
}

/** Removes both copies of a record. */
export function removeRecord(name: string): void {
  void tryCaches(() => caches.delete(name));
  if (hasLocalStorage()) {
    localStorage.removeItem(name);
  }
}

/** Returns the last time at which `record` shows that `session` was not the current one. */
export function lastEnd(session: string | undefined, record?: LoginRecord): number | undefined {
  return record?.session === session ? record?.after : record?.since;
}

/** Returns the latest login. The first wins a tie. */
export function latest(...logins: (Login | undefined)[]): Login {
  return logins.reduce<Login>((best, login) => (login && login.since > best.since ? login : best), {
    since: -1,
  });
}

/** Returns whether another session has begun after `login`. */
export function isSuperseded(name: string, login: Login): boolean {
  return latest(login, recordedLogin(name)).session !== login.session;
}

const encode = (login: LoginRecord): string => JSON.stringify({ format: FORMAT, ...login });

function decode(text: string): LoginRecord | undefined {
  const { since, session, after } = JSON.parse(text) as LoginRecord;
  return since > 0 ? { since, session, after } : undefined;
}

/** Returns `onFailure` if Cache Storage fails or hangs, and nothing if the origin has none. */
function tryCaches<T>(task: () => Promise<T>, onFailure?: T): Promise<T | undefined> {
  return withTimeout("caches", TIMEOUT_MS, task).catch((error: Error) =>
    "caches" in globalThis && error.name !== "SecurityError" ? onFailure : undefined,
  );
}

function store(name: string, login: Login): boolean {
  try {
    localStorage.setItem(name, encode(login));
    return true;
  } catch {
    return false;
  }
}
