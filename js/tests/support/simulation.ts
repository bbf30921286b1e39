// Runs several tabs against a model of the backend, in a random order that a seed determines.
//
// The checks use only the public API and the model's own history.

import { setImmediate } from "node:timers/promises";

import { IDBObjectStore } from "fake-indexeddb";
import { vi } from "vitest";

import type { SendResult, Store, Write } from "../../src/index.js";
import { type Connection, Origin } from "./origin.js";

const KEYS = ["a", "b", "c"];
const TAG_OF: Record<string, string> = { a: "x", b: "x", c: "y" };
const STEPS = 300;
const STEPS_PER_CHECK = 30;

/** A value is the position in the log at which it was read. `load` identifies that read. */
interface Value {
  position: number;
  load?: number;
}

export interface Faults {
  /** The backend does not wait for the consistency token. */
  ignoresToken?: boolean;
  /** Some requests to the database fail. */
  breaksStorage?: boolean;
}

/** Returns the rules that were broken. */
export async function simulate(seed: number, faults: Faults = {}): Promise<string[]> {
  const simulation = new Simulation(seed, faults);
  await simulation.run();
  return simulation.violations;
}

class Simulation {
  readonly violations: string[] = [];
  readonly #origin: Origin;
  readonly #faults: Faults;
  #random: number;
  #tabs: Store<Value>[] = [];
  /** The key of each write on the server. */
  readonly #log: string[] = [];
  readonly #streams = new Map<Connection, number>();
  /** Steps of the requests in flight, which can run in any order. */
  readonly #requests: (() => void)[] = [];
  /** Each load in flight, with the position that had been sent to the browser when it began. */
  readonly #loads = new Map<number, { key: string; sent: number }>();
  readonly #overtaken = new Set<number>();
  #loadCount = 0;
  #sent = 0;
  readonly #accepted: number[] = [];
  readonly #saved = new Map<string, number>();

  constructor(seed: number, faults: Faults) {
    this.#random = seed;
    this.#faults = faults;
    this.#origin = new Origin({ hasLocks: seed % 4 > 0 });
  }

  async run(): Promise<void> {
    this.#tabs = [await this.#openTab(), await this.#openTab(), await this.#openTab()];
    for (let step = 1; step <= STEPS; step++) {
      const fault =
        this.#faults.breaksStorage && this.#below(10) === 0
          ? vi.spyOn(IDBObjectStore.prototype, this.#below(2) ? "put" : "get")
          : undefined;
      fault?.mockImplementationOnce(() => {
        throw new Error("disk error");
      });
      await this.#step();
      for (let turns = this.#below(4); turns > 0; turns--) {
        await setImmediate();
      }
      fault?.mockRestore();
      if (step % STEPS_PER_CHECK === 0) {
        await this.#check();
      }
    }
    for (let round = 0; round < 200 && this.#saved.size < this.#accepted.length; round++) {
      this.#requests.splice(0).forEach((run) => run());
      await this.#catchUp();
    }
    if ([...this.#saved.values()].join() !== this.#accepted.join()) {
      this.violations.push("queued writes were lost, repeated or reordered");
    }
    await this.#origin.close();
  }

  async #step(): Promise<void> {
    const [key, index] = [KEYS[this.#below(KEYS.length)]!, this.#below(this.#tabs.length)];
    const tab = this.#tabs[index]!;
    const { connections, messages } = this.#origin;
    const stream = connections[this.#below(connections.length)];
    const roll = this.#below(100);
    if (roll < 10) {
      this.#log.push(key);
    } else if (roll < 30) {
      const options = { tags: [TAG_OF[key]!] };
      tab.load(key, ({ headers }) => this.#read(key, headers), options).catch(() => undefined);
    } else if (roll < 60) {
      this.#requests.splice(this.#below(this.#requests.length), 1)[0]?.();
    } else if (roll < 78) {
      // Broadcasts are reordered, and some are lost.
      const [deliver] = messages.splice(this.#below(messages.length), 1);
      void (roll < 76 && deliver?.());
    } else if (roll < 93) {
      void (stream && this.#sendNext(stream));
    } else if (roll < 95) {
      stream?.fail();
    } else if (roll < 98) {
      const position = this.#accepted.length;
      await tab.mutate("queued", { position }).then(
        () => this.#accepted.push(position),
        () => this.#faults.breaksStorage || this.violations.push("a write was refused"),
      );
    } else {
      await tab.close();
      this.#tabs[index] = await this.#openTab();
    }
  }

  /** Reads at a peer that lags as far as the token allows, and replies later. */
  #read(key: string, headers: Record<string, string>): Promise<Value> {
    const load = ++this.#loadCount;
    const token = this.#faults.ignoresToken ? 0 : Number(headers["Weft-Token"]?.slice(1) ?? 0);
    this.#loads.set(load, { key, sent: this.#sent });
    return new Promise((resolve) =>
      this.#requests.push(() => {
        const position = Math.max(token, this.#log.length - this.#below(6));
        this.#requests.push(() => (this.#loads.delete(load), resolve({ position, load })));
      }),
    );
  }

  /** Saves a write once. The request or the reply may be lost. */
  #save(write: Write<Value>): Promise<SendResult<Value>> {
    return new Promise((resolve, reject) =>
      this.#requests.push(() => {
        const roll = this.#below(5);
        if (roll > 0) {
          this.#saved.set(write.id, write.value!.position);
        }
        return roll > 1 ? resolve({ status: "saved", value: write.value }) : reject(new Error());
      }),
    );
  }

  /** Sends a stream's next event. Returns `false` if that was a ping. */
  #sendNext(stream: Connection): boolean {
    const cursor = stream.headers.get("Last-Event-ID");
    let position = this.#streams.get(stream);
    if (position === undefined && (cursor === null || this.#below(4) === 0)) {
      // The cursor is missing or has expired.
      stream.send("reset", (position = this.#log.length));
    } else if ((position ??= Number(cursor)) < this.#log.length) {
      const key = this.#log[position++]!;
      stream.send(
        "invalidate",
        position,
        this.#below(2) ? { keys: [key] } : { tags: [TAG_OF[key]!] },
      );
    } else {
      this.#streams.set(stream, position);
      stream.send("ping", position);
      return false;
    }
    this.#streams.set(stream, position);
    this.#sent = Math.max(this.#sent, position);
    return true;
  }

  async #catchUp(): Promise<void> {
    await this.#origin.settle();
    this.#origin.window.dispatchEvent(new Event("online"));
    await this.#origin.settle();
    for (const stream of this.#origin.connections) {
      while (this.#sendNext(stream)) {
        await this.#origin.settle();
      }
    }
    await this.#origin.settle();
  }

  /** Delivers all invalidations, and compares every tab, and a new one, with the log. */
  async #check(): Promise<void> {
    const newTab = await this.#openTab();
    await this.#catchUp();
    for (const tab of [...this.#tabs, newTab]) {
      if (!tab.status.live || tab.status.storageError) {
        this.violations.push("a tab did not recover");
      }
      for (const key of KEYS) {
        const { value, stale } = (await tab.get(key)) ?? {};
        if (value && !stale && this.#log.includes(key, value.position)) {
          this.violations.push("an outdated value was fresh");
        }
        // A tab without storage cannot know of the later load.
        if (this.#overtaken.has(value?.load ?? 0) && !(stale && this.#faults.breaksStorage)) {
          this.violations.push("an overtaken load replaced a later one");
        }
      }
    }
    for (const [load, { key, sent }] of [...this.#loads]) {
      if (this.#log.includes(key, sent)) {
        this.#overtaken.add(load);
        const later = () => Promise.resolve({ position: this.#log.length });
        await (
          await newTab.load(key, later, { tags: [TAG_OF[key]!] })
        ).refreshing;
      }
    }
    await newTab.close();
  }

  async #openTab(): Promise<Store<Value>> {
    const store = this.#origin.store<Value>({ send: (write) => this.#save(write) });
    await store.init("ann");
    return store;
  }

  /** Returns a number from 0 to `limit - 1`, from a linear congruential generator. */
  #below(limit: number): number {
    this.#random = (Math.imul(this.#random, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((this.#random / 2 ** 32) * limit);
  }
}
