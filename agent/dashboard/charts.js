// Line charts and sparklines in SVG. Positions are percentages, so no chart measures the page.

import { h } from "./dom.js";
import { HISTORY_MS } from "./feed.js";
import { clock } from "./text.js";

/** @import { Figure } from "./text.js" */
/** @typedef {{at_ms: number}} Sample */
/** @typedef {{start: number, end: number}} Period */

/** Samples that are further apart than this are not joined. They are normally 1 to 5 s apart. */
const GAP_MS = 15_000;
const MINUTE_MS = 60_000;

/** The time that the crosshair marks in every chart. @type {number | null} */
let crosshairMs = null;

/**
 * Returns a period that ends now, and grows from one minute as the history fills.
 * @param {Sample[]} samples @param {number} end
 */
function periodOf(samples, end) {
  const coveredMs = end - (samples[0]?.at_ms ?? end);
  // A full history gains and loses samples, which must not make the axis twitch.
  const lengthMs = coveredMs > HISTORY_MS - GAP_MS ? HISTORY_MS : Math.max(coveredMs, MINUTE_MS);
  return { start: end - lengthMs, end };
}

/** @param {Period} period @param {number} atMs */
const across = ({ start, end }, atMs) => (100 * (atMs - start)) / (end - start);

/** Rounds up to the top of an axis. @param {number} value */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return power * ([1, 1.5, 2, 3, 4, 6, 8].find((step) => step * power >= value) ?? 10);
}

/**
 * Draws one series, with a gap wherever its value is unknown.
 * @template {Sample} S
 * @param {S[]} samples
 * @param {(sample: S) => Figure} figure
 * @param {Period} period
 * @param {number} top
 */
function line(samples, figure, period, top, index = 0) {
  /** @type {[x: string, y: string][][]} */
  const runs = [];
  let previousMs = -Infinity;
  for (const sample of samples.filter((sample) => sample.at_ms >= period.start)) {
    const value = figure(sample);
    if (typeof value === "number") {
      if (sample.at_ms - previousMs > GAP_MS) {
        runs.push([]);
      }
      runs
        .at(-1)
        ?.push([across(period, sample.at_ms).toFixed(2), (100 - (100 * value) / top).toFixed(2)]);
    }
    previousMs = typeof value === "number" ? sample.at_ms : -Infinity;
  }
  const outline = runs.map((run) => `M${run.join("L")}h0`);
  const area = runs.map((run, index) => `${outline[index]}V100H${run[0][0]}z`);
  return h(
    "svg.series",
    { class: `series-${index}`, viewBox: "0 0 100 100", preserveAspectRatio: "none" },
    index === 0 && h("path.area", { d: area.join("") }),
    h("path.line", { d: outline.join("") }),
  );
}

/**
 * @template {Sample} S
 * @param {S[]} samples @param {(sample: S) => Figure} figure @param {number} nowMs
 */
export function sparkline(samples, figure, nowMs) {
  const top = 1.15 * Math.max(0, ...samples.map((sample) => figure(sample) ?? 0)) || 1;
  const start = Math.min(samples[0]?.at_ms ?? nowMs, nowMs - 1);
  const series = line(samples, figure, { start, end: nowMs }, top);
  return h("svg.sparkline", { "aria-hidden": "true" }, series);
}

/**
 * A chart whose legend gives the values at the crosshair, or the latest ones.
 * @template {Sample} S
 * @param {object} options
 * @param {string} options.title
 * @param {S[]} options.samples Oldest first.
 * @param {number} options.nowMs
 * @param {{label: string, figure: (sample: S) => Figure}[]} options.series
 * @param {(value: Figure) => string} options.format
 */
export function chart({ title, samples, nowMs, series, format }) {
  const period = periodOf(samples, nowMs);
  const values = series.flatMap(({ figure }) => samples.map((sample) => figure(sample) ?? 0));
  const top = roundUp(Math.max(0, ...values));
  const marked =
    crosshairMs === null ? undefined : nearest(samples, Math.max(crosshairMs, period.start));
  const shown = marked ?? samples.at(-1);
  const legend = series.map(({ label, figure }, index) =>
    h("li", { class: `series-${index}` }, `${label} `, h("b", {}, format(shown && figure(shown)))),
  );
  const levels = [0, 0.5, 1].map((share) => {
    const y = `${100 - 100 * share}%`;
    const label = h("text.level", { x: -8, y }, share ? format(top * share) : "0");
    return [h("line.grid", { x2: "100%", y1: y, y2: y }), label];
  });
  const x = marked && `${across(period, marked.at_ms)}%`;
  const dots = series.map(({ figure }, index) => {
    const value = marked && figure(marked);
    return (
      typeof value === "number" &&
      h("circle.dot", {
        class: `series-${index}`,
        cx: x,
        cy: `${100 - (100 * value) / top}%`,
        r: 3.5,
      })
    );
  });
  const label = `${title}. The arrow keys select a time.`;
  return h(
    "div.chart",
    {},
    h("ul.legend", {}, legend, marked && h("li.time", {}, clock(marked.at_ms))),
    h(
      "svg.plot",
      { role: "img", "aria-label": label, tabindex: 0, ...crosshairListeners(period) },
      levels,
      timeAxis(period),
      series.map(({ figure }, index) => line(samples, figure, period, top, index)),
      marked && [h("line.crosshair", { x1: x, x2: x, y2: "100%" }), dots],
    ),
  );
}

/** @template {Sample} S @param {S[]} samples @param {number} atMs */
function nearest(samples, atMs) {
  const distance = (/** @type {S} */ sample) => Math.abs(sample.at_ms - atMs);
  return samples.toSorted((a, b) => distance(a) - distance(b)).at(0);
}

/** @param {Period} period */
function timeAxis(period) {
  const length = period.end - period.start;
  const step = [15_000, 30_000].find((step) => length < 5 * step) ?? MINUTE_MS;
  return Array.from({ length: Math.floor(length / step) + 1 }, (_, index) => {
    const ago = index * step;
    const text = step === MINUTE_MS ? `−${index} min` : `−${ago / 1000} s`;
    const x = `${across(period, period.end - ago)}%`;
    return h("text.tick", { x, y: "100%", dy: 18, class: !index && "last" }, index ? text : "now");
  });
}

/** @param {Period} period */
function crosshairListeners({ start, end }) {
  const moveTo = (/** @type {number} */ atMs) =>
    (crosshairMs = Math.min(Math.max(atMs, start), end));
  const hide = () => (crosshairMs = null);
  return {
    onpointermove(/** @type {PointerEvent & {currentTarget: Element}} */ event) {
      const { left, width } = event.currentTarget.getBoundingClientRect();
      moveTo(start + ((event.clientX - left) / width) * (end - start));
    },
    onkeydown(/** @type {KeyboardEvent} */ event) {
      const steps = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (steps) {
        moveTo((crosshairMs ?? end) + steps * 5000);
      }
    },
    onpointerleave: hide,
    onblur: hide,
  };
}
