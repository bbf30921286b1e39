// The Peers screen: a table of all members, and a drawer with the details of one.

import { Query, request } from "./api.js";
import { chart } from "./charts.js";
import { h } from "./dom.js";
import { feed } from "./feed.js";
import { currentRoute, link } from "./route.js";
import { Table, figureColumn } from "./table.js";
import {
  UNKNOWN,
  age,
  byName,
  compact,
  count,
  micros,
  millis,
  percent,
  plural,
  sum,
} from "./text.js";
import {
  badge,
  card,
  empty,
  facts,
  findingList,
  icon,
  meter,
  muted,
  peerLink,
  problem,
  status,
} from "./widgets.js";

/** @import { Finding, Fleet, Links, Peer, PeerFigures, PeerLink } from "./types.js" */

const LINKS_REFRESH_MS = 2000;
/** The order in which the State column sorts. */
const STATES = ["down", "suspect", "left", "alive"];
/** @type {Record<string, string>} */
const NO_REPORT = {
  pending: "It has not reported yet.",
  silent: "It does not answer.",
  unsupported: "It runs a release that cannot report. Upgrade it.",
};

let filter = "";
/** The links of the peer in the drawer. @type {{peer: string, query: Query<Links>} | null} */
let links = null;

/** @param {Peer} peer */
const missing = ({ figures }) => figures && sum(Object.values(figures.missing));

/** @param {Peer} peer */
const reportAge = ({ figures }) => figures && age((feed.fleet?.now.at_ms ?? 0) - figures.at_ms);

/** @param {Peer} peer */
function reportCell(peer) {
  if (peer.report === "ok") {
    return muted("current");
  }
  return [badge(peer.report), peer.figures && muted(` ${reportAge(peer)} old`)];
}

/** @param {Peer} peer */
function queueCell({ figures }) {
  return figures
    ? h(
        "span.gauge",
        {},
        compact(figures.queue_records),
        meter(figures.queue_records, figures.queue_capacity),
      )
    : UNKNOWN;
}

/** @type {Table<Peer>} */
const PEERS = new Table("Peers", (peer) => peer.name, [
  { title: "Peer", sortBy: (peer) => peer.name, cell: (peer) => peerLink(peer.name) },
  {
    title: "State",
    sortBy: (peer) => STATES.indexOf(peer.state),
    cell: (peer) => status(peer.state),
  },
  { title: "Report", sortBy: (peer) => peer.report, cell: reportCell },
  { title: "Zone", sortBy: (peer) => peer.zone, cell: (peer) => peer.zone || UNKNOWN },
  { title: "Version", sortBy: (peer) => peer.version, cell: (peer) => peer.version ?? UNKNOWN },
  {
    title: "Round trip",
    isNumeric: true,
    sortBy: (peer) => peer.round_trip_us,
    cell: (peer) => (peer.self ? muted("this peer") : micros(peer.round_trip_us)),
  },
  figureColumn("Staleness", (peer) => peer.figures?.staleness_ms, millis),
  figureColumn("Missing", missing, count),
  figureColumn("Published/s", (peer) => peer.figures?.issued_per_s, compact),
  figureColumn("Applied/s", (peer) => peer.figures?.applied_per_s, compact),
  figureColumn("Hit ratio", (peer) => peer.figures?.hit_ratio, percent),
  {
    title: "Queue",
    isNumeric: true,
    sortBy: (peer) => peer.figures?.queue_records,
    cell: queueCell,
  },
]);

/** @type {Table<PeerLink>} */
const STREAMS = new Table("Streams", (link) => link.name, [
  { title: "Origin", sortBy: (link) => link.name, cell: (link) => h("span.name", {}, link.name) },
  {
    title: "Seen as",
    sortBy: (link) => STATES.indexOf(link.state),
    cell: (link) => status(link.state),
  },
  figureColumn("Round trip", (link) => link.round_trip_us || null, micros),
  figureColumn("Packet bytes", (link) => link.packet_bytes || null, count),
  figureColumn("Applied", (link) => link.applied, count),
  figureColumn("Head", (link) => link.head, count),
  figureColumn("Missing", (link) => link.missing, count),
]);

/** @param {Peer} peer */
function matchesFilter({ name, zone, state, report, version, addr }) {
  const text = [name, zone, state, report, version, addr].join(" ").toLowerCase();
  return filter
    .toLowerCase()
    .split(/\s+/)
    .every((word) => text.includes(word));
}

/** @param {Fleet} fleet */
export function peers(fleet) {
  const rows = fleet.peers.filter(matchesFilter).sort((a, b) => byName(a.name, b.name));
  const search = h("input", {
    type: "search",
    "aria-label": "Filter peers",
    placeholder: "Filter by name, zone or state",
    value: filter,
    oninput: (event) => (filter = event.target.value),
  });
  const counts = STATES.toReversed().flatMap((state) => {
    const number = fleet.peers.filter((peer) => peer.state === state).length;
    return number ? `${number} ${state}` : [];
  });
  const note = `${counts.join(", ")}, as seen by ${fleet.served_by}`;
  const opened = fleet.peers.find((peer) => peer.name === currentRoute().params.get("peer"));
  return [
    card(
      { title: "Members", note, aside: search },
      PEERS.view(rows, (peer) => ({
        class: peer.report === "ok" ? "clickable" : "clickable outdated",
        onclick: () =>
          getSelection()?.type !== "Range" && location.assign(link("peers", { peer: peer.name })),
      })),
      rows.length === 0 &&
        empty(
          "peers",
          "No peer matches",
          `Clear the filter to see ${plural(fleet.peers.length, "peer")}.`,
        ),
    ),
    opened && drawer(fleet, opened),
  ];
}

/** @param {Fleet} fleet @param {Peer} peer */
function drawer(fleet, peer) {
  const close = (/** @type {{currentTarget: Element}} */ event) =>
    event.currentTarget.closest("dialog")?.close();
  const props = {
    key: peer.name,
    "aria-label": `Peer ${peer.name}`,
    mounted: (/** @type {HTMLDialogElement} */ dialog) => dialog.showModal(),
    onclose: () => location.replace(link("peers")),
    // The content covers the dialog, so only a click on the backdrop has it as the target.
    onclick: (/** @type {any} */ event) => event.target === event.currentTarget && close(event),
  };
  return h(
    "dialog.drawer",
    props,
    h(
      "div",
      {},
      h(
        "header",
        {},
        h("h2", {}, peer.name),
        badge(peer.state),
        h("button", { type: "button", "aria-label": "Close", onclick: close }, icon("bad")),
      ),
      peer.report !== "ok" &&
        h(
          "p.notice.neutral",
          {},
          NO_REPORT[peer.report],
          peer.figures && ` These figures are ${reportAge(peer)} old.`,
        ),
      findingList(fleet.findings.filter((finding) => concerns(finding, peer))),
      details(fleet, peer),
      peer.figures && charts(fleet, peer),
      peer.report === "ok" && streams(peer),
    ),
  );
}

/** A finding without a peer concerns its reporters. @param {Finding} finding @param {Peer} peer */
function concerns({ peer, reported_by }, { name }) {
  return peer === null ? reported_by?.includes(name) : peer === name;
}

/** @param {Fleet} fleet @param {Peer} peer */
function details({ now, broker }, { addr, zone, version, state, state_at_ms, figures }) {
  return facts([
    ["Address", broker ? `${addr} through ${broker.address}` : addr],
    ["Zone", zone],
    ["Version", version],
    ["Uptime", figures && age(figures.uptime_ms)],
    ["State", state_at_ms === null ? state : `${state} for ${age(now.at_ms - state_at_ms)}`],
    [
      "Roles",
      figures && (figures.roles.map((role) => `${role.service} ${role.role}`).join(", ") || "none"),
    ],
    [
      "Staleness bound",
      [millis(figures?.staleness_ms), figures?.among_reachable && muted(" among reachable")],
    ],
    ["Held back by", figures?.held_back_by],
    [
      "Publish queue",
      figures && `${count(figures.queue_records)} of ${count(figures.queue_capacity)}`,
    ],
  ]);
}

/** @param {Fleet} fleet @param {Peer} peer */
function charts(fleet, peer) {
  const common = { samples: feed.reports.get(peer.name) ?? [], nowMs: fleet.now.at_ms };
  /** @param {string} label @param {"issued_per_s" | "applied_per_s" | "staleness_ms"} name */
  const series = (label, name) => ({
    label,
    figure: (/** @type {PeerFigures} */ report) => report[name],
  });
  const rates = [series("Applied", "applied_per_s"), series("Published", "issued_per_s")];
  return [
    h("h3", {}, "Records per second"),
    chart({ ...common, title: "Records per second", series: rates, format: compact }),
    h("h3", {}, "Staleness bound"),
    chart({
      ...common,
      title: "Staleness bound",
      series: [series("Bound", "staleness_ms")],
      format: millis,
    }),
  ];
}

/** @param {Peer} peer */
function streams({ name }) {
  if (links?.peer !== name) {
    links = { peer: name, query: new Query() };
  }
  const { query } = links;
  if (feed.status === "live") {
    query.refresh(LINKS_REFRESH_MS, () => request("v1/fleet/links", { query: { peer: name } }));
  }
  const { report = "pending", links: rows = [] } = query.value ?? {};
  return [
    h("h3", {}, "Streams from other peers"),
    problem(query.error),
    report === "ok"
      ? STREAMS.view(rows.toSorted((a, b) => byName(a.name, b.name)))
      : h("p.muted", {}, NO_REPORT[report]),
  ];
}
