// Tests of reading and resuming the event stream.

import { readFileSync } from "node:fs";

import { expect, onTestFinished, test, vi } from "vitest";

import { type InvalidationEvent, type WatchOptions, watchInvalidations } from "../src/index.js";
import { Origin, deferred } from "./support/origin.js";

const SAMPLE = readFileSync(new URL("fixtures/events-1.txt", import.meta.url), "utf8");

async function watch(
  origin: Origin,
  options: WatchOptions = {},
  handle: (event: InvalidationEvent) => unknown = () => undefined,
): Promise<InvalidationEvent[]> {
  const events: InvalidationEvent[] = [];
  const listener = (event: InvalidationEvent): unknown => (events.push(event), handle(event));
  onTestFinished(watchInvalidations("/weft/events", listener, options));
  await origin.settle();
  return events;
}

const types = (events: InvalidationEvent[]): string[] => events.map((event) => event.type);
const lastError = (events: InvalidationEvent[]): string =>
  String(events.findLast((event) => event.type === "lost")?.error);

test.each([
  ["as sent", SAMPLE],
  ["with a BOM and CRLF", "\ufeff" + SAMPLE.replaceAll("\n", "\r\n")],
  ["with CR", SAMPLE.replaceAll("\n", "\r") + ":"],
  ["with comments and other fields", SAMPLE.replaceAll("data: ", ": hi\nretry: 5\ndata:")],
  ["with data on several lines", SAMPLE.replaceAll(',"token"', '\ndata: ,"token"')],
])("format 1 is read one byte at a time, %s", async (_, text) => {
  const origin = new Origin();
  const events = await watch(origin);
  new TextEncoder().encode(text).forEach((byte) => origin.stream.write(Uint8Array.of(byte)));
  await origin.settle();
  const position = { cursor: "19b5e0c1a00", token: "w1-" + "1".repeat(48) };
  expect(events).toEqual([
    { type: "reset", ...position },
    { type: "invalidate", keys: ["ann:é\n"], tags: ["team:7"], ...position },
    { type: "ping", ...position },
  ]);
});

test.each([
  '{"format":2,"type":"ping"}',
  '{"format":1,"type":"prefix"}',
  '{"format":1,"type":"invalidate","keys":[7],"tags":[]}',
  '{"format":1,"type":"invalidate","keys":["a"]}',
])("unknown event %s is a reset", async (data) => {
  const origin = new Origin();
  const events = await watch(origin);
  origin.stream.write(`data: ${data}\n\n`);
  await origin.settle();
  expect(types(events)).toEqual(["reset"]);
});

test("lost stream resumes at the last handled event, with fresh headers", async () => {
  const origin = new Origin();
  let calls = 0;
  const headers = (): HeadersInit => ({ Authorization: `Bearer ${++calls}` });
  const events = await watch(origin, { headers }, (event) => {
    if (event.type === "invalidate") {
      throw new Error("the listener failed");
    }
  });
  origin.stream.send("ping", 4);
  await origin.invalidate({ keys: ["a"] }, 5);
  expect(lastError(events)).toContain("the listener failed");
  await origin.advance(250);
  expect(Object.fromEntries(origin.stream.headers)).toEqual({
    accept: "text/event-stream",
    authorization: "Bearer 2",
    "last-event-id": "4",
    "weft-token": "t4",
  });
});

test("next event waits for the listener", async () => {
  const origin = new Origin();
  const handled = deferred<void>();
  const events = await watch(origin, {}, () => handled.promise);
  origin.stream.send("reset");
  origin.stream.send("ping");
  await origin.settle();
  expect(types(events)).toEqual(["reset"]);
  handled.resolve();
  await origin.settle();
  expect(types(events)).toEqual(["reset", "ping"]);
});

test("stream without a ping for 45 s is lost, even if it sends invalidations", async () => {
  const origin = new Origin();
  const events = await watch(origin);
  origin.stream.send("ping");
  await origin.settle();
  await origin.advance(44_999);
  await origin.invalidate({ keys: ["a"] });
  expect(types(events)).toEqual(["ping", "invalidate"]);
  await origin.advance(1);
  expect(lastError(events)).toContain("no ping for 45 s");
});

test("working stream that the server ends is renewed without a loss", async () => {
  const origin = new Origin();
  const events = await watch(origin);
  origin.stream.send("ping", 3);
  await origin.advance(20_000);
  origin.stream.end();
  await origin.settle();
  expect(origin.stream.headers.get("Last-Event-ID")).toBe("3");
  expect(types(events)).toEqual(["ping"]);
  origin.stream.end();
  await origin.settle();
  expect(lastError(events)).toContain("the server closed the stream");
});

test("failures back off up to 30 s, and end when the network returns", async () => {
  const origin = new Origin();
  origin.refusal = () => new Response("<html>", { headers: { "Content-Type": "text/html" } });
  const events = await watch(origin);
  expect(lastError(events)).toContain("/weft/events returned 200 (text/html) instead of an event");
  for (const delay of [250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]) {
    const attempts = events.length;
    await origin.advance(delay - 1);
    expect(events).toHaveLength(attempts);
    await origin.advance(1);
    expect(events).toHaveLength(attempts + 1);
  }
  origin.refusal = undefined;
  origin.window.dispatchEvent(new Event("online"));
  await origin.settle();
  expect(origin.connections).toHaveLength(1);
});

test.each([
  [431, null],
  [401, "9"],
])("after status %i the cursor is %s", async (status, cursor) => {
  const origin = new Origin();
  origin.refusal = () => new Response(null, { status });
  await watch(origin, { cursor: "9" });
  origin.refusal = undefined;
  await origin.advance(250);
  expect(origin.stream.headers.get("Last-Event-ID")).toBe(cursor);
});

test("oversized event ends the connection, and a signal ends the watch", async () => {
  const origin = new Origin();
  const controller = new AbortController();
  const events = await watch(origin, { signal: controller.signal });
  origin.stream.write("data: " + "x".repeat(1 << 20));
  await origin.settle();
  expect(lastError(events)).toContain("exceeds 1 MiB");
  await origin.advance(250);
  controller.abort();
  await origin.advance(60_000);
  expect([origin.connections, types(events)]).toEqual([[], ["lost"]]);
});

test("headers that never arrive count as a lost stream", async () => {
  const origin = new Origin();
  const events = await watch(origin, { headers: () => deferred<HeadersInit>().promise });
  await origin.advance(45_000);
  expect(types(events)).toEqual(["lost"]);
});

/** Watchers share a stream only where there is a `location`. */
function browserOrigin(): Origin {
  vi.stubGlobal("location", new URL("http://127.0.0.1/"));
  return new Origin();
}

test("shared stream needs equal headers or sessions", async () => {
  const origin = browserOrigin();
  const counts = [];
  for (const [user, session] of [["1"], ["1"], ["2"], ["3", "ann"], ["4", "ann"], ["4", "bob"]]) {
    await watch(origin, { headers: { Authorization: user! }, session });
    counts.push(origin.connections.length);
  }
  expect(counts).toEqual([1, 1, 2, 3, 3, 4]);
});

test("shared stream resets only the tabs at another cursor", async () => {
  const origin = browserOrigin();
  const tabs = [];
  for (const cursor of ["4", "4", "3", undefined]) {
    tabs.push(await watch(origin, { cursor }));
  }
  origin.stream.send("ping", 4);
  await origin.settle();
  expect(tabs.map(types)).toEqual([["ping"], ["ping"], ["reset", "ping"], ["reset", "ping"]]);
});

test("shared stream continues while the leader's listener fails, and bounds its backlog", async () => {
  const origin = browserOrigin();
  const leader = await watch(origin, {}, vi.fn().mockRejectedValueOnce(new Error("failed")));
  const other = await watch(origin);
  for (let position = 1; position <= 1_002; position++) {
    origin.stream.send("invalidate", position, { keys: ["k"] });
  }
  await origin.settle();
  expect(other.at(-1)).toMatchObject({ type: "invalidate", cursor: "1002" });
  await origin.advance(250);
  expect(types(leader)).toEqual(["invalidate", "lost", "invalidate", "reset", "invalidate"]);
});
