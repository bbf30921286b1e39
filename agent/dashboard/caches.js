// The Caches screen: each namespace summed over the fleet, and the most-invalidated keys.

import { Query, request, session } from "./api.js";
import { h } from "./dom.js";
import { link } from "./route.js";
import { Table, figureColumn } from "./table.js";
import { byName, bytes, clock, compact, count, micros, millis, percent, plural } from "./text.js";
import { startTrace } from "./trace.js";
import {
  badge,
  button,
  card,
  empty,
  gauge,
  keyText,
  meter,
  muted,
  needsSession,
  problem,
  runButton,
} from "./widgets.js";

/** @import { Cache, Fleet, Invalidated, InvalidatedKey } from "./types.js" */

/** Empty for all namespaces. */
let namespace = "";
/** @type {Query<Invalidated>} */
const sample = new Query();

/** A replicated namespace is limited in bytes, and any other in entries. @param {Cache} cache */
const usage = (cache) =>
  cache.replicated
    ? { used: cache.bytes, limit: cache.bytes_limit, format: bytes }
    : { used: cache.entries, limit: cache.capacity, format: compact };

/** @param {Cache} cache */
function usageCell(cache) {
  const { used, limit, format } = usage(cache);
  return gauge(used, limit, format);
}

/** @type {Table<Cache>} */
const CACHES = new Table("Namespaces", (cache) => `${cache.replicated} ${cache.namespace}`, [
  {
    title: "Namespace",
    sortBy: (cache) => cache.namespace,
    cell: (cache) => [
      h("span.name", {}, cache.namespace),
      cache.replicated && h("span.tag", {}, "replicated"),
    ],
  },
  figureColumn("Peers", (cache) => cache.peers, count),
  figureColumn("Entries", (cache) => cache.entries, compact),
  {
    title: "Capacity",
    isNumeric: true,
    sortBy: (cache) => usage(cache).used / (usage(cache).limit || 1),
    cell: usageCell,
  },
  figureColumn("Hit ratio", (cache) => cache.hit_ratio, percent),
  figureColumn("Lookups/s", (cache) => cache.lookups_per_s, compact),
  figureColumn("Invalidated/s", (cache) => cache.invalidated_per_s, compact),
  figureColumn("Load p99", (cache) => cache.load_p99_us, micros),
  figureColumn("Evictions", (cache) => cache.evictions, compact),
  figureColumn("Refused fills", (cache) => cache.fills_refused, compact),
  figureColumn(
    "Violations",
    (cache) => cache.violations,
    (number) => (number ? badge(count(number), "bad") : "0"),
  ),
]);

/** @param {InvalidatedKey} row */
function subjectCell(row) {
  if (row.key !== null || row.key_hex !== null) {
    return keyText(row);
  }
  return row.hash === null ? muted("all keys") : [muted("hash "), h("code.key", {}, row.hash)];
}

/** Offers a trace for a key that the sample has in full. @param {InvalidatedKey} row */
function traceCell({ namespace, kind, key }) {
  // The sample cuts keys to 256 bytes, at a character boundary.
  const isWhole = key !== null && new TextEncoder().encode(key).length <= 252;
  return (
    kind === "key" &&
    isWhole &&
    button(
      "Trace",
      () => {
        startTrace({ namespace, key });
        location.assign(link("trace"));
      },
      { class: "small" },
    )
  );
}

/** @type {Table<InvalidatedKey>} */
const KEYS = new Table("Most-invalidated keys", (row) => JSON.stringify({ ...row, count: 0 }), [
  { title: "Key", cell: subjectCell },
  { title: "Kind", cell: (row) => row.kind },
  { title: "Namespace", cell: (row) => h("span.name", {}, row.namespace) },
  {
    title: "Records",
    isNumeric: true,
    cell: (row) =>
      h(
        "span.gauge.wide",
        {},
        count(row.count),
        meter(row.count, sample.value?.keys[0].count ?? 0),
      ),
  },
  { title: "Action", isNumeric: true, cell: traceCell },
]);

/** @param {Fleet} fleet */
export function caches(fleet) {
  const rows = fleet.caches.toSorted((a, b) => byName(a.namespace, b.namespace));
  const text = "Caches appear here once a service opens them, or an agent replicates a namespace.";
  return [
    card(
      { title: "Namespaces", note: "Summed over the peers that report" },
      rows.length > 0
        ? CACHES.view(rows)
        : empty("caches", "No caches are open", text, "weft agent --replicated NAMESPACE"),
    ),
    invalidatedCard([...new Set(rows.map((cache) => cache.namespace))]),
  ];
}

/** @param {string[]} namespaces */
function invalidatedCard(namespaces) {
  const title = "Most-invalidated keys";
  if (!session.token) {
    return card({ title }, needsSession("sample keys"));
  }
  namespace = namespaces.includes(namespace) ? namespace : "";
  const run = () =>
    sample.run(() => request("v1/fleet/invalidated", namespace ? { query: { namespace } } : {}));
  const options = ["", ...namespaces].map((name) =>
    h("option", { key: name, value: name, selected: name === namespace }, name || "All namespaces"),
  );
  const aside = h(
    "div.actions",
    {},
    h(
      "select",
      { "aria-label": "Namespace", onchange: (event) => (namespace = event.target.value) },
      options,
    ),
    runButton("Sample", "Sampling…", sample.isRunning, run),
  );
  const { value, error, endedAtMs } = sample;
  if (!value || error) {
    const text =
      "A sample counts records for a moment. Most records carry only the hash of their key.";
    return card(
      { title, aside },
      problem(error),
      empty("trace", "Find the keys that change most", text),
    );
  }
  const note = [
    `${plural(value.records, "record")} in ${millis(value.sampled_ms)} at ${clock(endedAtMs)}`,
    value.error > 0 && ` · counts may be low by ${count(value.error)}`,
    value.batches_missed > 0 && ` · ${plural(value.batches_missed, "batch", "batches")} missed`,
  ];
  const idle = empty(
    "trace",
    "No records in the sample",
    "Nothing was invalidated.",
    "weft invalidate -n NAMESPACE KEY",
  );
  return card({ title, note, aside }, value.keys.length > 0 ? KEYS.view(value.keys) : idle);
}
