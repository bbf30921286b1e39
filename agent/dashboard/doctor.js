// The Doctor screen: the checks of `weft doctor`, and the result of the latest audit.

import { Query, request, session } from "./api.js";
import { h } from "./dom.js";
import { feed } from "./feed.js";
import { Table, figureColumn } from "./table.js";
import { clock, count, millis, plural, some } from "./text.js";
import {
  badge,
  card,
  empty,
  findingList,
  keyText,
  mark,
  needsSession,
  problem,
  prose,
  runButton,
  tone,
} from "./widgets.js";

/** @import { Audit, AuditDifference, AuditNamespace, Diagnosis } from "./types.js" */

const AUDIT_REFRESH_MS = 2000;
/** `weft audit` prints the rest. */
const DIFFERENCES_SHOWN = 50;
/** The order of the checklist. */
const STATUSES = ["failed", "warning", "unknown", "ok"];

/** @type {Query<Diagnosis>} */
const diagnosis = new Query();
/** @type {Query<{audit: Audit | null}>} */
const audit = new Query();

/** @type {Table<AuditNamespace>} */
const NAMESPACES = new Table("Audited namespaces", (row) => row.namespace, [
  { title: "Namespace", cell: (row) => h("span.name", {}, row.namespace) },
  figureColumn("Peers", (row) => row.peers.length, count),
  figureColumn("Keys compared", (row) => row.compared, count),
  figureColumn("Awaiting recheck", (row) => row.pending, count),
  figureColumn("Resolved", (row) => row.resolved, count),
  figureColumn("Undecided", (row) => row.undecided, count),
  figureColumn("Mismatches", (row) => row.mismatches, count),
]);

/** @type {Table<AuditDifference>} */
const DIFFERENCES = new Table(
  "Keys that differ",
  (row) => JSON.stringify([row.namespace, row.key, row.key_hex]),
  [
    { title: "Key", cell: (row) => keyText(row) },
    { title: "Namespace", cell: (row) => h("span.name", {}, row.namespace) },
    {
      title: "Peers by value",
      cell: (row) => h("span.wrap", {}, row.groups.map((group) => some(group)).join(" ≠ ")),
    },
    {
      title: "Remedy",
      cell: (row) =>
        row.remedy ? h("code.key", {}, row.remedy) : h("span.wrap", {}, `Undecided: ${row.reason}`),
    },
  ],
);

export function doctor() {
  if (!session.token) {
    return card({ title: "Checks" }, needsSession("run the checks"));
  }
  return [checksCard(), auditCard()];
}

function checksCard() {
  const { value, error, isRunning, endedAtMs } = diagnosis;
  const run = () => diagnosis.run(() => request("v1/doctor", { body: {} }));
  const aside = runButton("Run checks", "Running…", isRunning, run);
  if (!value || error) {
    const text =
      "The checks cover delivery, keys, addresses, clocks, packet sizes and versions. They take up to 15 s.";
    const intro = empty(
      "doctor",
      isRunning ? "Examining the peers…" : "Find faults in the mesh",
      text,
    );
    return card({ title: "Checks", aside }, problem(error), intro);
  }
  const tally = STATUSES.flatMap((status) => {
    const number = value.checks.filter((check) => check.status === status).length;
    return number ? `${number} ${status}` : [];
  });
  const extent = `${value.peers_reporting} of ${plural(value.peers, "peer")} examined`;
  const note = h(
    "span",
    { role: "status" },
    `${tally.join(", ")} · ${extent} at ${clock(endedAtMs)} in ${millis(value.took_ms)}`,
  );
  const checks = value.checks.toSorted(
    (a, b) => STATUSES.indexOf(a.status) - STATUSES.indexOf(b.status),
  );
  const items = checks.map(({ name, title, status, detail, findings }) => {
    // As on the other screens, only a critical finding is red.
    const isMild = status === "failed" && findings.every(({ severity }) => severity !== "critical");
    const colour = isMild ? "warn" : tone(status);
    return h(
      "li",
      { key: name },
      h(
        "div.check",
        {},
        mark(colour),
        h("h3", {}, title),
        h("p.muted", {}, detail),
        badge(status, colour),
      ),
      findingList(findings),
    );
  });
  return card({ title: "Checks", note, aside }, h("ul.checks", {}, items));
}

function auditCard() {
  if (feed.status === "live") {
    audit.refresh(AUDIT_REFRESH_MS, () => request("v1/audit"));
  }
  if (!audit.value) {
    return card({ title: "Audit" }, problem(audit.error) || h("p.muted", {}, "Loading…"));
  }
  const run = audit.value.audit;
  if (!run) {
    const text =
      "An audit compares cached values between peers. Start one in a terminal, and its progress appears here.";
    return card(
      { title: "Audit" },
      problem(audit.error),
      empty("caches", "No audit has run", text, "weft audit"),
    );
  }
  const note = `${run.verdict} · ${run.full ? "full scan" : "sample"} started at ${clock(run.started_at_ms)}`;
  const absent = run.peers
    .filter((peer) => peer.report !== "ok")
    .map(({ name, report }) => `${name} (${report})`);
  const gaps = run.namespaces.flatMap(({ namespace, gaps }) =>
    gaps.map((gap) => `${namespace}: ${gap}`),
  );
  const differences = [...run.mismatches, ...run.undecided];
  return card(
    { title: "Audit", note, aside: badge(run.outcome) },
    problem(audit.error),
    absent.length > 0 && h("p.notice.neutral", {}, `Not compared: ${some(absent, 10)}`),
    gaps.map((gap) => h("p.notice.neutral", {}, prose(gap))),
    run.namespaces.length > 0 && NAMESPACES.view(run.namespaces),
    differences.length > 0 && DIFFERENCES.view(differences.slice(0, DIFFERENCES_SHOWN)),
    differences.length > DIFFERENCES_SHOWN &&
      h(
        "p.muted",
        {},
        prose(`These are the first ${DIFFERENCES_SHOWN} keys. \`weft audit\` lists the others.`),
      ),
  );
}
