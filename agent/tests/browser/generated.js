// Generated API responses, for fleets that are too large or too rare to start in a test.

const NOW_MS = Date.UTC(2026, 0, 15, 14, 30);
const ZONES = ["eu-west-1a", "eu-west-1b", "eu-west-1c"];

/** A repeatable number from 0 to 1. */
const noise = (n) => Math.abs(Math.sin(n * 12.9898) * 43758.5453) % 1;

/**
 * Returns the response of each route. With `isFaulty`, the third peer is down, the fourth lags, the
 * fifth runs an older release, and a region is disconnected.
 */
export function responses(size, isFaulty) {
  const peers = Array.from({ length: size }, (_, index) => peer(index, isFaulty));
  const findings = isFaulty ? FINDINGS : [];
  const history = Array.from({ length: 100 }, (_, index) =>
    totals(index, size, isFaulty && index > 84),
  );
  const event = (seconds, peer, kind, count = 0) => ({
    at_ms: NOW_MS - 1000 * seconds,
    peer,
    kind,
    count,
  });
  const faults = [
    event(9, "web-4", "repair", 3),
    event(42, "web-3", "down"),
    event(45, "web-3", "suspect"),
  ];
  const fleet = {
    schema: 1,
    cluster: "shop",
    region: "eu",
    served_by: "web-1",
    health: isFaulty ? "degraded" : "healthy",
    verdict: isFaulty ? "Degraded: web-3 is down" : "Healthy",
    findings,
    now: history.at(-1),
    history,
    peers,
    caches: ["products", "sessions", "users"].map((name, index) =>
      cache(name, index, size, isFaulty),
    ),
    regions: [link("ap", 164, isFaulty), link("us", 87, false)],
    operations_pending: isFaulty ? 12 : 0,
    events: [
      ...(isFaulty ? faults : []),
      ...peers.map(({ name }, index) => event(200 + index, name, "joined")),
    ],
  };
  return {
    "v1/fleet": fleet,
    "v1/fleet/canary": canaries(peers),
    "v1/fleet/links": links(peers),
    "v1/fleet/invalidated": INVALIDATED,
    "v1/trace": trace(peers),
    "v1/doctor": diagnosis(size, findings),
    "v1/audit": { audit: isFaulty ? AUDIT : null },
  };
}

const FINDINGS = [
  ["member_down", "warning", "web-3", "web-3 is down", "restart it, or run `weft forget web-3`"],
  [
    "link_down",
    "warning",
    "web-2",
    "the link to region ap is disconnected",
    "check the gateway's address",
  ],
  ["receive_buffer", "info", "web-4", "the receive buffer is 208 KiB", "raise `net.core.rmem_max`"],
  ["version_skew", "info", "web-5", "web-5 runs an older release", "upgrade it"],
].map(([code, severity, peer, message, remedy]) => {
  return { code, severity, peer, message, remedy, reported_by: ["web-1", "web-2"] };
});

function totals(index, size, isImpaired) {
  const published = size * (2000 + 500 * Math.sin(index / 9) + 250 * noise(index));
  const live = size - Number(isImpaired);
  return {
    at_ms: NOW_MS - 3000 * (99 - index),
    peers_live: live,
    staleness_ms: Math.round(
      isImpaired && index < 88 ? 900 * (index - 84) : 180 + 120 * noise(index),
    ),
    invalidations_per_s: published,
    applied_per_s: published * (live - 1) * (isImpaired ? 0.8 : 1),
    hit_ratio: 0.93 + 0.03 * noise(index),
  };
}

function peer(index, isFaulty) {
  const report = (isFaulty && { 2: "silent", 4: "unsupported" }[index]) || "ok";
  const role = index === 0 ? "leader" : "follower";
  const roles = [
    { service: "redis", role, figures: { connections: 40 + index, keys: 18204, commands: 912345 } },
    { service: "raft", role, figures: { term: 4, applied: 70211 } },
  ];
  const isLagging = isFaulty && index === 3;
  const figures = {
    at_ms: NOW_MS - (report === "ok" ? 300 : 46_000),
    uptime_ms: 86_400_000 * 3,
    staleness_ms: Math.round(120 + 150 * noise(index)),
    among_reachable: isFaulty,
    held_back_by: "web-2",
    missing: isLagging ? { "web-1": 1840, "web-2": 12 } : {},
    unreachable: isFaulty ? ["web-3"] : [],
    queue_records: isLagging ? 41_000 : Math.round(40 * noise(index + 1)),
    queue_capacity: 65_536,
    issued_per_s: 1500 + 900 * noise(index + 2),
    applied_per_s: 8000 + 900 * noise(index + 3),
    hit_ratio: 0.9 + 0.08 * noise(index + 4),
    roles: index < 3 ? roles : [],
  };
  return {
    name: `web-${index + 1}`,
    addr: `10.0.0.${index + 1}:7946`,
    zone: ZONES[index % ZONES.length],
    state: report === "silent" ? "down" : "alive",
    state_at_ms: NOW_MS - 42_000,
    self: index === 0,
    version: report === "unsupported" ? null : "0.1.0",
    round_trip_us: Math.round(150 + 900 * noise(index)),
    report,
    figures: report === "unsupported" ? null : figures,
  };
}

function cache(namespace, index, peers, isFaulty) {
  const replicated = namespace === "sessions";
  return {
    namespace,
    replicated,
    peers,
    entries: peers * (91_000 - 30_000 * index),
    capacity: replicated ? 0 : peers * 100_000,
    bytes: replicated ? peers * 71e6 : 0,
    bytes_limit: replicated ? peers * 2 ** 28 : 0,
    hit_ratio: replicated ? null : 0.97 - 0.02 * index,
    lookups_per_s: peers * 21_000 * noise(index + 1),
    invalidated_per_s: peers * 900 * noise(index + 2),
    load_p99_us: replicated ? null : 5000,
    evictions: 12_400 * (2 - index),
    fills_refused: 31 * index,
    violations: isFaulty && index === 2 ? 1 : 0,
  };
}

function link(region, lagMs, isBroken) {
  return {
    region,
    state: isBroken ? "disconnected" : "connected",
    lag_ms: isBroken ? null : lagMs,
    active_gateway: isBroken ? null : "web-2",
    gateways: ["web-1", "web-2"],
    trouble: isBroken ? "cannot connect to 10.2.0.4:7947: connection refused" : null,
    sent: 4_812_330,
    received: 1_290_114,
  };
}

function canaries(peers) {
  const rows = peers.map((origin, row) => {
    const times = peers.map(({ name, zone, state }, column) => {
      const us = (zone === origin.zone ? 140 : 900) * (1 + noise(row * 100 + column));
      return [name, state === "down" ? null : Math.round(us)];
    });
    const others = times.filter(([name]) => origin.report === "ok" && name !== origin.name);
    return {
      origin: origin.name,
      report: origin.report,
      round_trip_us: Object.fromEntries(others),
    };
  });
  return { rows };
}

function links(peers) {
  const figures = { packet_bytes: 1400, applied: 91_210, head: 91_210, missing: 0 };
  return {
    report: "ok",
    links: peers.map(({ name, state, round_trip_us }) => ({
      name,
      state,
      round_trip_us,
      ...figures,
    })),
  };
}

const INVALIDATED = {
  sampled_ms: 1000,
  records: 10_412,
  batches_missed: 0,
  error: 3,
  keys: [
    { kind: "key", key: "user:42", count: 912 },
    { kind: "tag", key: "staff", count: 340 },
    { kind: "key", hash: "9f3c61d2a07b44e8", count: 71 },
  ].map((row) => ({ namespace: "users", hash: null, key: null, key_hex: null, ...row })),
};

function trace(peers) {
  const absent = {
    subject: null,
    subject_hex: null,
    reason: null,
    region: null,
    soft: false,
    possible: false,
  };
  const record = (seq, fields) => ({
    origin: "web-1",
    boot: 1,
    seq,
    kind: "key",
    ...absent,
    ...fields,
  });
  const records = [
    record(7, { reason: "price changed" }),
    record(8, { kind: "tag", subject: "staff" }),
  ];
  const event = (at_us, event, fields) => {
    return {
      at_us,
      event,
      text: event,
      record: null,
      route: null,
      from: null,
      receivers: null,
      cause: null,
      ...fields,
    };
  };
  const lanes = peers.map(({ name, report }, index) => {
    const events = records.flatMap((record, step) => {
      const atUs = 1_200_000 * (step + 1);
      if (index === 0) {
        return [
          event(atUs, "publish", { record }),
          event(atUs + 60, "send", { record, receivers: 4 }),
        ];
      }
      const path =
        index === 3 ? { route: "repaired", from: "web-2" } : { route: "direct", from: "web-1" };
      const refused = index === 1 && step === 0 ? [event(atUs + 9000, "fill_refused")] : [];
      const earlier = index === 3 && step === 0;
      return [event(atUs, "apply", { record, earlier, ...path }), ...refused];
    });
    const content =
      report === "ok" ? { earlier: [record(2)], events } : { earlier: [], events: [] };
    return { peer: name, report, full: false, interrupted: false, lost: 0, ...content };
  });
  return { lanes, cursor: {} };
}

function diagnosis(peers, findings) {
  const titles = ["Canary delivery", "Stopped peers", "Clock skew", "Socket buffers", "Versions"];
  const faults =
    findings.length > 0
      ? { 1: ["failed", findings[0]], 2: ["unknown"], 3: ["warning", findings[2]] }
      : {};
  const checks = titles.map((title, index) => {
    const [status, ...findings] = faults[index] ?? ["ok"];
    return { name: `check_${index}`, title, status, detail: `${peers} peers examined`, findings };
  });
  return { took_ms: 2140, peers, peers_reporting: peers, checks };
}

const AUDIT = {
  started_at_ms: NOW_MS - 90_000,
  full: false,
  outcome: "mismatch",
  verdict: "1 of 1000 compared keys differs between peers",
  peers: [{ name: "web-3", report: "silent" }],
  namespaces: [
    {
      namespace: "users",
      peers: ["web-1", "web-2"],
      compared: 1000,
      pending: 0,
      resolved: 4,
      mismatches: 1,
      undecided: 0,
      gaps: [],
    },
  ],
  mismatches: [
    {
      namespace: "users",
      key: "user:42",
      key_hex: null,
      groups: [["web-1", "web-2"], ["web-4"]],
      remedy: "weft invalidate users user:42",
      reason: null,
    },
  ],
  undecided: [],
};
