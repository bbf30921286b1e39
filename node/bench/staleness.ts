// A reader or writer of the staleness benchmark, with the calls of the README.
// bench/staleness/src/channel.rs describes the protocol.

import { Socket } from "node:net";
import { createInterface } from "node:readline";

import * as weft from "weft-mesh";

const rows = weft.cache<string>("rows");

const socket = new Socket({ fd: 0, readable: true, writable: true });
const queries = new Map<string, PromiseWithResolvers<string>>();
let lastId = 0;

function query(verb: string, row: number): Promise<string> {
  const id = String(++lastId);
  socket.write(`${id} ${verb} ${row}\n`);
  return queries.getOrInsert(id, Promise.withResolvers()).promise;
}

function write(row: number): Promise<string> {
  return rows.changing(row, ({ cancel }) =>
    query("update", row).catch((error: Error) => {
      if (error.message === "refused") {
        cancel();
      }
      throw error;
    }),
  );
}

async function handle(verb: string, row: number): Promise<string> {
  switch (verb) {
    case "read":
      return rows.getOrLoad(row, () => query("load", row));
    case "write":
      await write(row).catch((error: NodeJS.ErrnoException) => {
        // The row has changed, and delivery continues.
        if (error.code !== "WEFT_UNDELIVERED") {
          throw error;
        }
      });
      break;
    case "invalidate":
      await rows.invalidate(row);
      break;
    case "cancel":
      // A promise cannot be cancelled, so the queries reject, as after a driver's timeout.
      queries.forEach(({ reject }) => reject(new Error("cancelled")));
  }
  return "";
}

for await (const line of createInterface({ input: socket })) {
  const [id = "", verb = "", ...words] = line.split(" ");
  const text = words.join(" ");
  if (verb === "ok") {
    queries.get(id)?.resolve(text);
    queries.delete(id);
  } else if (verb === "error") {
    queries.get(id)?.reject(new Error(text));
    queries.delete(id);
  } else {
    handle(verb, Number(text)).then(
      (result) => socket.write(`${id} ok ${result}\n`),
      (error: Error) => socket.write(`${id} error ${error.message.replaceAll("\n", " ")}\n`),
    );
  }
}
process.exit();
