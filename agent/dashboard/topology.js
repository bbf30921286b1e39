// The topology diagram: this region's zones and peers, and its links to other regions.

import { h } from "./dom.js";
import { link } from "./route.js";
import { byName, micros, millis } from "./text.js";
import { muted, status, tone } from "./widgets.js";

/** @import { Fleet, Peer } from "./types.js" */

/** In a larger fleet, a peer without a fault is only a dot. */
const NAMED_PEERS_MAX = 12;

/** Groups peers by zone, both in natural order. @param {Peer[]} peers */
export function byZone(peers) {
  /** @type {Map<string, Peer[]>} */
  const zones = new Map();
  for (const peer of peers.toSorted((a, b) => byName(a.zone, b.zone) || byName(a.name, b.name))) {
    zones
      .set(peer.zone, zones.get(peer.zone) ?? [])
      .get(peer.zone)
      ?.push(peer);
  }
  return [...zones];
}

/** A live peer that does not answer is not shown as simply alive. @param {Peer} peer */
const condition = ({ state, report }) =>
  state === "alive" && report === "silent" ? report : state;

/** @param {Fleet} fleet */
export function topology({ region, peers, regions }) {
  const isCompact = peers.length > NAMED_PEERS_MAX;
  const zones = byZone(peers).map(([zone, members]) => {
    const alive = members.filter((peer) => peer.state === "alive").length;
    const isDot = (/** @type {Peer} */ peer) => isCompact && condition(peer) === "alive";
    return h(
      "div.zone",
      { key: zone },
      h(
        "p",
        {},
        h("span.strong", {}, zone || "No zone"),
        muted(`${alive} of ${members.length} alive`),
      ),
      isCompact && h("div.dots", {}, members.filter(isDot).map(dot)),
      members.filter((peer) => !isDot(peer)).map(chip),
    );
  });
  const links = regions.map(({ region, state, lag_ms }) =>
    h(
      "a.remote",
      { key: region, href: link("regions"), class: tone(state) },
      h("span.wire", {}, lag_ms === null ? "lag unknown" : `lag ${millis(lag_ms)}`),
      h("span.node", {}, h("span.strong", {}, region), status(state)),
    ),
  );
  return h(
    "div.topology",
    {},
    h("div.region", {}, region && h("p.muted", {}, `Region ${region}`), h("div.zones", {}, zones)),
    links.length > 0 && h("div.remotes", {}, links),
  );
}

/** @param {Peer} peer */
function dot({ name }) {
  return h("a.good", { key: name, href: link("peers", { peer: name }), title: `${name}: alive` });
}

/** @param {Peer} peer */
function chip(peer) {
  const word = condition(peer);
  const detail = peer.self ? "this peer" : micros(peer.round_trip_us);
  return h(
    "a.chip",
    { key: peer.name, href: link("peers", { peer: peer.name }), class: tone(word) },
    h("span.status", {}, h("span.name", { title: peer.name }, peer.name)),
    h("span.detail", {}, word === "alive" ? detail : word),
  );
}
