// Follows the agent's stream for all caches of a process, and decides when they may be used.

import { follow } from "../../js/src/follow.ts";
import { type Agent, retryDelay } from "./agent.ts";
import { ALL, type Change, KINDS } from "./changes.ts";

/** The agent pings every second. This bounds the staleness while it is frozen. */
const SILENCE_MAX_MS = 3_000;
/** How long calls wait for a connection that has no known problem, before they bypass the cache. */
const CONNECT_WAIT_MS = 500;

/** A cache's side of the subscription. */
export interface Subscriber {
  readonly namespace: string;
  readonly apply: (changes: readonly Change[]) => void;
  /** Until when the cache may serve and store, on the clock of `performance.now`. */
  liveUntil: number;
  /** Whether it has yet to get a ping, and so has missed all earlier invalidations. */
  isNew: boolean;
}

export class Subscription {
  /** Why the caches cannot be used. `undefined` also while a first attempt to connect runs. */
  problem: string | undefined;
  readonly #agent: Agent;
  readonly #subscribers = new Map<string, Subscriber>();
  #stream: AbortController | undefined;
  #cursor = "";
  #connecting: PromiseWithResolvers<void> | undefined;
  #connectTimer: NodeJS.Timeout | undefined;
  #hasWarned = false;

  constructor(agent: Agent) {
    this.#agent = agent;
  }

  add(namespace: string, apply: Subscriber["apply"]): Subscriber {
    const subscriber = { namespace, apply, liveUntil: 0, isNew: true };
    this.#subscribers.set(namespace, subscriber);
    this.#restart();
    return subscriber;
  }

  remove(subscriber: Subscriber): void {
    subscriber.liveUntil = 0;
    this.#subscribers.delete(subscriber.namespace);
    this.#restart();
  }

  /** Waits until the next ping, unless there is a problem. Warns of that once in each outage. */
  async connected(): Promise<void> {
    if (this.problem === undefined) {
      const giveUp = (): void => this.#report(`the agent at ${this.#agent.address} is silent`);
      this.#connectTimer ??= setTimeout(giveUp, CONNECT_WAIT_MS);
      await (this.#connecting ??= Promise.withResolvers()).promise;
    }
    if (this.problem !== undefined && !this.#hasWarned) {
      this.#hasWarned = true;
      process.emitWarning(
        `not caching, so calls run their loaders: ${this.problem}`,
        "WeftWarning",
      );
    }
  }

  /** Resumes the stream with the current namespaces. Until then, the last ping still counts. */
  #restart(): void {
    this.#stream?.abort();
    const { signal } = (this.#stream = new AbortController());
    if (this.#subscribers.size === 0) {
      this.#cursor = "";
      return this.#report(undefined);
    }
    // Caches that are opened together need only one connection.
    void Promise.resolve().then(() => this.#follow(signal));
  }

  #follow(signal: AbortSignal): Promise<void> {
    let pingedAt = 0;
    return follow(
      {
        silenceMaxMs: SILENCE_MAX_MS,
        startTimer: (task, milliseconds) => setTimeout(task, milliseconds).unref(),
        connect: (connection) => {
          pingedAt = performance.now();
          return this.#agent.events([...this.#subscribers.keys()], this.#cursor, connection.signal);
        },
        receive: (id, data) => {
          // The events of a process that was suspended are of any age, and so are its pings.
          if (performance.now() > pingedAt + SILENCE_MAX_MS) {
            throw new Error("the stream is overdue");
          }
          const isPing = this.#handle(data);
          pingedAt = isPing ? performance.now() : pingedAt;
          this.#cursor = id;
          return isPing;
        },
        mayEnd: () => false,
        recover: async (error, failures) => {
          this.#subscribers.forEach((subscriber) => (subscriber.liveUntil = 0));
          // The first failure may be this process's own delay, or an old connection.
          if (failures > 0) {
            this.#report((error as Error).message);
            await new Promise((resolve) => setTimeout(resolve, retryDelay(failures)).unref());
          }
        },
      },
      signal,
    );
  }

  /** Applies an event, and returns whether it is a ping. Whatever is not understood clears. */
  #handle(data: string): boolean {
    const { format, type, changes, may_cache, problem } = parse(data);
    if (format === 1 && type === "ping") {
      for (const subscriber of this.#subscribers.values()) {
        if (subscriber.isNew && may_cache === true) {
          subscriber.isNew = false;
          subscriber.apply(ALL);
        }
        subscriber.liveUntil = may_cache === true ? performance.now() + SILENCE_MAX_MS : 0;
      }
      this.#hasWarned &&= may_cache !== true;
      this.#report(may_cache === true ? undefined : String(problem));
      return true;
    }
    if (format === 1 && type === "invalidate" && isListOf(changes, hasNamespace)) {
      for (const { namespace, kind, texts } of changes) {
        const known = KINDS.find((known) => known === kind);
        const isUnderstood = known !== undefined && isListOf(texts, isText);
        this.#subscribers.get(namespace)?.apply(isUnderstood ? [{ kind: known, texts }] : ALL);
      }
    } else {
      this.#subscribers.forEach((subscriber) => subscriber.apply(ALL));
    }
    return false;
  }

  /** Sets the problem, and releases the calls that wait for the connection. */
  #report(problem: string | undefined): void {
    this.problem = problem;
    clearTimeout(this.#connectTimer);
    this.#connecting?.resolve();
    this.#connecting = this.#connectTimer = undefined;
  }
}

type Fields = Record<string, unknown>;

function parse(data: string): Fields {
  try {
    return Object(JSON.parse(data)) as Fields;
  } catch {
    return {};
  }
}

function isListOf<T>(list: unknown, isItem: (item: unknown) => item is T): list is T[] {
  return Array.isArray(list) && list.every(isItem);
}

function isText(value: unknown): value is string {
  return typeof value === "string";
}

function hasNamespace(value: unknown): value is Fields & { namespace: string } {
  return isText((value as Fields | null)?.namespace);
}
