// Records the latest login or logout in `localStorage`, where an IndexedDB failure cannot hide it.

import type { Login } from "./state.js";

/** The version of the record. */
const FORMAT = 1;

export function recordedLogin(name: string): Login | undefined {
  try {
    const { since, session } = JSON.parse(localStorage.getItem(name)!) as Login;
    return since > 0 ? { since, session } : undefined;
  } catch {
    // There is no record, or no `localStorage`.
  }
}

/** Records a login, or a logout if `session` is `undefined`. */
export function recordLogin(name: string, session: string | undefined): Login {
  const previous = recordedLogin(name);
  const since = Math.max(Date.now(), (previous?.since ?? 0) + 1);
  // If `localStorage` is full, a logout still fits in place of the previous user.
  if (!store(name, { since, session }) && previous?.session !== undefined) {
    store(name, { since });
  }
  return { since, session };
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

function store(name: string, login: Login): boolean {
  try {
    localStorage.setItem(name, JSON.stringify({ format: FORMAT, ...login }));
    return true;
  } catch {
    return false;
  }
}
