// Delivers the invalidations of one cache to the agent, and keeps them until it has confirmed them.

import { type Agent, type Invalidation, RefusedError, retryDelay } from "./agent.ts";
import { type Change, Changes } from "./changes.ts";
import { later } from "./schedule.ts";

/** Callers get an error once attempts have failed for this long, which outlasts a restart. */
const OUTAGE_MAX_MS = 3_000;
/** By then, every cache has delivered what it kept during an outage. */
const RECOVERY_MS = 2_000;
/** The agent takes 10,000 texts and 4 MiB in a request. JSON needs up to 6 bytes a character. */
const REQUEST_TEXTS_MAX = 10_000;
const REQUEST_CHARACTERS_MAX = 600_000;

export class Outbox {
  readonly #agent: Agent;
  readonly #namespace: string;
  /** Gathers while a request is in flight. */
  #queued = new Changes();
  /** The changes of failed writes, which the agent is to repeat. Sent with the next `#queued`. */
  #inDoubt = new Changes();
  /** The callers that wait for all that is queued or in flight. */
  #waiting: PromiseWithResolvers<void> | undefined;
  #isSending = false;
  #retryTimer: NodeJS.Timeout | undefined;

  constructor(agent: Agent, namespace: string) {
    this.#agent = agent;
    this.#namespace = namespace;
  }

  readonly add = (changes: readonly Change[]): void => {
    this.#queued.add(changes);
    if (!this.#isSending && !this.#queued.isEmpty) {
      this.#isSending = true;
      // The calls of one synchronous run share a request.
      void Promise.resolve().then(() => this.#send());
    }
  };

  /** Like `add`, and makes the agent repeat the changes, even if this process ends. */
  addInDoubt(changes: readonly Change[]): void {
    this.#inDoubt.add(changes);
    this.add(changes);
  }

  /** Waits until all earlier invalidations are delivered, and keeps the process alive until then. */
  flush(): Promise<void> {
    if (!this.#isSending) {
      return Promise.resolve();
    }
    this.#retryTimer?.ref();
    return (this.#waiting ??= Promise.withResolvers()).promise;
  }

  async #send(): Promise<void> {
    let [failures, failingSince, isLate] = [0, 0, false];
    /** The callers that wait only for the changes of the current attempt. */
    let covered: PromiseWithResolvers<void>[] = [];
    while (!this.#queued.isEmpty) {
      const [changes, inDoubt] = [this.#queued.toList(), this.#inDoubt.toList()];
      [this.#queued, this.#inDoubt] = [new Changes(), new Changes()];
      covered.push(...this.#takeWaiting());
      try {
        for (const request of requestsOf(this.#namespace, changes)) {
          await this.#agent.invalidate(request);
        }
        for (const request of requestsOf(this.#namespace, inDoubt)) {
          await this.#agent.invalidate({ ...request, in_doubt: true });
        }
        covered.splice(0).forEach(({ resolve }) => resolve());
        if (isLate) {
          // An outer cache may have been delivered before the inner one that it reads.
          later(RECOVERY_MS, this.add, changes);
        }
        [failures, isLate] = [0, false];
      } catch (error) {
        this.#queued.add(changes);
        this.#inDoubt.add(inDoubt);
        covered.push(...this.#takeWaiting());
        failingSince = failures++ === 0 ? performance.now() : failingSince;
        if (error instanceof RefusedError || performance.now() >= failingSince + OUTAGE_MAX_MS) {
          covered.forEach(({ reject }) => reject(error));
          [covered, isLate] = [[], true];
        }
        await new Promise((resolve) => {
          const timer = setTimeout(resolve, retryDelay(failures));
          this.#retryTimer = covered.length > 0 || this.#waiting ? timer : timer.unref();
        });
      }
    }
    this.#isSending = false;
    this.#takeWaiting().forEach(({ resolve }) => resolve());
  }

  #takeWaiting(): PromiseWithResolvers<void>[] {
    const waiting = this.#waiting;
    this.#waiting = undefined;
    return waiting ? [waiting] : [];
  }
}

/** Divides changes into requests of the size that the agent accepts. */
function* requestsOf(namespace: string, changes: readonly Change[]): Generator<Invalidation> {
  let request = { namespace, keys: [] as string[], tags: [] as string[] };
  let [count, characters] = [0, 0];
  for (const change of changes) {
    if (change.kind === "all") {
      yield { namespace, all: true };
      return;
    }
    for (const text of change.texts) {
      if (count === REQUEST_TEXTS_MAX || characters + text.length > REQUEST_CHARACTERS_MAX) {
        yield request;
        [request, count, characters] = [{ namespace, keys: [], tags: [] }, 0, 0];
      }
      request[change.kind === "tag" ? "tags" : "keys"].push(text);
      count++;
      characters += text.length;
    }
  }
  if (count > 0) {
    yield request;
  }
}
