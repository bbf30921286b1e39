// Tests of the example's relay, in virtual time, against an agent whose streams the test controls.

import { EventEmitter } from "node:events";
import type { IncomingMessage, ServerResponse } from "node:http";

import { expect, onTestFinished, test, vi } from "vitest";

import { Relay } from "../example/relay.js";
import { type Connection, Origin } from "./support/origin.js";

/** A browser with an old position. It records the status and the types of the events. */
class Client extends EventEmitter {
  readonly received: unknown[] = [];

  constructor(relay: Relay) {
    super();
    const headers: IncomingMessage["headers"] = { "last-event-id": "7", "weft-token": "t7" };
    relay.serve({ headers } as IncomingMessage, this as unknown as ServerResponse, () => true);
  }

  writeHead = (status: number) => (this.received.push(status), this);
  write = (text: string) => this.received.push(/"type":"(\w+)"/.exec(text)?.[1]);
  destroy = () => (this.received.push("closed"), this.emit("close"));
  end = this.destroy;
}

const connect = (relay: Relay, length: number) => Array.from({ length }, () => new Client(relay));
const outcomes = (clients: Client[]) => [
  ...new Set(clients.map(({ received }) => received.join())),
];

async function respond(origin: Origin, streams: Connection[], ...types: string[]): Promise<void> {
  streams.forEach((stream) => types.forEach((type) => stream.send(type, 9, { keys: ["k"] })));
  await origin.settle();
}

async function start(): Promise<[Origin, Relay, shared: Connection]> {
  const origin = new Origin();
  vi.spyOn(console, "error").mockReturnValue();
  const relay = new Relay("http://127.0.0.1:7980", "secret", "notes");
  onTestFinished(() => relay.close());
  await origin.settle();
  await respond(origin, [origin.stream], "reset", "ping");
  return [origin, relay, origin.stream];
}

test("one stream without a token readmits all browsers after a long outage", async () => {
  const [origin, relay, shared] = await start();
  const before = connect(relay, 20);
  await origin.settle();
  origin.refusal = () => new Response(null, { status: 502 });
  shared.fail();
  await origin.settle();
  const clients = connect(relay, 500);
  for (let attempt = 0; attempt < 10; attempt++) {
    await origin.advance(3_000);
  }
  expect([outcomes(before), outcomes(clients)]).toEqual([["200,closed"], ["200"]]);
  origin.refusal = undefined;
  await origin.advance(500);
  expect(origin.stream.headers.has("Weft-Token")).toBe(false);
  await respond(origin, [origin.stream], "reset", "ping", "invalidate");
  expect(outcomes(clients)).toEqual(["200,reset,ping,invalidate"]);
});

test("browsers that wait behind unreachable tokens share one reset", async () => {
  const [origin, relay, shared] = await start();
  const clients = connect(relay, 500);
  await origin.advance(2_000);
  await respond(origin, origin.connections.slice(1), "reset", "ping");
  const rest = origin.connections.slice(1);
  expect(rest.map(({ headers }) => headers.get("Last-Event-ID"))).toEqual([null]);
  await respond(origin, [shared], "invalidate");
  await respond(origin, rest, "reset", "ping");
  expect(outcomes(clients)).toEqual(["200,reset,ping,invalidate"]);
  expect(origin.connections).toEqual([shared]);
});

test("browsers that wait briefly resume from their own position", async () => {
  const [origin, relay] = await start();
  const [gone, clients] = [connect(relay, 20), connect(relay, 20)];
  await origin.settle();
  gone.reverse().forEach((client) => client.destroy());
  await origin.settle();
  for (const count of [16, 4]) {
    const streams = origin.connections.slice(1);
    expect(streams.map(({ headers }) => headers.get("Weft-Token"))).toEqual(
      Array(count).fill("t7"),
    );
    await respond(origin, streams, "invalidate", "ping");
  }
  expect(outcomes(clients)).toEqual(["200,invalidate,ping"]);
});
