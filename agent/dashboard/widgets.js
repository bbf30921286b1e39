// Small components that the screens share.

import { session } from "./api.js";
import { h } from "./dom.js";
import { link } from "./route.js";
import { UNKNOWN, some, truncate } from "./text.js";

/** @import { Child, Children, Props } from "./dom.js" */
/** @import { Finding } from "./types.js" */
/** @typedef {"good" | "warn" | "bad" | "neutral"} Tone */

/** The longest key that a table shows in full. */
const KEY_CHARACTERS_MAX = 120;

/** Outlines on a 24 by 24 grid. */
const ICONS = {
  overview: "M4 4h6v8H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 16h6v4H4z",
  peers: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01",
  propagation: "M4 4h16v16H4zM4 9.3h16M4 14.7h16M9.3 4v16M14.7 4v16",
  caches: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  regions: "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0h18M12 3c-5 5-5 13 0 18c5-5 5-13 0-18",
  trace: "M3 6h9M8 12h13M6 18h9M16 6h.01M4 12h.01M19 18h.01",
  doctor: "M3 12h4l3-8 4 16 3-8h4",
  good: "M5 12.5l4.5 4.5L19 7.5",
  warn: "M12 5.5v8M12 18.5h.01",
  bad: "M6.5 6.5l11 11M17.5 6.5l-11 11",
  neutral: "M7 12h10",
  pause: "M9 5v14M15 5v14",
  play: "M7 5l12 7-12 7z",
  lock: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3",
};

/** The colour of each status word. Any other word is neutral. @type {Record<string, string[]>} */
const TONES = {
  good: ["healthy", "alive", "connected", "ok", "joined", "consistent"],
  warn: ["degraded", "suspect", "paused", "warning", "silent", "flush", "inconclusive"],
  bad: ["unhealthy", "down", "disconnected", "failed", "critical", "mismatch"],
};

/** @param {string} word */
export function tone(word) {
  return /** @type {Tone} */ (
    Object.keys(TONES).find((tone) => TONES[tone].includes(word)) ?? "neutral"
  );
}

/** @param {keyof typeof ICONS} name */
export function icon(name) {
  return h(
    "svg.icon",
    { viewBox: "0 0 24 24", "aria-hidden": "true" },
    h("path", { d: ICONS[name] }),
  );
}

/** A status word in its colour. @param {string} word */
export const badge = (word, colour = tone(word)) => h("span.badge", { class: colour }, word);

/** A status word after a coloured dot, which is quieter than a badge. @param {string} word */
export const status = (word) => h("span.status", { class: tone(word) }, word);

/** A symbol for a status that the text beside it states. @param {Tone} colour */
export const mark = (colour) => h("span.mark", { class: colour }, icon(colour));

/** @param {Children} children */
export const muted = (...children) => h("span.muted", {}, children);

/** @param {string} name */
export const peerLink = (name) => h("a.name", { href: link("peers", { peer: name }) }, name);

/**
 * A key as text or, if it is not UTF-8, in hexadecimal.
 * @param {{key?: string | null, key_hex?: string | null}} row
 */
export function keyText({ key, key_hex }) {
  const text = truncate(key ?? `0x${key_hex}`, KEY_CHARACTERS_MAX);
  return h("code.key", {}, text);
}

/**
 * @param {{title: string, note?: Child, aside?: Child, span?: number}} options
 *   `span` is the width in twelfths.
 * @param {Children} children
 */
export function card({ title, note, aside, span = 12 }, ...children) {
  const heading = h("div", {}, h("h2", {}, title), note && h("p.muted", {}, note));
  return h(
    "section.card",
    { key: title, class: `span-${span}` },
    h("header", {}, heading, aside),
    children,
  );
}

/** @param {string} label @param {() => unknown} action @param {Props} [props] */
export function button(label, action, props) {
  return h("button", { type: "button", onclick: action, ...props }, label);
}

/**
 * A button that starts a request. It keeps the focus while it is busy, unlike a disabled one.
 * @param {string} label
 * @param {string} busyLabel
 * @param {boolean} isBusy
 * @param {() => unknown} action
 */
export function runButton(label, busyLabel, isBusy, action) {
  const props = { class: "primary", "aria-disabled": isBusy && "true" };
  return button(isBusy ? busyLabel : label, action, props);
}

/**
 * A choice between a few options.
 * @template {string} T
 * @param {string} label
 * @param {Record<T, string>} options
 * @param {T} chosen
 * @param {(option: T) => unknown} choose
 */
export function toggle(label, options, chosen, choose) {
  const buttons = /** @type {T[]} */ (Object.keys(options)).map((option) =>
    button(options[option], () => choose(option), { "aria-pressed": String(option === chosen) }),
  );
  return h("div.toggle", { role: "group", "aria-label": label }, buttons);
}

/** A bar that is filled to `used` out of `limit`. @param {number} used @param {number} limit */
export function meter(used, limit) {
  const share = limit > 0 ? Math.min(1, used / limit) : 0;
  const width = `${used > 0 ? Math.max(3, share * 100).toFixed(1) : 0}%`;
  return h("svg.meter", { "aria-hidden": "true" }, h("rect", { width, height: "100%", rx: 3 }));
}

/**
 * An amount and its limit, as text and as a bar.
 * @param {number} used @param {number} limit @param {(value: number) => string} format
 */
export function gauge(used, limit, format) {
  const text = h("span", {}, format(used), muted(` of ${format(limit)}`));
  return h("span.gauge", {}, text, meter(used, limit));
}

/** Labelled figures. @param {[label: string, value: Child][]} pairs */
export function facts(pairs) {
  const rows = pairs.map(([label, value]) =>
    h("div", {}, h("dt", {}, label), h("dd", {}, value || UNKNOWN)),
  );
  return h("dl.facts", {}, rows);
}

/**
 * Fills the place of missing content, and names the command that provides it.
 * @param {keyof typeof ICONS} symbol
 * @param {string} title
 * @param {Child} text
 * @param {string} [command]
 */
export function empty(symbol, title, text, command) {
  const line = command && h("code.command", {}, command);
  return h("div.empty", {}, icon(symbol), h("p.strong", {}, title), h("p.muted", {}, text), line);
}

/** @param {string} feature */
export function needsSession(feature) {
  const text = "Run this command on the agent's host, and open the link that it prints.";
  return [problem(session.problem), empty("lock", `Sign in to ${feature}`, text, "weft dashboard")];
}

/** An error message, if there is one. @param {string} message */
export function problem(message) {
  return message && h("p.problem", { role: "alert" }, message[0].toUpperCase() + message.slice(1));
}

/** Shows the commands that a remedy encloses in backticks as code. @param {string} text */
export function prose(text) {
  const parts = truncate(text).split("`");
  // A backtick inside a quoted name belongs to the command, and dropping it would change the name.
  const isAmbiguous = parts.length % 2 === 0 || (parts.length > 3 && text.includes("'"));
  return isAmbiguous ? text : parts.map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

/** @param {Finding[]} findings */
export function findingList(findings) {
  const items = findings.map(({ severity, code, peer, message, remedy, reported_by = [] }) => {
    const source = reported_by.length > 0 && `Reported by ${some(reported_by)}`;
    return h(
      "li",
      { key: `${code} ${peer}` },
      badge(severity),
      h(
        "div",
        {},
        h("p.strong", {}, peer && !message.includes(peer) && `${peer}: `, message),
        h("p.muted", {}, prose(remedy)),
      ),
      source && h("p.source.muted", {}, source),
    );
  });
  return findings.length > 0 && h("ul.findings", {}, items);
}
