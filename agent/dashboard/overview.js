// The Overview screen: the verdict, headline figures, charts, topology, events and services.

import { chart, sparkline } from "./charts.js";
import { h } from "./dom.js";
import { serviceCards } from "./services.js";
import { clock, compact, count, millis, percent, plural } from "./text.js";
import { topology } from "./topology.js";
import { button, card, empty, findingList, mark, peerLink, tone } from "./widgets.js";

/** @import { Figure } from "./text.js" */
/** @import { Fleet, FleetEvent, Totals } from "./types.js" */

/** More findings than this would push the figures off the first screen. */
const FINDINGS_SHOWN = 3;
const EVENTS_SHOWN = 50;

let showsAllFindings = false;

/** @param {Fleet} fleet */
export function overview(fleet) {
  const samples = [...fleet.history.filter((sample) => sample.at_ms < fleet.now.at_ms), fleet.now];
  const common = { samples, nowMs: fleet.now.at_ms };
  const throughput = [
    { label: "Published", figure: (/** @type {Totals} */ totals) => totals.invalidations_per_s },
    { label: "Applied per peer", figure: appliedPerPeer },
  ];
  const staleness = [
    { label: "Worst peer", figure: (/** @type {Totals} */ totals) => totals.staleness_ms },
  ];
  return [
    verdict(fleet),
    tiles(fleet, samples),
    card(
      { title: "Invalidations per second", span: 6 },
      chart({ ...common, title: "Invalidations per second", series: throughput, format: compact }),
    ),
    card(
      { title: "Staleness bound", span: 6 },
      chart({ ...common, title: "Staleness bound", series: staleness, format: millis }),
    ),
    card({ title: "Topology", span: 8 }, topology(fleet)),
    card({ title: "Events", span: 4 }, events(fleet.events)),
    serviceCards(fleet),
  ];
}

/** Equals the publish rate while every record reaches every other peer. @param {Totals} totals */
function appliedPerPeer({ applied_per_s, peers_live }) {
  return applied_per_s === null || peers_live < 2 ? null : applied_per_s / (peers_live - 1);
}

/** @param {Fleet} fleet */
function verdict({ health, verdict, findings, peers }) {
  const members = peers.filter((peer) => peer.state !== "left");
  const reporting = members.filter((peer) => peer.report === "ok").length;
  const details = [
    `${reporting} of ${plural(members.length, "peer")} reporting`,
    findings.length ? plural(findings.length, "finding") : "no findings",
  ];
  const more =
    findings.length > FINDINGS_SHOWN &&
    button(
      showsAllFindings ? "Show fewer" : `Show all ${findings.length}`,
      () => {
        showsAllFindings = !showsAllFindings;
      },
      { "aria-expanded": String(showsAllFindings) },
    );
  return h(
    "section.card.verdict.span-12",
    { class: tone(health) },
    h(
      "header",
      {},
      mark(tone(health)),
      h("div", {}, h("h2", {}, verdict), h("p.muted", {}, details.join(" · "))),
      more,
    ),
    findingList(showsAllFindings ? findings : findings.slice(0, FINDINGS_SHOWN)),
  );
}

/** @param {Fleet} fleet @param {Totals[]} samples */
function tiles({ now, peers }, samples) {
  const members = peers.filter((peer) => peer.state !== "left");
  const isPartial = members.some((peer) => peer.report === "ok" && peer.figures?.among_reachable);
  /**
   * @param {string} title @param {(totals: Totals) => Figure} figure
   * @param {(value: Figure) => string} format @param {string} [note]
   */
  const tile = (title, figure, format, note) =>
    h(
      "section.card.tile.span-3",
      {},
      h("h2", {}, title),
      h(
        "p",
        {},
        h("span.figure", {}, format(figure(now))),
        note && h("span.muted", {}, ` ${note}`),
      ),
      sparkline(samples, figure, now.at_ms),
    );
  return [
    tile("Live peers", (totals) => totals.peers_live, count, `of ${members.length}`),
    tile(
      isPartial ? "Staleness of reachable peers" : "Worst staleness bound",
      (totals) => totals.staleness_ms,
      millis,
    ),
    tile("Invalidations", (totals) => totals.invalidations_per_s, compact, "per second"),
    tile("Hit ratio", (totals) => totals.hit_ratio, percent),
  ];
}

/** @param {FleetEvent} event */
function describeEvent({ kind, count }) {
  const phrases = new Map([
    ["alive", "is alive again"],
    ["suspect", "is suspect"],
    ["down", "is down"],
    ["flush", count === 1 ? "flushed its caches" : `flushed its caches ${count} times`],
    ["repair", `repaired ${plural(count, "gap")}`],
  ]);
  return phrases.get(kind) ?? kind;
}

/** @param {FleetEvent[]} events */
function events(events) {
  if (events.length === 0) {
    return empty("trace", "No events yet", "Membership changes, flushes and repairs appear here.");
  }
  const items = events
    .slice(0, EVENTS_SHOWN)
    .map((event) =>
      h(
        "li",
        { key: `${event.at_ms} ${event.peer} ${event.kind}` },
        h(
          "p.status",
          { class: tone(event.kind) },
          h("span", {}, peerLink(event.peer), ` ${describeEvent(event)}`),
        ),
        h("time.muted", {}, clock(event.at_ms)),
      ),
    );
  return h("div.events", {}, h("ol", {}, items));
}
