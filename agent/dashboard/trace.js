// The Trace screen: follows the records that cover one key, with one lane for each peer.

import { Query, request, session } from "./api.js";
import { h } from "./dom.js";
import { feed } from "./feed.js";
import { byName, micros, plural, shellQuote, visible } from "./text.js";
import { STEPS_MAX, Timeline } from "./timeline.js";
import { badge, button, card, empty, keyText, muted, needsSession, problem } from "./widgets.js";

/** @import { Props } from "./dom.js" */
/** @import { Step } from "./timeline.js" */
/** @import { Fleet, Lane, Trace, TraceEvent, TraceTarget } from "./types.js" */

const POLL_MS = 500;
/** Peers hold few filters, so one that is no longer polled should expire soon. */
const FILTER_TTL_MS = 20_000;

const form = { namespace: "", key: "", isHex: false };
/**
 * @type {{target: TraceTarget, isActive: boolean, timeline: Timeline, query: Query<Trace>} | null}
 */
let current = null;

/** @param {TraceTarget} target */
export function startTrace(target) {
  Object.assign(form, {
    namespace: target.namespace,
    key: target.key ?? target.key_hex,
    isHex: !("key" in target),
  });
  current = { target, isActive: true, timeline: new Timeline(), query: new Query() };
}

/** @param {Fleet} fleet */
export function trace(fleet) {
  if (!session.token) {
    return card({ title: "Follow a key" }, needsSession("trace keys"));
  }
  poll();
  const note =
    "Shows each record that covers the key, including tags and prefixes. Values are never shown.";
  return [card({ title: "Follow a key", note }, keyForm(fleet)), timelineCard()];
}

function poll() {
  if (!current?.isActive || feed.status !== "live") {
    return;
  }
  const { target, timeline, query } = current;
  // A target that the agent has never accepted is not retried.
  if (query.error && !query.value) {
    current.isActive = false;
    return;
  }
  query.refresh(POLL_MS, async () => {
    const body = { ...target, after: query.value?.cursor, ttl_ms: FILTER_TTL_MS };
    const response = await request("v1/trace", { body });
    timeline.add(response.lanes);
    return response;
  });
}

/** @param {Fleet} fleet */
function keyForm({ caches }) {
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const { namespace, key, isHex } = form;
    startTrace({ namespace: namespace.trim(), ...(isHex ? { key_hex: key.trim() } : { key }) });
  };
  /** @param {string} label @param {"namespace" | "key"} name @param {Props} props */
  const field = (label, name, props) =>
    h(
      "label.field",
      { class: `field-${name}` },
      label,
      h("input", {
        required: true,
        autocomplete: "off",
        spellcheck: "false",
        value: form[name],
        oninput: (event) => (form[name] = event.target.value),
        ...props,
      }),
    );
  const onchange = (/** @type {{target: HTMLInputElement}} */ event) =>
    (form.isHex = event.target.checked);
  return h(
    "form.trace-form",
    { onsubmit },
    field("Namespace", "namespace", { list: "namespaces" }),
    h(
      "datalist",
      { id: "namespaces" },
      caches.map(({ namespace }) => h("option", { value: namespace })),
    ),
    field("Key", "key", { pattern: form.isHex && "\\s*([0-9a-fA-F]{2})+\\s*" }),
    h(
      "label.checkbox",
      {},
      h("input", { type: "checkbox", checked: form.isHex, onchange }),
      "Hexadecimal",
    ),
    h("button.primary", { type: "submit" }, "Trace"),
  );
}

function timelineCard() {
  if (!current) {
    const text = "Enter a namespace and a key to see where its invalidations travel.";
    return card({ title: "Timeline" }, empty("trace", "No key is being traced", text));
  }
  const trace = current;
  const {
    target,
    isActive,
    timeline: { lanes, steps },
    query,
  } = trace;
  const aside = h(
    "div.actions",
    {},
    badge(!isActive ? "stopped" : query.value ? "tracing" : "starting"),
    button(isActive ? "Stop" : "Continue", () => {
      trace.isActive = !isActive;
      query.error = "";
    }),
  );
  const note = [
    keyText(target),
    ` in ${target.namespace} · the newest ${STEPS_MAX} records, latest first`,
  ];
  const command = invalidateCommand(target);
  return card(
    { title: "Timeline", note, aside },
    problem(query.error),
    lanes.length > 0 &&
      laneTable(
        lanes.toSorted((a, b) => byName(a.peer, b.peer)),
        steps.toReversed(),
      ),
    lanes.length > 0 &&
      steps.length === 0 &&
      empty("trace", "No records yet", "Invalidate the key to see one.", command),
    steps.length > 0 &&
      h(
        "p.muted",
        {},
        "Each peer counts from the start of the trace on its own clock. Compare times within a lane.",
      ),
  );
}

/**
 * The escapes that the page shows would name another key in a shell.
 * @param {TraceTarget} target
 */
function invalidateCommand({ namespace, key }) {
  const argument = key && visible(key) === key && !key.startsWith("-") ? shellQuote(key) : "KEY";
  return `weft invalidate -n ${shellQuote(namespace)} ${argument}`;
}

/** @param {Lane[]} lanes @param {Step[]} steps */
function laneTable(lanes, steps) {
  const rows = lanes.map((lane) =>
    h(
      "tr",
      { key: lane.peer },
      h("th", { scope: "row" }, h("span.name", {}, lane.peer), laneNotes(lane)),
      steps.map((step) => h("td", { key: step.id }, cell(step.events.get(lane.peer)))),
      h("td"),
    ),
  );
  return h(
    "div.scroll",
    { tabindex: 0, role: "group", "aria-label": "Timeline" },
    h(
      "table.lanes",
      {},
      h(
        "thead",
        {},
        h("tr", {}, h("th", { scope: "col" }, "Peer"), steps.map(stepHeader), h("td")),
      ),
      h("tbody", {}, rows),
    ),
  );
}

/** @param {Lane} lane */
function laneNotes({ report, full, interrupted, lost }) {
  const gaps = [
    full && "too many traces",
    interrupted && "interrupted",
    lost > 0 && `${plural(lost, "event")} lost`,
  ];
  return [report !== "ok" && badge(report), gaps.map((gap) => gap && badge(gap, "warn"))];
}

/** @param {Step} step */
function stepHeader({ id, record }) {
  if (!record) {
    return h("th", { key: id, scope: "col" }, muted("Local event"));
  }
  const { origin, seq, kind, subject, subject_hex, reason, region, soft, possible } = record;
  const hasSubject = subject !== null || subject_hex !== null;
  return h(
    "th",
    { key: id, scope: "col" },
    h("p.strong", {}, `${origin}/${seq}`),
    h(
      "p.muted",
      {},
      soft && "soft ",
      kind,
      hasSubject && [" ", keyText({ key: subject, key_hex: subject_hex })],
      region && ` from ${region}`,
      possible && ", may cover the key",
    ),
    reason && h("p.reason", {}, reason),
  );
}

/** @param {TraceEvent[] | undefined} events */
function cell(events) {
  if (!events) {
    return null;
  }
  return h("ul", {}, events.length > 0 ? events.map(eventLine) : h("li.logged", {}, "in the log"));
}

/** @param {TraceEvent} event @param {number} index @param {TraceEvent[]} events Of one record. */
function eventLine(
  { event, text, at_us, earlier, route, from, receivers, multicast, cause },
  index,
  [first],
) {
  const start = earlier ? "earlier" : `${(at_us / 1e6).toFixed(3)} s`;
  const time = index ? `+${micros(Math.max(0, at_us - first.at_us))}` : start;
  const sent = [receivers && `to ${plural(receivers, "peer")}`, multicast && "to all at once"]
    .filter(Boolean)
    .join(" and ");
  const path =
    route === "direct" ? route : [route, from && `from ${from}`].filter(Boolean).join(" ");
  const name = event === "send" && route === "repaired" ? "resend" : event.replaceAll("_", " ");
  const isUnusual = !["publish", "send", "apply"].includes(event) || route === "repaired";
  return h(
    "li",
    { title: text, class: isUnusual ? "warn" : event === "publish" && "origin" },
    h("span", {}, h("b", {}, name), ` ${sent || path || cause || ""}`),
    muted(time),
  );
}
