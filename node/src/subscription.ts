// Follows the agent's stream for all caches of a process, and decides when they may be used.

import { follow } from "../../js/src/follow.ts";
import { type Agent, retryDelay } from "./agent.ts";
import { ALL, type Change, KINDS } from "./changes.ts";

/** The agent pings every second. This bounds the staleness while it is frozen. */
const SILENCE_MAX_MS = 3_000;
/** How long calls wait for a connection that has no known problem, before they bypass the cache. */
const CONNECT_WAIT_MS = 500;

/** How a cache handles the stream. */
export interface Listener {
  /** `isFirst` marks a clear that only stands for the time before the cache was opened. */
  apply(changes: readonly Change[], isFirst: boolean): void;
  /** Called at the first ping of each connection. */
  onConnected(): void;
}

/** A cache's side of the subscription. */
export interface Subscriber extends Listener {
  readonly namespace: string;
  /** Until when the cache may serve and store, on the clock of `performance.now`. */
  liveUntil: number;
  /** Whether it has yet to get a ping, and so has missed all earlier invalidations. */
  isNew: boolean;
}

export class Subscription {
  /** Why the caches cannot be used. `undefined` also while a first attempt to connect runs. */
  problem: string | undefined;
  /** The ID under which the agent keeps this process's intents, while the stream lasts. */
  client: string = crypto.randomUUID();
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

  add(namespace: string, listener: Listener): Subscriber {
    const subscriber = { ...listener, namespace, liveUntil: 0, isNew: true };
    this.#subscribers.set(namespace, subscriber);
    this.#restart();
    return subscriber;
  }

  remove(subscriber: Subscriber): void {
    subscriber.liveUntil = 0;
    this.#subscribers.delete(subscriber.namespace);
    this.#restart();
  }

  /** Takes a new ID, so that the agent puts any intent of the old one in doubt. */
  changeClient(): void {
    this.client = crypto.randomUUID();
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
    let isConnecting = true;
    return follow(
      {
        silenceMaxMs: SILENCE_MAX_MS,
        startTimer: (task, milliseconds) => setTimeout(task, milliseconds).unref(),
        connect: (connection) => {
          pingedAt = performance.now();
          isConnecting = true;
          const namespaces = [...this.#subscribers.keys()];
          const request = { namespaces, cursor: this.#cursor, client: this.client };
          return this.#agent.events(request, connection.signal);
        },
        receive: (id, data) => {
          // The events of a process that was suspended are of any age, and so are its pings.
          if (performance.now() > pingedAt + SILENCE_MAX_MS) {
            throw new Error("the stream is overdue");
          }
          const isPing = this.#handle(data);
          if (isPing && isConnecting) {
            isConnecting = false;
            this.#subscribers.forEach((subscriber) => subscriber.onConnected());
          }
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
          subscriber.apply(ALL, true);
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
        const change = isUnderstood ? [{ kind: known, texts }] : ALL;
        this.#subscribers.get(namespace)?.apply(change, false);
      }
    } else {
      this.#subscribers.forEach((subscriber) => subscriber.apply(ALL, subscriber.isNew));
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
