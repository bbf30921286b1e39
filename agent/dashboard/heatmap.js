// A heat map of one figure for each pair of peers, on a logarithmic scale of one hue.
//
// It is a table and not a canvas, so that screen readers can read it and the themes apply.

import { h } from "./dom.js";
import { plural } from "./text.js";
import { byZone } from "./topology.js";

/** @import { Peer } from "./types.js" */
/** A figure, or the reason why there is none. @typedef {number | "lost" | "unknown"} Reading */
/**
 * The peers of one row and one column.
 * @typedef {{label: string, zone: string, peers: Peer[]}} Group
 */
/**
 * @typedef {object} Measure
 * @property {(origin: Peer, receiver: Peer) => Reading} read
 * @property {(value: number) => string} format
 * @property {string} lost Describes a pair that could not communicate.
 * @property {number} floor The scale starts at the power of ten below the least value, or at this.
 */

/** In a larger fleet, each row and column stands for several peers of one zone. */
const AXIS_PEERS_MAX = 50;
/** The largest map whose cells have room for their figures. */
const LABELLED_PEERS_MAX = 12;
/** The number of `heat-N` classes in the style sheet. */
const SHADES = 7;

/** The cell that the readout describes. @type {{row: number, column: number} | null} */
let cursor = null;

/** @param {Peer[]} peers @returns {Group[]} */
function groupsOf(peers) {
  const size = Math.ceil(peers.length / AXIS_PEERS_MAX);
  return byZone(peers).flatMap(([zone, members]) =>
    Array.from({ length: Math.ceil(members.length / size) }, (_, index) => {
      const peers = members.slice(index * size, (index + 1) * size);
      return {
        zone,
        peers,
        label: peers[0].name + (peers.length > 1 ? ` +${peers.length - 1}` : ""),
      };
    }),
  );
}

/**
 * Returns the worst reading between two groups, or `null` for a peer and itself.
 * @param {Measure} measure @param {Group} origins @param {Group} receivers
 */
function worst({ read }, origins, receivers) {
  const readings = origins.peers.flatMap((origin) =>
    receivers.peers
      .filter((receiver) => receiver !== origin)
      .map((receiver) => read(origin, receiver)),
  );
  const values = readings.filter((reading) => typeof reading === "number");
  if (readings.includes("lost")) {
    return "lost";
  }
  return values.length > 0 ? Math.max(...values) : (readings.at(0) ?? null);
}

/** Spans whole powers of ten, and at least two. @param {number[]} values @param {number} floor */
function scaleOf(values, floor) {
  const logs = values.filter((value) => value > 0).map(Math.log10);
  const low = Math.max(Math.log10(floor), logs.length > 0 ? Math.floor(Math.min(...logs)) : 0);
  const high = Math.max(low + 2, Math.ceil(Math.max(...logs)));
  const shade = (/** @type {number} */ value) => {
    const step = Math.floor(((Math.log10(value) - low) / (high - low)) * SHADES);
    return value === 0 ? "zero" : `heat-${Math.min(Math.max(step, 0), SHADES - 1)}`;
  };
  return { low: 10 ** low, high: 10 ** high, shade };
}

/** @param {Peer[]} peers @param {Measure} measure */
export function heatMap(peers, measure) {
  const groups = groupsOf(peers);
  const readings = groups.map((origins) =>
    groups.map((receivers) => worst(measure, origins, receivers)),
  );
  const scale = scaleOf(
    readings.flat().filter((reading) => typeof reading === "number"),
    measure.floor,
  );
  const isLabelled = groups.length <= LABELLED_PEERS_MAX;
  const text = (/** @type {Reading | null} */ reading) =>
    typeof reading === "number"
      ? measure.format(reading)
      : reading === "lost"
        ? measure.lost
        : (reading ?? "same peer");
  const startsZone = (/** @type {number} */ index) =>
    index > 0 && groups[index].zone !== groups[index - 1].zone;

  const rows = groups.map((group, row) => {
    const cells = readings[row].map((reading, column) => {
      const shade = typeof reading === "number" ? scale.shade(reading) : (reading ?? "self");
      const isMarked = cursor?.row === row && cursor.column === column;
      const classes = [shade, startsZone(column) && "zone-start", isMarked && "marked"];
      const hasText = isLabelled && reading !== null;
      return h(
        "td",
        { class: classes.filter(Boolean).join(" "), "aria-label": !hasText && text(reading) },
        hasText && h("span", {}, text(reading)),
      );
    });
    return h("tr", { class: startsZone(row) && "zone-start" }, label(group, "row"), cells);
  });
  const zones = groups.flatMap(({ zone }, column) => {
    const colspan = groups.filter((group) => group.zone === zone).length;
    const props = { scope: "colgroup", colspan, class: column > 0 && "zone-start" };
    return column === 0 || startsZone(column) ? h("th", props, zone || "No zone") : [];
  });
  const zoneRow = !isLabelled && zones.length > 1 && h("tr.zone-row", {}, h("td"), zones);
  const head = h(
    "tr",
    {},
    h("td.corner", {}, h("span", {}, "Receiver →"), h("span", {}, "Origin ↓")),
    groups.map((group, column) => label(group, "col", startsZone(column))),
  );
  const [origin, receiver] = cursor ? [groups[cursor.row], groups[cursor.column]] : [];
  const readout =
    cursor && origin && receiver
      ? [
          `${origin.label} → ${receiver.label}: `,
          h("b", {}, text(readings[cursor.row][cursor.column])),
        ]
      : "Point at a cell, or use the arrow keys.";
  const grouping =
    peers.length > AXIS_PEERS_MAX &&
    h(
      "p.muted",
      {},
      `${plural(peers.length, "peer")} are grouped within their zones. Each cell shows its worst pair.`,
    );
  return [
    h("div.heat-bar", {}, h("p.readout", { role: "status" }, readout), legend(scale, measure)),
    h(
      "div.scroll",
      { tabindex: 0, role: "group", "aria-label": "Heat map", ...cursorListeners(groups.length) },
      h(
        "table.heat",
        { class: isLabelled ? "labelled" : "dense" },
        h("thead", {}, zoneRow, head),
        h("tbody", {}, rows),
      ),
    ),
    grouping,
  ];
}

/** @param {Group} group @param {"row" | "col"} scope */
function label({ label, zone }, scope, startsZone = false) {
  return h(
    "th",
    { scope, title: zone ? `${label} in ${zone}` : label, class: startsZone && "zone-start" },
    h("span.name", {}, label),
    zone && h("span.zone-name", {}, zone),
  );
}

/** @param {{low: number, high: number}} scale @param {Measure} measure */
function legend({ low, high }, { format, lost }) {
  const shades = Array.from({ length: SHADES }, (_, shade) => h("i", { class: `heat-${shade}` }));
  return h(
    "ul.heat-legend.muted",
    {},
    h("li", {}, format(low), h("span", {}, shades), format(high)),
    h("li", {}, h("i.lost"), lost),
    h("li", {}, h("i.unknown"), "unknown"),
  );
}

/** @param {number} size */
function cursorListeners(size) {
  const clamp = (/** @type {number} */ index) => Math.min(Math.max(index, 0), size - 1);
  const hide = () => (cursor = null);
  return {
    onpointerover(/** @type {{target: Element}} */ { target }) {
      const cell = /** @type {HTMLTableCellElement | null} */ (target.closest("tbody td"));
      const row = cell?.closest("tr");
      cursor = cell && row ? { row: row.sectionRowIndex, column: cell.cellIndex - 1 } : null;
    },
    onkeydown(/** @type {KeyboardEvent & {currentTarget: Element}} */ event) {
      const move = { ArrowUp: [-1, 0], ArrowDown: [1, 0], ArrowLeft: [0, -1], ArrowRight: [0, 1] }[
        event.key
      ];
      if (move) {
        event.preventDefault();
        const { row, column } = cursor ?? { row: 0, column: 0 };
        cursor = { row: clamp(row + move[0]), column: clamp(column + move[1]) };
        const cell =
          event.currentTarget.querySelector("tbody")?.rows[cursor.row].cells[cursor.column + 1];
        cell?.scrollIntoView({ block: "nearest", inline: "nearest" });
      }
    },
    onpointerleave: hide,
    onblur: hide,
  };
}
