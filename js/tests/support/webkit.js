// Drives WebKitGTK, which has Safari's engine, over WebDriver. Playwright drives only its own build
// of WebKit, so this file implements the few methods of its API that the tests call.

import { spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import process from "node:process";

import { startServer } from "./servers.js";

/** @import { Browser } from "playwright-core" */
/** @typedef {(path: string, body?: object) => Promise<unknown>} Send Deletes if it has no body. */
/** @typedef {string | ((...args: never[]) => unknown)} Code */

/** Stands for `undefined` in results, which are JSON. */
const UNDEFINED = "\0undefined";
const RECORD_ERRORS = `globalThis.uncaught = [];
  addEventListener("error", (event) => uncaught.push(event.message));
  addEventListener("unhandledrejection", (event) => uncaught.push(String(event.reason)));
  addEventListener("securitypolicyviolation", (event) => uncaught.push(event.violatedDirective));`;

/** Starts a browser with one context at a time, a private window. @param {number} timeoutMs */
export async function launchWebKit(timeoutMs) {
  const screen = spawn("Xvfb", ["-displayfd", "1", "-noreset"], { stdio: "pipe" });
  const display = await once(screen.stdout, "data", { signal: AbortSignal.timeout(timeoutMs) });
  const { url, stop } = await startServer(timeoutMs, (port) =>
    spawn("WebKitWebDriver", ["--host=127.0.0.1", `--port=${port}`], {
      env: { ...process.env, DISPLAY: `:${String(display).trim()}`, GDK_BACKEND: "x11" },
      stdio: "ignore",
    }),
  );
  const close = async () => void (await stop(), screen.kill());
  /** @type {Send} */
  const send = async (path, body) => {
    const init = body ? { method: "POST", body: JSON.stringify(body) } : { method: "DELETE" };
    const response = await fetch(url + path, init);
    /** @type {unknown} */
    const reply = await response.json();
    const { value } = /** @type {{ value: unknown }} */ (reply);
    return response.ok ? value : Promise.reject(new Error(`${path}: ${JSON.stringify(value)}`));
  };
  const newContext = async () => {
    const capabilities = { alwaysMatch: { timeouts: { script: timeoutMs } } };
    const session = /** @type {{ sessionId: string }} */ (await send("/session", { capabilities }));
    return new Context((path, body) => send(`/session/${session.sessionId}${path}`, body));
  };
  return /** @type {Browser} */ (/** @type {unknown} */ ({ newContext, close }));
}

class Context extends EventEmitter {
  /** @type {Promise<unknown>} Commands go to the current tab, so each waits for the one before. */
  #last = Promise.resolve();
  /** @type {string | undefined} */
  #current;
  #send;

  /** @param {Send} send */
  constructor(send) {
    super();
    this.#send = send;
  }

  setDefaultTimeout() {}

  /** Opens a window, because the driver leaves a new tab hidden. */
  async newPage() {
    const { handle } = /** @type {{ handle: string }} */ (
      await this.#sendTo(this.#current, "/window/new", { type: "window" })
    );
    return new Page(this, (path, body) => this.#sendTo(handle, path, body));
  }

  close() {
    return this.#sendTo(this.#current, "");
  }

  /** @param {string | undefined} handle @param {string} path @param {object} [body] */
  #sendTo(handle, path, body) {
    const result = this.#last.then(async () => {
      if (handle !== this.#current) {
        await this.#send("/window", { handle });
        this.#current = handle;
      }
      const value = await this.#send(path, body);
      if (path === "/window") {
        // The session's first tab is still open.
        [this.#current] = /** @type {string[]} */ (value);
        await this.#send("/window", { handle: this.#current });
      }
      return value;
    });
    this.#last = result.catch(() => undefined);
    return result;
  }
}

class Page {
  #context;
  #send;

  /** @param {Context} context @param {Send} send */
  constructor(context, send) {
    this.#context = context;
    this.#send = send;
  }

  /** @param {string} url */
  async goto(url) {
    await this.#send("/url", { url });
    await this.#send("/execute/sync", { script: RECORD_ERRORS, args: [] });
  }

  /** Also reports the tab's uncaught errors. @param {Code} code @param {unknown} [argument] */
  async evaluate(code, argument) {
    const call = typeof code === "string" ? code : `(${String(code)})(${JSON.stringify(argument)})`;
    const script = `return Promise.resolve((${call})).then((result) => JSON.stringify(
      [result, uncaught.splice(0)], (_, it) => (it === undefined ? arguments[0] : it)))`;
    const json = String(await this.#send("/execute/sync", { script, args: [UNDEFINED] }));
    const [result, errors] = /** @type {[unknown, string[]]} */ (restore(JSON.parse(json)));
    errors.forEach((text) => this.#context.emit("weberror", { error: () => new Error(text) }));
    return result;
  }

  /** Keeps one result in each tab. @param {Code} code */
  async evaluateHandle(code) {
    await this.evaluate(`void (globalThis.handle = (${String(code)})())`);
    return { evaluate: (/** @type {Code} */ use) => this.evaluate(`(${String(use)})(handle)`) };
  }

  async close() {
    await this.evaluate("0");
    await this.#send("/window");
  }
}

/** A reviver of `JSON.parse` would delete the properties instead. @param {unknown} value */
function restore(value) {
  const members = /** @type {Record<string, unknown>} */ (typeof value === "object" && value);
  for (const [name, member] of Object.entries(members ?? {})) {
    members[name] = member === UNDEFINED ? undefined : restore(member);
  }
  return value;
}
