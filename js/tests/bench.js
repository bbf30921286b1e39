// Measures the delay from a write on one peer to a tab of another, and the cost of reads.
//
// It fails if a memory hit uses IndexedDB. Times are only reported, since they depend on the load.

import { startCluster } from "../example/cluster.js";
import { TIMEOUT_MS, launch } from "./support/browsers.js";

/** @import { Page } from "playwright-core" */
/** @typedef {typeof import("weft-browser")} Library */

const WARM_UP = 20;
const WRITES = Number(process.env.WRITES ?? 300);
const P50_TARGET_MS = 20;
const ENTRIES = 1_000;

/** @param {number[]} samples @param {number} fraction */
const percentile = (samples, fraction) =>
  samples.toSorted((a, b) => a - b)[Math.floor(samples.length * fraction)] ?? NaN;

/** @param {Page} page */
async function openStore(page) {
  /** @type {import("playwright-core").JSHandle<Library>} */
  const library = await page.evaluateHandle(`import("/weft-browser.js")`);
  const store = await library.evaluateHandle(async ({ createStore }) => {
    const store = createStore({ name: "bench", events: "/weft/events" });
    await store.init("ann");
    return store;
  });
  await page.waitForFunction((store) => store.status.live, store);
  return store;
}

/** @typedef {Awaited<ReturnType<typeof openStore>>} StoreHandle */
/** @typedef {{ notified(): void }} Bindings */

/** Times each read in microseconds, and counts transactions. @param {StoreHandle} store */
function measureReads(store) {
  return store.evaluate(async (store, entries) => {
    let transactions = 0;
    IDBDatabase.prototype.transaction = new Proxy(
      Reflect.get(IDBDatabase.prototype, "transaction"),
      {
        apply: (...call) => (transactions++, /** @type {unknown} */ (Reflect.apply(...call))),
      },
    );
    /** @param {number} reads @param {(key: string) => Promise<unknown>} read */
    async function measure(reads, read) {
      const [before, start] = [transactions, performance.now()];
      for (let index = 0; index < reads; index++) {
        if (!(await read(`ann:${index % entries}`))) {
          throw new Error("an entry is missing");
        }
      }
      const micros = ((performance.now() - start) * 1_000) / reads;
      return { reads, micros, transactions: transactions - before };
    }
    const get = /** @param {string} key */ (key) => store.get(key);
    return { disk: await measure(entries, get), memory: await measure(entries * 100, get) };
  }, ENTRIES);
}

const cluster = await startCluster();
try {
  await measure(cluster.peers[0].agent, cluster.peers[2].url);
} finally {
  await cluster.stop();
}

/** @param {import("../example/agent.js").Agent} writer @param {string} url Of another peer. */
async function measure(writer, url) {
  const browser = await launch();
  try {
    const context = await browser.newContext();
    context.setDefaultTimeout(TIMEOUT_MS);
    await context.addCookies([{ name: `notes-user-${new URL(url).port}`, value: "ann", url }]);
    let onNotified = () => {};
    await context.exposeFunction("notified", () => onNotified());
    const newTab = async () => {
      const page = await context.newPage();
      // A document of this origin that runs no script.
      await page.goto(`${url}/api/session`);
      return page;
    };

    // Both ends are timed in this process, so the delay includes the browser's report to it.
    /** @param {string} name @param {string} key */
    async function report(name, key) {
      /** @type {number[]} */
      const delays = [];
      for (let write = 0; write < WARM_UP + WRITES; write++) {
        /** @type {Promise<number>} */
        const notified = new Promise((resolve, reject) => {
          onNotified = () => resolve(performance.now());
          setTimeout(reject, TIMEOUT_MS, new Error("no notification arrived")).unref();
        });
        const start = performance.now();
        await writer.write(key, { text: "text", version: String(write) });
        delays.push((await notified) - start);
      }
      const [p50 = NaN, p99 = NaN] = [0.5, 0.99].map((at) => percentile(delays.slice(WARM_UP), at));
      console.log(`  ${name.padEnd(34)} p50 ${p50.toFixed(1)} ms   p99 ${p99.toFixed(1)} ms`);
      return p50;
    }

    console.log(`From a write on one peer to a listener in a tab of another, ${WRITES} writes`);
    const bare = await newTab();
    // `EventSource` gives up if the backend is not ready yet, whereas a store retries.
    await (await openStore(bare)).evaluate((store) => store.close());
    await bare.evaluate(async () => {
      const source = new EventSource("/weft/events");
      await new Promise((resolve) => {
        source.onmessage = (/** @type {MessageEvent<string>} */ { data }) =>
          data.includes("ann:bare")
            ? /** @type {Window & typeof globalThis & Bindings} */ (window).notified()
            : data.includes("ping") && resolve(0);
      });
    });
    await report("EventSource without a store", "ann:bare");
    await bare.close();

    /** @type {StoreHandle[]} */
    const stores = [];
    let worst = 0;
    for (const name of ["tab that reads the stream", "second tab"]) {
      const store = await openStore(await newTab());
      stores.push(store);
      await store.evaluate((store, key) => {
        store.subscribe(key, () =>
          /** @type {Window & typeof globalThis & Bindings} */ (window).notified(),
        );
      }, `ann:${name}`);
      worst = Math.max(worst, await report(name, `ann:${name}`));
    }
    console.log(
      `  target, p50 under ${P50_TARGET_MS} ms: ${worst < P50_TARGET_MS ? "met" : "MISSED"}`,
    );

    await stores[0]?.evaluate(async (store, entries) => {
      for (let index = 0; index < entries; index++) {
        await store.load(`ann:${index}`, () => Promise.resolve("x".repeat(100)));
      }
    }, ENTRIES);
    const reads = await measureReads(await openStore(await newTab()));
    console.log(`Reads of ${ENTRIES} values of 100 bytes with get()`);
    for (const [name, { reads: count, micros, transactions }] of Object.entries(reads)) {
      const time = `${micros.toFixed(2)} us`;
      console.log(
        `  ${name.padEnd(8)} ${time.padStart(10)}   ${transactions} transactions in ${count} reads`,
      );
    }
    if (reads.memory.transactions > 0 || reads.disk.transactions < ENTRIES) {
      throw new Error("expected one transaction per first read, and none per memory hit");
    }
  } finally {
    await browser.close();
  }
}
