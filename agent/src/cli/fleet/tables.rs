//! The tables of the fleet document: their columns, and the text and status of each cell.

use weft::inspect::RoleSummary;
use weft::status::Severity;

use super::grid::{Cell, Column, Grid, Tone};
use super::units::{age, bytes, count, micros, millis, percent};
use crate::http::types::{
    CacheRow, EventRow, FleetDocument, FleetFinding, LinkRow, PeerFigures, PeerRow, Report,
};

/// The number of names that a cell lists before it counts the rest.
const NAMES_MAX: usize = 3;

pub(in crate::cli) fn peers(document: &FleetDocument) -> Grid {
    let columns = [
        Column::text("NAME", 0),
        Column::text("STATE", 1),
        Column::text("REPORT", 2),
        Column::text("ZONE", 8),
        Column::figure("RTT", 6),
        Column::figure("STALENESS", 3),
        Column::figure("MISSING", 4),
        Column::figure("ISSUED/S", 5),
        Column::figure("APPLIED/S", 9),
        Column::figure("HITS", 7),
        Column::figure("QUEUE", 10),
        Column::figure("UPTIME", 12),
        Column::text("VERSION", 11),
        Column::text("ADDRESS", 13),
    ];
    let row = |peer| (peer_cells(peer, document.now.at_ms), Vec::new());
    Grid::new(columns, document.peers.iter().map(row))
}

fn peer_cells(peer: &PeerRow, now_ms: u64) -> [Cell; 14] {
    let since = |word: &str, at_ms: Option<u64>| match at_ms {
        Some(at_ms) => format!("{word} {}", age(now_ms.saturating_sub(at_ms) as f64)),
        None => word.to_owned(),
    };
    let state = since(&peer.state, peer.state_at_ms.filter(|_| peer.state != "alive"));
    let reported_at_ms = peer.figures.as_ref().map(|figures| figures.at_ms);
    let report = since(peer.report.label(), reported_at_ms.filter(|_| peer.report != Report::Ok));
    let report_tone = match peer.report {
        Report::Ok => Tone::Plain,
        Report::Silent if peer.state != "left" => Tone::Warning,
        _ => Tone::Muted,
    };
    let figures = current_figures(peer);
    let figure = |value: fn(&PeerFigures) -> Option<f64>, format: fn(f64) -> String| {
        Cell::figure(figures.and_then(value), format)
    };
    let is_partial = figures.is_some_and(|figures| figures.among_reachable);
    let staleness = |ms| format!("{}{}", millis(ms), if is_partial { "*" } else { "" });
    let round_trip_us = peer.round_trip_us.filter(|_| peer.state == "alive");
    [
        Cell::text(&format!("{}{}", peer.name, if peer.is_self { " (this)" } else { "" })),
        Cell::status(&state, tone_of(&peer.state)),
        Cell::status(&report, report_tone),
        Cell::text(&peer.zone),
        Cell::figure(round_trip_us.map(|us| us as f64), micros),
        Cell::figure(figures.and_then(|own| own.staleness_ms).map(|ms| ms as f64), staleness),
        figure(|own| Some(own.missing.values().map(|&records| records as f64).sum()), count),
        figure(|own| own.issued_per_s, count),
        figure(|own| own.applied_per_s, count),
        figure(|own| own.hit_ratio, percent),
        figure(|own| ratio(own.queue_records, own.queue_capacity), percent),
        figure(|own| Some(own.uptime_ms as f64), age),
        Cell::text(peer.version.as_deref().unwrap_or_default()),
        Cell::text(&peer.addr.to_string()),
    ]
}

/// Omits the last report of a silent peer, whose staleness bound and role no longer hold.
fn current_figures(peer: &PeerRow) -> Option<&PeerFigures> {
    peer.figures.as_ref().filter(|_| matches!(peer.report, Report::Ok | Report::Pending))
}

pub(in crate::cli) fn caches(document: &FleetDocument) -> Grid {
    let columns = [
        Column::text("NAMESPACE", 0),
        Column::text("KIND", 9),
        Column::figure("PEERS", 5),
        Column::figure("ENTRIES", 1),
        Column::figure("BYTES", 10),
        Column::figure("FULL", 3),
        Column::figure("HITS", 2),
        Column::figure("LOOKUPS/S", 4),
        Column::figure("INVALIDATED/S", 8),
        Column::figure("LOAD-P99", 6),
        Column::figure("EVICTED", 11),
        Column::figure("REFUSED", 7),
        Column::figure("VIOLATIONS", 12),
    ];
    let row = |cache: &CacheRow| {
        let shares = [ratio(cache.entries, cache.capacity), ratio(cache.bytes, cache.bytes_limit)];
        let cells = [
            Cell::text(&cache.namespace),
            Cell::text(if cache.replicated { "replicated" } else { "cache" }),
            counter(cache.peers),
            counter(cache.entries),
            // A cache that is not limited in bytes does not weigh its entries.
            Cell::figure((cache.bytes_limit > 0).then_some(cache.bytes as f64), bytes),
            Cell::figure(shares.into_iter().flatten().reduce(f64::max), percent),
            Cell::figure(cache.hit_ratio, percent),
            Cell::figure(cache.lookups_per_s, count),
            Cell::figure(cache.invalidated_per_s, count),
            Cell::figure(cache.load_p99_us.map(|us| us as f64), micros),
            counter(cache.evictions),
            counter(cache.fills_refused),
            counter(cache.violations),
        ];
        (cells, Vec::new())
    };
    Grid::new(columns, document.caches.iter().map(row))
}

pub(in crate::cli) fn regions(document: &FleetDocument) -> Grid {
    let columns = [
        Column::text("REGION", 0),
        Column::text("STATE", 1),
        Column::figure("LAG", 2),
        Column::figure("SENT", 4),
        Column::figure("RECEIVED", 5),
        Column::text("ACTIVE", 3),
        Column::text("GATEWAYS", 6),
    ];
    let row = |link: &LinkRow| {
        let cells = [
            Cell::text(&link.region),
            Cell::status(&link.state, tone_of(&link.state)),
            Cell::figure(link.lag_ms.map(|ms| ms as f64), millis),
            counter(link.sent),
            counter(link.received),
            Cell::text(link.active_gateway.as_deref().unwrap_or_default()),
            names(&link.gateways),
        ];
        (cells, Vec::from_iter(link.trouble.clone()))
    };
    Grid::new(columns, document.regions.iter().map(row))
}

/// Lists the members of the Raft group, the Redis servers, the connections to brokers and the
/// candidates of sinks.
pub(in crate::cli) fn services(document: &FleetDocument) -> Grid {
    let columns = [
        Column::text("SERVICE", 0),
        Column::text("PEER", 1),
        Column::text("ROLE", 2),
        Column::text("FIGURES", 3),
    ];
    let mut roles = Vec::new();
    for peer in &document.peers {
        roles.extend(peer.figures.iter().flat_map(|own| &own.roles).map(|role| (peer, role)));
    }
    roles.sort_by_key(|&(_, role)| &role.service);
    let row = |(peer, role): (&PeerRow, &RoleSummary)| {
        let (status, figures) = match current_figures(peer) {
            Some(_) => (Cell::status(&role.role, tone_of(&role.role)), describe(role)),
            None => (Cell::status(peer.report.label(), Tone::Warning), String::new()),
        };
        ([Cell::text(&role.service), Cell::text(&peer.name), status, Cell::text(&figures)], vec![])
    };
    Grid::new(columns, roles.into_iter().map(row))
}

/// Lists the figures of a role with their units. Memory and hit ratio lead, so that they always fit.
fn describe(role: &RoleSummary) -> String {
    let mut figures = role.figures.clone();
    let [used, max, hits, misses] =
        ["used_bytes", "max_bytes", "hits", "misses"].map(|name| figures.remove(name));
    let memory = used.map(|used| match max.filter(|&max| max > 0) {
        Some(max) => format!("{} of {}", bytes(used as f64), bytes(max as f64)),
        None => bytes(used as f64),
    });
    let hits = hits.zip(misses).and_then(|(hits, misses)| ratio(hits, hits.saturating_add(misses)));
    let hits = hits.map(|share| format!("hits {}", percent(share)));
    let others = figures.into_iter().map(|(name, value)| match name.rsplit_once('_') {
        Some((name, "ms")) => format!("{name} {}", millis(value as f64)),
        Some((name, "us")) => format!("{name} {}", micros(value as f64)),
        _ => format!("{name} {value}"),
    });
    Vec::from_iter(memory.into_iter().chain(hits).chain(others)).join(", ").replace('_', " ")
}

/// Names the leader of each service that runs, as in `Raft leader a, Redis leader unknown`.
pub(in crate::cli) fn leaders(document: &FleetDocument) -> String {
    let describe = |(service, title): (&str, &str)| {
        let role = |figures: Option<&PeerFigures>| {
            figures?
                .roles
                .iter()
                .find(|role| role.service == service)
                .map(|own| own.role == "leader")
        };
        document.peers.iter().find_map(|peer| role(peer.figures.as_ref()))?;
        let leaders =
            document.peers.iter().filter(|peer| role(current_figures(peer)) == Some(true));
        let leaders: Vec<&str> = leaders.map(|peer| peer.name.as_str()).collect();
        let leaders = if leaders.is_empty() { "unknown".to_owned() } else { leaders.join(" and ") };
        Some(format!("{title} leader {leaders}"))
    };
    let services = [("raft", "Raft"), ("redis", "Redis")];
    services.into_iter().filter_map(describe).collect::<Vec<_>>().join(", ")
}

pub(in crate::cli) fn findings(document: &FleetDocument) -> Grid {
    let columns = [
        Column::text("SEVERITY", 0),
        Column::text("PEER", 1),
        Column::text("CODE", 2),
        Column::text("REPORTED-BY", 3),
    ];
    let row = |FleetFinding { finding, reported_by }: &FleetFinding| {
        let cells = [
            severity(finding.severity),
            Cell::text(finding.peer.as_deref().unwrap_or_default()),
            Cell::text(&finding.code),
            names(reported_by),
        ];
        (cells, vec![finding.message.clone(), format!("Remedy: {}", finding.remedy)])
    };
    Grid::new(columns, document.findings.iter().map(row))
}

pub(in crate::cli) fn severity(severity: Severity) -> Cell {
    match severity {
        Severity::Info => Cell::text("info"),
        Severity::Critical => Cell::status("critical", Tone::Bad),
        _ => Cell::status("warning", Tone::Warning),
    }
}

pub(in crate::cli) fn events(document: &FleetDocument) -> Grid {
    let columns = [
        Column::figure("AGE", 0),
        Column::text("PEER", 1),
        Column::text("EVENT", 2),
        Column::figure("COUNT", 3),
    ];
    let row = |event: &EventRow| {
        let cells = [
            Cell::figure(Some(document.now.at_ms.saturating_sub(event.at_ms) as f64), age),
            Cell::text(&event.peer),
            Cell::status(&event.kind, tone_of(&event.kind)),
            Cell::figure((event.count > 0).then_some(event.count as f64), count),
        ];
        (cells, Vec::new())
    };
    Grid::new(columns, document.events.iter().map(row))
}

/// Returns the tone of a member's state, a link's state, a role or an event.
fn tone_of(word: &str) -> Tone {
    match word {
        "alive" | "joined" | "connected" | "leader" | "active" => Tone::Good,
        "suspect" | "paused" | "flush" | "candidate" | "forming" => Tone::Warning,
        "down" | "disconnected" | "failing" | "stopped" => Tone::Bad,
        "left" => Tone::Muted,
        _ => Tone::Plain,
    }
}

fn counter(value: u64) -> Cell {
    Cell::figure(Some(value as f64), count)
}

fn ratio(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}

fn names(names: &[String]) -> Cell {
    let (listed, rest) = names.split_at(names.len().min(NAMES_MAX));
    let rest = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    Cell::text(&(listed.join(", ") + &rest))
}
