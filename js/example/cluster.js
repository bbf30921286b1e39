// Three peers on loopback, each with a backend of its own.

import { once } from "node:events";

import { Agent } from "./agent.js";
import { createBackend } from "./backend.js";

/** @import { Server } from "node:http" */
/** @import { AddressInfo } from "node:net" */
/** @typedef {{ agent: Agent, url: string }} Peer */

/** Listens on loopback, and returns the URL. @param {Server} server @param {number} port */
export async function listen(server, port = 0) {
  await once(server.listen(port, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${/** @type {AddressInfo} */ (server.address()).port}`;
}

/**
 * @param {number} [firstPort] The backends use this port and the next two, or else any free ports.
 * @returns {Promise<{ peers: [Peer, Peer, Peer], stop(): Promise<void> }>}
 */
export async function startCluster(firstPort) {
  /** @type {Agent[]} */
  const agents = [];
  /** @type {Server[]} */
  const servers = [];
  const stop = async () => {
    servers.forEach((server) => server.close().closeAllConnections());
    await Promise.all(agents.map((agent) => agent.stop()));
  };

  /** @param {string} name */
  async function startPeer(name) {
    const port = firstPort && firstPort + agents.length;
    const agent = new Agent(name, agents[0]);
    agents.push(agent);
    await agent.ready();
    const server = createBackend(agent);
    servers.push(server);
    return { agent, url: await listen(server, port) };
  }

  try {
    return { peers: [await startPeer("a"), await startPeer("b"), await startPeer("c")], stop };
  } catch (error) {
    await stop();
    throw error;
  }
}
