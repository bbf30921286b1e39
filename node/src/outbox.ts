// Delivers the invalidations and intents of one cache to the agent, and keeps them until it has
// confirmed them.

import { type Agent, type Intent, RefusedError, isTimeout, retryDelay } from "./agent.ts";
import { type Change, Changes } from "./changes.ts";
import type { Guard } from "./guard.ts";
import { type Batch, requestsOf, selectionsOf } from "./requests.ts";
import { type Task, later } from "./schedule.ts";
import type { Subscription } from "./subscription.ts";

/** Callers get an error once attempts have failed for this long, which outlasts a restart. */
const OUTAGE_MAX_MS = 3_000;
/** By then, every cache has delivered what it kept during an outage. */
const RECOVERY_MS = 2_000;
/** The longest delay of a load for a delivery, which usually takes about a millisecond. */
const LOAD_DELAY_MAX_MS = 100;
/** The ends that an outage can accumulate. The agent then puts their writes in doubt instead. */
const KEPT_ENDS_MAX = 100_000;

/** The agent has one range of IDs for all caches of a process. */
let nextIntentId = 0;

export class Outbox {
  readonly #agent: Agent;
  readonly #subscription: Subscription;
  readonly #namespace: string;
  readonly #apply: Task;
  /** Gathers while a request is in flight. */
  #queued = new Changes();
  /** The changes of the attempt in flight. */
  #sent: Changes | undefined;
  /** The changes of failed writes, which the agent is to repeat. */
  #inDoubt = new Changes();
  /** The changes of open writes that have no intent yet. */
  readonly #unannounced = new Map<Guard, Changes>();
  readonly #intents = new Map<Guard, Intent[]>();
  /** The intents to send, for the first time or again. */
  #beginning = new Map<Intent, Guard>();
  #ending: number[] = [];
  /** The callers that wait for all that is queued or in flight. */
  #waiting: PromiseWithResolvers<void> | undefined;
  #isSending = false;
  #failures = 0;
  #retryTimer: NodeJS.Timeout | undefined;

  /** `apply` invalidates the entries of this process, just before callers learn an outcome. */
  constructor(agent: Agent, subscription: Subscription, namespace: string, apply: Task) {
    this.#agent = agent;
    this.#subscription = subscription;
    this.#namespace = namespace;
    this.#apply = apply;
  }

  readonly add = (changes: readonly Change[]): void => {
    this.#queued.add(changes);
    this.#wake();
  };

  /** Like `add`, and makes the agent repeat the changes, even if this process ends. */
  addInDoubt(changes: readonly Change[]): void {
    this.#inDoubt.add(changes);
    this.#wake();
  }

  /** Makes the mesh invalidate the changes if this process dies before the guard's `end`. */
  begin(guard: Guard, changes: readonly Change[]): void {
    this.#unannounced.getOrInsertComputed(guard, () => new Changes()).add(changes);
    this.#wake();
  }

  /** Resolves the guard's intents, after the changes that this synchronous run adds. */
  end(guard: Guard): void {
    for (const intent of this.#intents.get(guard) ?? []) {
      this.#beginning.delete(intent);
      this.#ending.push(intent.id);
    }
    this.#intents.delete(guard);
    this.#unannounced.delete(guard);
    this.#wake();
  }

  /** Sends the open intents again, because the agent may have restarted. */
  beginAgain(): void {
    for (const [guard, intents] of this.#intents) {
      intents.forEach((intent) => this.#beginning.set(intent, guard));
    }
    this.#wake();
  }

  /** Waits until all earlier invalidations are delivered, and keeps the process alive until then. */
  flush(): Promise<void> {
    if (!this.#isSending) {
      return Promise.resolve();
    }
    this.#retryTimer?.ref();
    return (this.#waiting ??= Promise.withResolvers()).promise;
  }

  /**
   * Returns a brief wait if an invalidation of the entry is being delivered. Both its echo on the
   * stream and its response would otherwise discard a load.
   */
  deliveryOf(key: string, tags: readonly string[]): Promise<void> | undefined {
    const isCovered = this.#queued.covers(key, tags) || this.#sent?.covers(key, tags);
    if (!isCovered || this.#failures > 0) {
      return undefined;
    }
    const { promise, resolve } = Promise.withResolvers<void>();
    const timer = setTimeout(resolve, LOAD_DELAY_MAX_MS);
    this.flush().then(resolve, () => resolve());
    return promise.finally(() => clearTimeout(timer));
  }

  #hasWork(): boolean {
    const intents = this.#unannounced.size + this.#beginning.size + this.#ending.length;
    return intents > 0 || !this.#queued.isEmpty || !this.#inDoubt.isEmpty;
  }

  #wake(): void {
    if (!this.#isSending && this.#hasWork()) {
      this.#isSending = true;
      // The calls of one synchronous run share a request.
      void Promise.resolve().then(() => this.#send());
    }
  }

  async #send(): Promise<void> {
    let failingSince = 0;
    let isLate = false;
    /** The callers that wait only for the current attempt. */
    const covered: PromiseWithResolvers<void>[] = [];
    while (this.#hasWork()) {
      const { batch, guards } = this.#take();
      covered.push(...this.#takeWaiting());
      try {
        for (const request of requestsOf(this.#namespace, batch)) {
          await this.#agent.invalidate(request, this.#subscription.client);
        }
        const changes = [...batch.changes, ...batch.inDoubt];
        this.#apply(changes);
        covered.splice(0).forEach(({ resolve }) => resolve());
        if (isLate) {
          // An outer cache may have been delivered before the inner one that it reads.
          later(RECOVERY_MS, this.add, changes);
        }
        this.#failures = 0;
        isLate = false;
      } catch (error) {
        this.#putBack(batch, guards, error);
        covered.push(...this.#takeWaiting());
        failingSince = this.#failures++ === 0 ? performance.now() : failingSince;
        if (error instanceof RefusedError || performance.now() >= failingSince + OUTAGE_MAX_MS) {
          if (covered.length > 0) {
            this.#apply([...this.#queued.toList(), ...this.#inDoubt.toList()]);
          }
          covered.splice(0).forEach(({ reject }) => reject(error));
          isLate = true;
        }
        await new Promise((resolve) => {
          const timer = setTimeout(resolve, retryDelay(this.#failures));
          this.#retryTimer = covered.length > 0 || this.#waiting ? timer : timer.unref();
        });
      }
    }
    this.#sent = undefined;
    this.#failures = 0;
    this.#isSending = false;
    [...covered, ...this.#takeWaiting()].forEach(({ resolve }) => resolve());
  }

  /** Takes all that is to be sent, and the guard of each intent. */
  #take(): { batch: Batch; guards: Map<Intent, Guard> } {
    const guards = this.#beginning;
    for (const [guard, changes] of this.#unannounced) {
      for (const selection of selectionsOf(changes.toList())) {
        const intent = { id: nextIntentId++, ...selection };
        this.#intents.getOrInsert(guard, []).push(intent);
        guards.set(intent, guard);
      }
    }
    const batch = {
      begin: [...guards.keys()],
      changes: this.#queued.toList(),
      inDoubt: this.#inDoubt.toList(),
      end: this.#ending,
    };
    this.#unannounced.clear();
    this.#beginning = new Map();
    this.#sent = this.#queued;
    this.#queued = new Changes();
    this.#inDoubt = new Changes();
    this.#ending = [];
    return { batch, guards };
  }

  #putBack(batch: Batch, guards: Map<Intent, Guard>, error: unknown): void {
    this.#queued.add(batch.changes);
    this.#inDoubt.add(batch.inDoubt);
    this.#ending = batch.end.concat(this.#ending);
    for (const [intent, guard] of guards) {
      if (this.#intents.has(guard)) {
        this.#beginning.set(intent, guard);
      }
    }
    // An unanswered request may still arrive after its intents' ends, and would then stay open.
    const mayArriveLate = isTimeout(error) && batch.begin.length > 0;
    if (mayArriveLate || this.#ending.length > KEPT_ENDS_MAX) {
      this.#subscription.changeClient();
      this.#ending = [];
    }
  }

  #takeWaiting(): PromiseWithResolvers<void>[] {
    const waiting = this.#waiting;
    this.#waiting = undefined;
    return waiting ? [waiting] : [];
  }
}
