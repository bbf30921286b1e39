// The Regions screen: one card for each link to another region.

import { h } from "./dom.js";
import { count, millis, shellQuote, some } from "./text.js";
import { badge, card, empty, facts, muted, peerLink, problem } from "./widgets.js";

/** @import { Fleet, RegionLink } from "./types.js" */

/** @param {Fleet} fleet */
export function regions({ region, regions, operations_pending }) {
  if (regions.length === 0) {
    const text =
      "No peer that reports is a gateway. This command shows the settings that make one.";
    return card(
      { title: "Links" },
      empty("regions", "No links to other regions", text, "weft agent --help"),
    );
  }
  const connected = regions.filter((link) => link.state === "connected").length;
  const lags = regions.map((link) => link.lag_ms ?? NaN);
  /** @param {string} title @param {string} figure @param {string} note */
  const tile = (title, figure, note) =>
    h(
      "section.card.tile.span-4",
      {},
      h("h2", {}, title),
      h("p", {}, h("span.figure", {}, figure), muted(` ${note}`)),
    );
  const worst = Math.max(...lags);
  return [
    tile("Connected links", count(connected), `of ${regions.length}`),
    // One link with an unknown lag makes the worst one unknown.
    Number.isNaN(worst)
      ? tile("Worst lag", millis(null), "unknown")
      : tile("Worst lag", millis(worst), "at most"),
    tile("Pending operations", count(operations_pending), "waiting for other regions"),
    regions.map((link) => linkCard(region, link)),
  ];
}

/** @param {string} home @param {RegionLink} link */
function linkCard(
  home,
  { region, state, lag_ms, active_gateway, gateways, trouble, sent, received },
) {
  const resume = h("code", {}, `weft link resume ${shellQuote(region)}`);
  return card(
    { title: `${home} ⇄ ${region}`, aside: badge(state), span: 6 },
    problem(trouble ?? ""),
    state === "paused" &&
      h("p.notice.warn", {}, "Importing is paused. To continue, run ", resume, " on the gateway."),
    facts([
      ["Lag", millis(lag_ms)],
      ["Sent", count(sent)],
      ["Received", count(received)],
      ["Active gateway", active_gateway ? peerLink(active_gateway) : "none"],
      ["Standby gateways", some(gateways.filter((name) => name !== active_gateway)) || "none"],
    ]),
  );
}
