// The JSON that the page reads. `agent/src/http/types` defines and documents each field.

/** @typedef {number | null} Maybe */
/** @typedef {"ok" | "pending" | "unsupported" | "silent"} Report */

/**
 * @typedef {{
 *   broker?: {address: string, connected: boolean},
 *   cluster: string, region: string, served_by: string, health: string, verdict: string,
 *   findings: Finding[], now: Totals, history: Totals[], peers: Peer[], caches: Cache[],
 *   regions: RegionLink[], operations_pending: number, events: FleetEvent[],
 * }} Fleet
 * @typedef {{
 *   code: string, severity: string, peer: string | null, message: string, remedy: string,
 *   reported_by?: string[],
 * }} Finding
 * @typedef {{
 *   at_ms: number, peers_live: number, staleness_ms: Maybe, invalidations_per_s: Maybe,
 *   applied_per_s: Maybe, hit_ratio: Maybe,
 * }} Totals
 * @typedef {{
 *   name: string, addr: string, zone: string, state: string, state_at_ms: Maybe, self: boolean,
 *   version: string | null, round_trip_us: Maybe, report: Report, figures: PeerFigures | null,
 * }} Peer
 * @typedef {{
 *   at_ms: number, uptime_ms: number, staleness_ms: Maybe, among_reachable: boolean,
 *   held_back_by: string | null, missing: Record<string, number>, unreachable: string[],
 *   queue_records: number, queue_capacity: number, issued_per_s: Maybe, applied_per_s: Maybe,
 *   hit_ratio: Maybe, roles: Role[],
 * }} PeerFigures
 * @typedef {{service: string, role: string, figures: Record<string, number | undefined>}} Role
 * @typedef {{
 *   namespace: string, replicated: boolean, peers: number, entries: number, capacity: number,
 *   bytes: number, bytes_limit: number, hit_ratio: Maybe, lookups_per_s: Maybe,
 *   invalidated_per_s: Maybe, load_p99_us: Maybe, evictions: number, fills_refused: number,
 *   violations: number,
 * }} Cache
 * @typedef {{
 *   region: string, state: string, lag_ms: Maybe, active_gateway: string | null,
 *   gateways: string[], trouble: string | null, sent: number, received: number,
 * }} RegionLink
 * @typedef {{at_ms: number, peer: string, kind: string, count: number}} FleetEvent
 */

/**
 * @typedef {{report: Report, links: PeerLink[]}} Links
 * @typedef {{
 *   name: string, state: string, round_trip_us: Maybe, packet_bytes: Maybe, applied: Maybe,
 *   head: Maybe, missing: Maybe,
 * }} PeerLink
 * @typedef {{rows: {origin: string, round_trip_us: Record<string, Maybe>}[]}} Canaries
 * @typedef {{took_ms: number, peers: number, peers_reporting: number, checks: Check[]}} Diagnosis
 * @typedef {{
 *   name: string, title: string, status: string, detail: string, findings: Finding[],
 * }} Check
 */

/**
 * @typedef {{namespace: string, key?: string, key_hex?: string}} TraceTarget
 * @typedef {{lanes: Lane[], cursor: object}} Trace
 * @typedef {{
 *   peer: string, report: Report, full: boolean, interrupted: boolean, lost: number,
 *   earlier: TraceRecord[], events: TraceEvent[],
 * }} Lane
 * @typedef {{
 *   at_us: number, event: string, text: string, record: TraceRecord | null, route: string | null,
 *   from: string | null, receivers: Maybe, multicast: boolean, cause: string | null,
 *   earlier: boolean,
 * }} TraceEvent
 * @typedef {{
 *   origin: string, boot: number, seq: number, kind: string, subject: string | null,
 *   subject_hex: string | null, reason: string | null, region: string | null, soft: boolean,
 *   possible: boolean,
 * }} TraceRecord
 * @typedef {{
 *   sampled_ms: number, records: number, batches_missed: number, error: number,
 *   keys: InvalidatedKey[],
 * }} Invalidated
 * @typedef {{
 *   namespace: string, kind: string, hash: string | null, key: string | null,
 *   key_hex: string | null, count: number,
 * }} InvalidatedKey
 */

/**
 * @typedef {{
 *   started_at_ms: number, full: boolean, outcome: string, verdict: string,
 *   peers: {name: string, report: Report}[], namespaces: AuditNamespace[],
 *   mismatches: AuditDifference[], undecided: AuditDifference[],
 * }} Audit
 * @typedef {{
 *   namespace: string, peers: string[], compared: number, pending: number, resolved: number,
 *   mismatches: number, undecided: number, gaps: string[],
 * }} AuditNamespace
 * @typedef {{
 *   namespace: string, key: string | null, key_hex: string | null, groups: string[][],
 *   remedy: string | null, reason: string | null,
 * }} AuditDifference
 */

export {};
