//! Builds the fleet document from the members' latest reports.

use std::collections::BTreeMap;

use super::history::Sum;
use super::rates::{Flow, hit_ratio};
use super::tracker::{Latest, Peer, Tracker};
use super::verdict;
use crate::http::types::{CacheRow, FleetDocument, LinkRow, PeerFigures, PeerRow, SCHEMA};

/// Each peer reports at most 100 namespaces, but they need not be the same ones.
const CACHES_MAX: usize = 200;

/// Returns the current document. With `extends_history`, its totals also join the history.
pub(super) fn document(tracker: &mut Tracker, now_ms: u64, extends_history: bool) -> FleetDocument {
    let mut sum = Sum::default();
    sum.peers_live = tracker.peers.values().filter(|peer| peer.is_live()).count() as u64;
    for (_, latest) in current(tracker) {
        sum.add(latest.rates.flow, latest.summary.staleness_ms);
    }
    let now = sum.totals(now_ms);
    // A point without the rates of some peers would show as a dip.
    if extends_history && current(tracker).all(|(_, latest)| has_rates_or_is_new(latest)) {
        tracker.history.push(now);
    }
    let own = tracker.peers.values().find(|peer| peer.member.is_self);
    let served_by = own.map(|peer| peer.member.name.clone()).unwrap_or_default();
    let mut findings = verdict::merge(tracker, &served_by);
    let (health, verdict) = verdict::verdict(tracker, &findings, now_ms);
    for row in &mut findings {
        row.finding.peer = row.finding.peer.take().or_else(|| row.reported_by.first().cloned());
    }
    let pending = current(tracker).map(|(_, latest)| latest.summary.operations_pending);
    FleetDocument {
        schema: SCHEMA,
        cluster: tracker.cluster.clone(),
        region: tracker.region.clone(),
        served_by,
        broker: tracker.broker.clone(),
        health,
        verdict,
        findings,
        now,
        history: tracker.history.points(),
        peers: tracker.peers.values().map(|peer| peer_row(tracker, peer)).collect(),
        caches: caches(tracker),
        regions: links(tracker),
        operations_pending: pending.fold(0, u64::saturating_add),
        events: tracker.events.clone(),
    }
}

/// A peer that has just started contributed nothing to earlier points either.
const fn has_rates_or_is_new(latest: &Latest) -> bool {
    latest.rates.flow.is_some() || latest.summary.uptime_ms < 5_000
}

/// Returns the peers that answer, with their latest reports.
fn current(tracker: &Tracker) -> impl Iterator<Item = (&String, &Latest)> {
    tracker.peers.iter().filter_map(|(name, peer)| Some((name, peer.current()?)))
}

fn peer_row(tracker: &Tracker, peer: &Peer) -> PeerRow {
    let member = &peer.member;
    let version = peer.latest.as_ref().map(|latest| &latest.summary.version);
    PeerRow {
        name: member.name.clone(),
        addr: member.addr,
        zone: member.zone.clone(),
        state: member.state.clone(),
        state_at_ms: tracker.state_at_ms(member),
        is_self: member.is_self,
        version: version.or_else(|| member.facts.get("version")).cloned(),
        round_trip_us: Some(member.round_trip_us).filter(|&us| us > 0 && peer.is_live()),
        report: peer.report,
        figures: peer.latest.as_ref().map(figures),
    }
}

fn figures(Latest { at_ms, summary, rates, .. }: &Latest) -> PeerFigures {
    PeerFigures {
        at_ms: *at_ms,
        uptime_ms: summary.uptime_ms,
        staleness_ms: summary.staleness_ms,
        among_reachable: summary.among_reachable,
        held_back_by: summary.held_back_by.clone(),
        missing: summary.missing.clone(),
        unreachable: summary.unreachable.clone(),
        queue_records: summary.queue_records,
        queue_capacity: summary.queue_capacity,
        issued_per_s: rates.flow.map(|flow| flow.issued.round()),
        applied_per_s: rates.flow.map(|flow| flow.applied.round()),
        hit_ratio: rates.flow.and_then(Flow::hit_ratio),
        roles: summary.roles.clone(),
    }
}

fn caches(tracker: &Tracker) -> Vec<CacheRow> {
    let mut rows = BTreeMap::<&String, (CacheRow, f64, f64)>::new();
    for (_, latest) in current(tracker) {
        for cache in &latest.summary.caches {
            let (row, hits, misses) = rows.entry(&cache.namespace).or_default();
            (*hits, *misses) = (*hits + cache.hits as f64, *misses + cache.misses as f64);
            row.replicated |= cache.replicated;
            row.load_p99_us = row.load_p99_us.max(cache.load_p99_us);
            for (sum, value) in [
                (&mut row.peers, 1),
                (&mut row.entries, cache.entries),
                (&mut row.capacity, cache.capacity),
                (&mut row.bytes, cache.bytes),
                (&mut row.bytes_limit, cache.bytes_limit),
                (&mut row.evictions, cache.evictions),
                (&mut row.fills_refused, cache.fills_refused),
                (&mut row.violations, cache.violations),
            ] {
                *sum = sum.saturating_add(value);
            }
            if let Some((lookups, invalidated)) = latest.rates.caches.get(&cache.namespace) {
                *row.lookups_per_s.get_or_insert(0.0) += lookups.round();
                *row.invalidated_per_s.get_or_insert(0.0) += invalidated.round();
            }
        }
    }
    let finish = |(namespace, (row, hits, misses)): (&String, _)| CacheRow {
        namespace: namespace.clone(),
        hit_ratio: hit_ratio(hits, misses),
        ..row
    };
    let mut rows: Vec<_> = rows.into_iter().take(CACHES_MAX).map(finish).collect();
    rows.sort_by(|a, b| natural(&a.namespace).cmp(&natural(&b.namespace)));
    rows
}

/// Returns a key that sorts `redis2` before `redis10`.
fn natural(name: &str) -> (&str, usize, &str) {
    (name.trim_end_matches(|c: char| c.is_ascii_digit()), name.len(), name)
}

fn links(tracker: &Tracker) -> Vec<LinkRow> {
    let mut rows = BTreeMap::<&String, LinkRow>::new();
    for (gateway, latest) in current(tracker) {
        for link in &latest.summary.links {
            let row = rows.entry(&link.region).or_insert_with(|| LinkRow {
                region: link.region.clone(),
                state: "disconnected".to_owned(),
                ..LinkRow::default()
            });
            row.gateways.push(gateway.clone());
            if link.paused {
                "paused".clone_into(&mut row.state);
            } else if link.connections > 0 && row.state != "paused" {
                "connected".clone_into(&mut row.state);
            }
            if link.imports {
                row.active_gateway = Some(gateway.clone());
            }
            // Each gateway's figure is an upper bound, so the lowest is the most precise.
            row.lag_ms = row.lag_ms.into_iter().chain(link.lag_ms).min();
            row.trouble = row.trouble.take().or_else(|| link.trouble.clone());
            row.sent = row.sent.saturating_add(link.sent);
            row.received = row.received.saturating_add(link.received);
        }
    }
    rows.into_values().collect()
}
