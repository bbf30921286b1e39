// Records the latest login or logout in `localStorage`, where an IndexedDB failure cannot hide it.
// Without `localStorage`, as in a worker, the record goes to Cache Storage.

import { TIMEOUT_MS } from "./database.js";
import type { Login } from "./state.js";
import { withTimeout } from "./util.js";

/** The version of the record. */
const FORMAT = 1;
/** Cache Storage needs a URL as the key. It is never requested. */
const CACHE_KEY = "https://weft.invalid/";

export function hasLocalStorage(): boolean {
  try {
    return !!localStorage;
  } catch {
    return false;
  }
}

export function recordedLogin(name: string): Login | undefined {
  try {
    return decode(localStorage.getItem(name)!);
  } catch {
    // There is no record, or no `localStorage`.
  }
}

/** Returns the later of the records in `localStorage` and in Cache Storage. */
export async function readLogin(name: string): Promise<Login> {
  const cached = await tryCaches(async () => {
    const response = await caches.match(CACHE_KEY, { cacheName: name });
    return response && decode(await response.text());
  });
  return latest(cached, recordedLogin(name));
}

/** Records a login, or a logout if `session` is `undefined`. */
export function recordLogin(
  name: string,
  session: string | undefined,
): [login: Login, recording?: Promise<unknown>] {
  const previous = recordedLogin(name);
  const since = Math.max(Date.now(), (previous?.since ?? 0) + 1);
  const login = { since, session };
  if (store(name, login)) {
    void tryCaches(() => caches.delete(name));
    return [login];
  }
  // If `localStorage` is full, a logout still fits in place of the previous user.
  if (previous?.session !== undefined) {
    store(name, { since });
  }
  const put = async (): Promise<void> =>
    (await caches.open(name)).put(CACHE_KEY, new Response(encode(login)));
  return [login, tryCaches(put)];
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

function decode(text: string): Login | undefined {
  const { since, session } = JSON.parse(text) as Login;
  return since > 0 ? { since, session } : undefined;
}

/** Cache Storage can fail or hang, and only secure origins have it. */
function tryCaches<T>(task: () => Promise<T>): Promise<T | undefined> {
  return withTimeout("caches", TIMEOUT_MS, task).catch(() => undefined);
}

function store(name: string, login: Login): boolean {
  try {
    localStorage.setItem(name, encode(login));
    return true;
  } catch {
    return false;
  }
}
