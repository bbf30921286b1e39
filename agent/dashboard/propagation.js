// The Propagation screen: how records travel from each origin to each receiver.

import { Query, request, session } from "./api.js";
import { h } from "./dom.js";
import { heatMap } from "./heatmap.js";
import { clock, compact, micros } from "./text.js";
import { card, empty, needsSession, problem, runButton, toggle } from "./widgets.js";

/** @import { Measure } from "./heatmap.js" */
/** @import { Canaries, Fleet, Peer } from "./types.js" */

const MODES = { canary: "Round trip", missing: "Missing records" };

/** The user's choice, if any. @type {keyof typeof MODES | null} */
let chosen = null;
/** @type {Query<Canaries>} */
const canaries = new Query();

/** Uses only current reports: a silent receiver may have missed anything. @type {Measure} */
const MISSING = {
  read(origin, { report, figures }) {
    if (report !== "ok" || !figures) {
      return "unknown";
    }
    if (figures.unreachable.includes(origin.name)) {
      return "lost";
    }
    // A peer may be named `constructor`.
    return Object.hasOwn(figures.missing, origin.name) ? figures.missing[origin.name] : 0;
  },
  format: compact,
  lost: "unreachable",
  floor: 1,
};

/** @param {Canaries} document @returns {Measure} */
function roundTrips({ rows }) {
  const origins = new Map(
    rows.map((row) => [row.origin, new Map(Object.entries(row.round_trip_us))]),
  );
  return {
    read(origin, receiver) {
      const us = origins.get(origin.name)?.get(receiver.name);
      // An overloaded peer can measure zero, which would leave the cell blank.
      return us === null ? "lost" : us === undefined ? "unknown" : Math.max(us, 1);
    },
    format: micros,
    lost: "no reply",
    floor: 10,
  };
}

const sendCanaries = () => canaries.run(() => request("v1/fleet/canary", { body: {} }));

/** @param {Fleet} fleet */
export function propagation(fleet) {
  const peers = fleet.peers.filter((peer) => peer.state !== "left");
  if (peers.length < 2) {
    const text = `Start another peer that uses ${fleet.broker ? "the same broker" : "this one as its seed"}.`;
    const command = fleet.broker
      ? `weft agent --broker ${fleet.broker.address}`
      : `weft agent --seed ${fleet.peers.find((peer) => peer.self)?.addr}`;
    return card({ title: "Heat map" }, empty("propagation", "This peer is alone", text, command));
  }
  const mode = chosen ?? (session.token ? "canary" : "missing");
  const aside = h(
    "div.actions",
    {},
    mode === "canary" &&
      session.token &&
      runButton("Send canaries", "Sending…", canaries.isRunning, sendCanaries),
    toggle("Figure", MODES, mode, (mode) => (chosen = mode)),
  );
  if (mode === "missing") {
    const note = "Records that each receiver knows of but has not applied. Updated live.";
    return card({ title: "Heat map", note, aside }, heatMap(peers, MISSING));
  }
  const measured =
    canaries.value && !canaries.error ? ` Measured at ${clock(canaries.endedAtMs)}.` : "";
  const note = `Time from publishing a record to each receiver's acknowledgement.${measured}`;
  return card({ title: "Heat map", note, aside }, canaryMap(peers));
}

/** @param {Peer[]} peers */
function canaryMap(peers) {
  if (!session.token) {
    return needsSession("send canaries");
  }
  // Every canary is a real record, so only the first visit sends them unasked.
  if (canaries.endedAtMs === 0) {
    sendCanaries();
  }
  const { value, error } = canaries;
  const waiting =
    !error &&
    empty(
      "propagation",
      "Sending canaries…",
      "Each peer publishes one record that changes no cache.",
    );
  return [problem(error), value ? heatMap(peers, roundTrips(value)) : waiting];
}
