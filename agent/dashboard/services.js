// Cards for the services of a fleet: Redis servers, the Raft group, brokers and sinks.

import { h } from "./dom.js";
import { Table } from "./table.js";
import { UNKNOWN, byName, bytes, count, micros, millis, percent, some } from "./text.js";
import { badge, card, gauge, muted, peerLink, status } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Column } from "./table.js" */
/** @import { Fleet, Peer, Role } from "./types.js" */
/** @typedef {{peer: Peer, role: Role}} Member */
/** @typedef {(figures: Role["figures"]) => Child} FigureCell */

/** @param {Member} member */
const isLeader = ({ peer, role }) => peer.report === "ok" && role.role === "leader";

/** The last role of a silent peer may have passed to another. @param {Member} member */
function roleCell(member) {
  const { peer, role } = member;
  if (peer.report !== "ok") {
    return status(peer.state === "alive" ? peer.report : peer.state);
  }
  if (["failing", "stopped", "disconnected"].includes(role.role)) {
    return badge(role.role, "bad");
  }
  if (["candidate", "forming"].includes(role.role)) {
    return badge(role.role, "warn");
  }
  const isInCharge = isLeader(member) || role.role === "active";
  return isInCharge ? h("span.badge.accent", {}, role.role) : role.role;
}

/**
 * @param {string} title
 * @param {Record<string, FigureCell>} figures Cells by the title of their column.
 * @param {Column<Member>[]} leading Columns before the peer's.
 * @returns {Table<Member>}
 */
function table(title, figures, leading = []) {
  return new Table(title, ({ peer, role }) => `${role.service} ${peer.name}`, [
    ...leading,
    { title: "Peer", cell: ({ peer }) => peerLink(peer.name) },
    { title: "State", cell: roleCell },
    ...Object.entries(figures).map(([title, cell]) => ({
      title,
      isNumeric: true,
      cell: (/** @type {Member} */ { peer, role }) =>
        peer.report === "ok" ? cell(role.figures) : UNKNOWN,
    })),
  ]);
}

const REDIS = table("Redis servers", {
  Clients: ({ connections }) => count(connections),
  Commands: ({ commands }) => count(commands),
  "Hit ratio": ({ hits = 0, misses = 0 }) => percent(hits + misses ? hits / (hits + misses) : null),
  Keys: ({ keys }) => count(keys),
  Evicted: ({ evicted }) => count(evicted),
  Memory: ({ used_bytes: used, max_bytes: max }) =>
    max && used !== undefined ? gauge(used, max, bytes) : bytes(used),
});

const RAFT = table("Raft group", {
  Term: ({ term }) => count(term),
  "Applied index": ({ applied }) => count(applied),
  Keys: ({ keys }) => count(keys),
  "Lock requests": ({ lock_requests }) => count(lock_requests),
  Size: ({ used_bytes }) => bytes(used_bytes),
});

/** @type {Record<string, FigureCell>} */
const BROKER_FIGURES = {
  "Round trip": ({ round_trip_us }) => micros(round_trip_us),
  Reconnects: ({ reconnects }) => count(reconnects),
  "Dropped messages": ({ dropped }) => count(dropped),
};
const BROKER = table("Broker", BROKER_FIGURES);
const LINK_BROKER = table("Broker of region links", BROKER_FIGURES);

const SINK = "sink ";
const SINKS = table(
  "Sinks",
  {
    Delivered: ({ delivered }) => count(delivered),
    Pending: ({ pending }) => count(pending),
    Lag: ({ lag_ms }) => millis(lag_ms),
    "Set aside": ({ set_aside }) => count(set_aside),
    Gaps: ({ gaps }) => count(gaps),
  },
  [{ title: "Sink", cell: ({ role }) => role.service.slice(SINK.length) }],
);

/** @param {Table<Member>} table @param {Member[]} rows @param {Child} [aside] */
const tableCard = (table, rows, aside) =>
  rows.length > 0 && card({ title: table.label, aside }, h("div.short", {}, table.view(rows)));

/** @param {Table<Member>} table @param {Member[]} members */
function groupCard(table, members) {
  const leaders = members.filter(isLeader).map(({ peer }) => peer.name);
  const aside =
    leaders.length === 1
      ? h("p.leader", {}, muted("Leader "), peerLink(leaders[0]))
      : badge(leaders.length ? `several leaders: ${some(leaders)}` : "no leader reporting", "warn");
  const rows = members.toSorted((a, b) => Number(isLeader(b)) - Number(isLeader(a)));
  return tableCard(table, rows, aside);
}

/**
 * Lists faults first, because every peer of a large mesh has a row.
 * @param {Table<Member>} table @param {Member[]} members
 */
function brokerCard(table, members) {
  /** @param {Member} member */
  const isConnected = ({ peer, role }) => peer.report === "ok" && role.role === "connected";
  const rows = members.toSorted((a, b) => Number(isConnected(a)) - Number(isConnected(b)));
  const connected = members.filter(isConnected).length;
  return tableCard(table, rows, muted(`${connected} of ${members.length} connected`));
}

/** Returns a card for each service that runs in the fleet. @param {Fleet} fleet */
export function serviceCards({ peers }) {
  const members = peers
    .filter((peer) => peer.state !== "left")
    .flatMap((peer) => (peer.figures?.roles ?? []).map((role) => ({ peer, role })));
  /** @param {string} service */
  const membersOf = (service) => members.filter(({ role }) => role.service === service);
  const candidates = members
    .filter(({ role }) => role.service.startsWith(SINK))
    .toSorted((a, b) => byName(a.role.service, b.role.service));
  return [
    groupCard(REDIS, membersOf("redis")),
    groupCard(RAFT, membersOf("raft")),
    brokerCard(BROKER, membersOf("broker")),
    brokerCard(LINK_BROKER, membersOf("link broker")),
    tableCard(SINKS, candidates),
  ];
}
