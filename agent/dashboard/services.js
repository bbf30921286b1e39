// Cards for the services that elect a leader: the Redis protocol, the Raft group and sinks.

import { h } from "./dom.js";
import { Table } from "./table.js";
import { count, some } from "./text.js";
import { badge, card, muted, peerLink, status } from "./widgets.js";

/** @import { Fleet, Peer, Role } from "./types.js" */
/** @typedef {{peer: Peer, role: Role}} Member */

/** @param {Member} member */
const isLeader = ({ peer, role }) => peer.report === "ok" && role.role === "leader";

/** The last role of a silent peer may have passed to another. @param {Member} member */
function roleCell(member) {
  const { peer, role } = member;
  if (peer.report !== "ok") {
    return status(peer.state === "alive" ? peer.report : peer.state);
  }
  if (role.role === "failing") {
    return badge(role.role, "warn");
  }
  return isLeader(member) ? h("span.badge.accent", {}, role.role) : role.role;
}

/** @param {Record<string, string>} figures Titles by name. */
function columns(figures) {
  return [
    { title: "Peer", cell: (/** @type {Member} */ { peer }) => peerLink(peer.name) },
    { title: "Role", cell: roleCell },
    ...Object.entries(figures).map(([name, title]) => ({
      title,
      isNumeric: true,
      cell: (/** @type {Member} */ { peer, role }) =>
        count(peer.report === "ok" ? role.figures[name] : null),
    })),
  ];
}

/**
 * @param {string} service
 * @param {string} title
 * @param {Record<string, string>} figures Titles by name.
 */
function define(service, title, figures) {
  /** @type {Table<Member>} */
  const table = new Table(title, ({ peer }) => peer.name, columns(figures));
  return { service, title, table };
}

const SERVICES = [
  define("redis", "Redis servers", { connections: "Clients", keys: "Keys", commands: "Commands" }),
  define("raft", "Raft group", { term: "Term", applied: "Applied index" }),
];

const SINK = "sink ";

/** @type {Table<Member>} */
const sinks = new Table("Sinks", ({ peer, role }) => `${role.service} ${peer.name}`, [
  { title: "Sink", cell: ({ role }) => role.service.slice(SINK.length) },
  ...columns({ delivered: "Delivered", pending: "Pending", gaps: "Gaps" }),
]);

/** Returns a card with the candidates of all sinks, if there are any. @param {Fleet} fleet */
export function sinkCard({ peers }) {
  const rows = peers
    .filter((peer) => peer.state !== "left")
    .flatMap((peer) => (peer.figures?.roles ?? []).map((role) => ({ peer, role })))
    .filter(({ role }) => role.service.startsWith(SINK))
    .toSorted((a, b) => a.role.service.localeCompare(b.role.service));
  return rows.length > 0 && card({ title: "Sinks" }, h("div.short", {}, sinks.view(rows)));
}

/** Returns a card for each service that runs in the fleet. @param {Fleet} fleet */
export function serviceCards({ peers }) {
  const running = SERVICES.flatMap((definition) => {
    const members = peers
      .filter((peer) => peer.state !== "left")
      .flatMap((peer) => {
        const role = peer.figures?.roles.find((role) => role.service === definition.service);
        return role ? { peer, role } : [];
      });
    return members.length > 0 ? { ...definition, members } : [];
  });
  return running.map(({ title, table, members }) => {
    const leaders = members.filter(isLeader).map(({ peer }) => peer.name);
    const aside =
      leaders.length === 1
        ? h("p.leader", {}, muted("Leader "), peerLink(leaders[0]))
        : badge(
            leaders.length ? `several leaders: ${some(leaders)}` : "no leader reporting",
            "warn",
          );
    const rows = members.toSorted((a, b) => Number(isLeader(b)) - Number(isLeader(a)));
    return card({ title, aside, span: 12 / running.length }, h("div.short", {}, table.view(rows)));
  });
}
