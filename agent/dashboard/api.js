// Requests to the agent, and the session that authorises them.

import { redraw } from "./dom.js";

/** Services under different path prefixes of one origin have separate sessions. */
const STORAGE_KEY = `weft-session ${new URL(".", document.baseURI).pathname}`;
/** Twice the duration of the slowest request, which is `doctor`. */
const REQUEST_TIMEOUT_MS = 30_000;

export const session = {
  token: withStorage((storage) => storage.getItem(STORAGE_KEY)) ?? null,
  /** The reason why the last sign-in failed or the last session ended. */
  problem: "",
};

/** The agent refused a request for lack of a valid session. */
export class Unauthorized extends Error {}

/**
 * A browser that blocks site data throws here. The session then lasts until the page is reloaded.
 * @template T
 * @param {(storage: Storage) => T} action
 */
function withStorage(action) {
  try {
    return action(sessionStorage);
  } catch {
    return undefined;
  }
}

/** @param {string | null} token */
function setSession(token, problem = "") {
  Object.assign(session, { token, problem });
  withStorage((storage) =>
    token ? storage.setItem(STORAGE_KEY, token) : storage.removeItem(STORAGE_KEY),
  );
  redraw();
}

/** Exchanges the single-use code from `weft dashboard` for a session. @param {string} code */
export async function signIn(code) {
  try {
    const init = { ...post({ code }), signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) };
    setSession((await (await send("v1/sessions", init, null)).json()).token);
  } catch (error) {
    // Opening a used link again does not end the session that it started.
    setSession(session.token, session.token ? "" : `Cannot sign in: ${describe(error)}`);
  }
}

/** @param {object} body */
function post(body) {
  const headers = { "Content-Type": "application/json" };
  return { method: "POST", headers, body: JSON.stringify(body) };
}

/**
 * Sends a request, and throws the agent's message unless it succeeds.
 * @param {string} path Relative to the page.
 * @param {RequestInit} init
 */
export async function send(path, init, token = session.token) {
  const headers = new Headers(init.headers);
  if (token) {
    headers.set("Authorization", `Bearer ${token}`);
  }
  const response = await fetch(path, { ...init, headers, cache: "no-store" });
  if (response.ok) {
    return response;
  }
  const body = await response.json().catch(() => null);
  const message = String(body?.error ?? `the server responded with status ${response.status}`);
  if (response.status !== 401) {
    throw new Error(message);
  }
  if (token && token === session.token) {
    setSession(null, "The session has expired, or the agent has restarted.");
  }
  throw new Unauthorized(message);
}

/**
 * Sends a GET, or a POST if there is a body, and returns the JSON response.
 * @param {string} path
 * @param {{query?: Record<string, string>, body?: object}} [options]
 */
export async function request(path, { query, body } = {}) {
  const url = query ? `${path}?${new URLSearchParams(query)}` : path;
  const init = { ...(body && post(body)), signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) };
  return (await send(url, init)).json();
}

/** @param {unknown} error */
export function describe(error) {
  // `fetch` reports network errors and timeouts with these types, in text that varies by browser.
  if (error instanceof TypeError || error instanceof DOMException) {
    return "the agent does not respond";
  }
  return error instanceof Error ? error.message : String(error);
}

/**
 * The progress and result of a request that a screen makes.
 * @template T
 */
export class Query {
  /** @type {T | null} */
  value = null;
  error = "";
  isRunning = false;
  /** When the latest request ended, in Unix milliseconds. */
  endedAtMs = 0;

  /** Starts a request, unless one is running. @param {() => Promise<T>} load */
  async run(load) {
    if (this.isRunning) {
      return;
    }
    this.isRunning = true;
    redraw();
    try {
      this.value = await load();
      this.error = "";
    } catch (error) {
      this.error = describe(error);
    }
    this.isRunning = false;
    this.endedAtMs = Date.now();
    redraw();
  }

  /**
   * Like `run`, if the result is older than `ageMs`.
   * @param {number} ageMs
   * @param {() => Promise<T>} load
   */
  refresh(ageMs, load) {
    if (Math.abs(Date.now() - this.endedAtMs) >= ageMs) {
      this.run(load);
    }
  }
}
