// Connects to the agent's Unix socket, and checks that no other user poses as the agent there.
//
// An impostor would learn the keys, and could keep values stale.

import { once } from "node:events";
import { lstat, open } from "node:fs/promises";
import * as http from "node:http";
import * as net from "node:net";
import { endianness } from "node:os";
import type { Duplex } from "node:stream";

import type { Endpoint } from "./endpoint.ts";

const TCP_LISTEN = "0A";

/** A pool of connections to the local socket. */
export class LocalPool extends http.Agent {
  readonly #address: string;

  constructor({ address }: Endpoint, options: http.AgentOptions) {
    super(options);
    this.#address = address;
  }

  override createConnection(
    _: unknown,
    done: (error: Error | null, socket: Duplex) => void,
  ): undefined {
    // Errors after the connection reach the request through the socket's state.
    const socket = new net.Socket().on("error", () => undefined);
    connectChecked(socket, this.#address).then(
      () => done(null, socket),
      (error: Error) => done(error, socket.destroy()),
    );
  }
}

async function connectChecked(socket: net.Socket, address: string): Promise<void> {
  const uid = process.geteuid?.();
  const directory = `/tmp/weft-${uid}`;
  const isLinux = process.platform === "linux";
  await once(socket.connect(isLinux ? `\0weft/${address}` : `${directory}/${address}`), "connect");
  // Any user can bind an abstract name, and Node.js cannot read the peer's credentials. An agent
  // also binds the TCP address, and exits unless it has both, so that listener's owner is checked.
  const owner = await (isLinux ? listenerOf(address) : privateOwnerOf(directory));
  if (owner !== uid) {
    throw new Error(
      `its socket does not belong to this user (${uid}); run both as one user, or set ` +
        "WEFT_HTTP_TOKEN_FILE to the agent's token file",
    );
  }
  if (socket.destroyed) {
    throw new Error("it closed the connection");
  }
}

async function privateOwnerOf(directory: string): Promise<number | undefined> {
  const stats = await lstat(directory);
  return stats.isDirectory() && (stats.mode & 0o077) === 0 ? stats.uid : undefined;
}

/** Returns the user that listens on exactly this loopback address. */
async function listenerOf(address: string): Promise<number | undefined> {
  const isIpv6 = address.startsWith("[");
  const [host = "", port] = address.split(/:(?=\d+$)/);
  const octets = Buffer.from(isIpv6 ? [...Buffer.alloc(15), 1] : host.split(".").map(Number));
  // The kernel prints each four bytes as a number in the host's byte order.
  const digits = (endianness() === "LE" ? octets.swap32() : octets).toString("hex");
  const wanted = `${digits}:${Number(port).toString(16).padStart(4, "0")}`.toUpperCase();
  await using table = await open(`/proc/net/tcp${isIpv6 ? 6 : ""}`);
  // Listeners come first, so this reads little even on a busy host.
  for await (const line of table.readLines({ highWaterMark: 2_048 })) {
    const [, local, , state, , , , uid] = line.trim().split(/\s+/);
    if (local === wanted && state === TCP_LISTEN) {
      return Number(uid);
    }
  }
  return undefined;
}
