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
export function cachedLogin(name: string): Promise<Login | undefined> {
  return tryCaches(
    async () => {
      const response = await caches.match(CACHE_KEY, { cacheName: name });
      return response && decode(await response.text());
    },
    { since: 0 },
  );
}

/**
 * Records a login, or a logout if `session` is `undefined`. The caller passes the database to
 * `settle` if that has stored the login, and otherwise nothing.
 */
export function recordLogin(
  name: string,
  session: string | undefined,
): [settle: (database?: IDBDatabase) => unknown, login: Login, recording?: Promise<unknown>] {
  const previous = recordedLogin(name);
  const since = Math.max(Date.now(), (previous?.since ?? 0) + 1);
  const after = previous?.session === session ? previous?.after : previous?.since;
  const login = { since, session, after };
  const put = (): Promise<unknown> =>
    tryCaches(async () => (await caches.open(name)).put(CACHE_KEY, new Response(encode(login))));
  if (store(name, login)) {
    const settle = (database?: IDBDatabase): unknown =>
      isSuperseded(name, login) || (database ? void tryCaches(() => caches.delete(name)) : put());
    return [settle, login];
  }
  // If `localStorage` is full, a logout still fits in place of the previous user.
  if (previous?.session !== undefined) {
    store(name, { since });
  }
  return [() => undefined, login, put()];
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

const encode = (login: Login): string => JSON.stringify({ format: FORMAT, ...login });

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
