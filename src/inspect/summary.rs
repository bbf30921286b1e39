//! Builds the summary of the local peer, which answers `weft.summary`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_cache::CacheStats;
use weft_proto::time::Times;

use super::recorder::millis;
use super::report::{CacheSummary, RoleSummary, Summary};
use super::source::{Source, counters, is_internal};
use crate::finding::code;
use crate::view::{BrokerStatus, Finding, HorizonStatus, MemberState, Severity, View};

/// Limits that keep a summary within a few dozen packets.
const CACHES_MAX: usize = 100;
const FINDINGS_MAX: usize = 64;

/// The age of the oldest event in a summary without history. A poller visits 960 peers in this
/// time.
const RECENT_EVENTS: Duration = Duration::from_secs(15);

/// Longer than a crash stops a horizon under the `available` policy.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// A view that is older than this is replaced before it is reported, because rates that are derived
/// from its counters would be wrong. An idle loop publishes no view, so this also limits the wait.
const VIEW_AGE_MAX: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Request {
    pub(super) history: bool,
}

pub(super) async fn answer(source: &Source, request: Request) -> Summary {
    if let Some(shared) = &source.shared {
        let changed = shared.view_changed.notified();
        let built_at = source.view().map_or(0, |view| view.built_at);
        if Duration::from_nanos(source.runtime().monotonic_nanos() - built_at) > VIEW_AGE_MAX {
            shared.waker.wake_by_ref();
            // After a timeout the current view is reported.
            let _ = source.runtime().timeout(3 * VIEW_AGE_MAX, changed).await;
        }
    }
    build(source, request)
}

pub(super) fn build(source: &Source, Request { history }: Request) -> Summary {
    let (view, stats) = (source.view(), source.registry.stats());
    let horizon = source.horizon(view.as_deref());
    let name = view.as_ref().map_or(&source.name, |view| &view.status.name).clone();
    let stalled = view.as_ref().and_then(|view| stalled(&horizon, view));
    let view = view.unwrap_or_default();
    let is_unreachable = |state| matches!(state, MemberState::Suspect | MemberState::Down);
    let unreachable = view.members.iter().filter(|member| is_unreachable(member.state));
    let mut summary = Summary {
        name,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot: view.status.boot,
        uptime_ms: millis(source.uptime()),
        staleness_ms: horizon.age.map(millis),
        among_reachable: horizon.among_reachable,
        held_back_by: horizon.held_back_by,
        counters: counters(&view, &stats),
        missing: missing(&view),
        unreachable: unreachable.map(|member| member.name.clone()).collect(),
        queue_records: view.metrics.queue_records,
        queue_capacity: view.metrics.queue_records_max,
        caches: caches(source, &stats),
        roles: view.status.broker.iter().map(|it| broker_role("broker", it)).collect(),
        findings: source.with_process_findings(view.status.findings.clone()),
        ..Summary::default()
    };
    // In a fork, the locks below may be held forever. The findings already report the fork.
    if !source.registry.mailbox().is_here() {
        return summary;
    }
    summary.operations_pending = source.operations().pending;
    summary.findings.extend(source.operations_finding());
    summary.findings.extend(stalled);
    summary.findings.extend(stats.iter().filter_map(violations));
    {
        let (recorder, now) = (source.recorder(), source.runtime().now());
        summary.events = recorder.events(now, if history { Duration::MAX } else { RECENT_EVENTS });
        if history {
            summary.history = recorder.history(now);
        }
    }
    // Annotations are application code, so they run after the lock is released.
    let annotations = source.annotations().clone();
    annotations.iter().filter_map(Weak::upgrade).for_each(|annotate| annotate(&mut summary));
    summary.findings = crate::finding::merge_namespaces(&summary.findings);
    summary.findings.sort_by_key(|finding| Reverse(finding.severity));
    summary.findings.truncate(FINDINGS_MAX);
    summary
}

/// Describes a connection to a broker as the service `name`.
pub(crate) fn broker_role(name: &str, broker: &BrokerStatus) -> RoleSummary {
    let mut figures = vec![
        ("reconnects", broker.reconnects),
        ("dropped", broker.dropped.sent + broker.dropped.received),
    ];
    figures.extend(broker.connected.then_some(("round_trip_us", broker.round_trip_us)));
    RoleSummary::new(name, if broker.connected { "connected" } else { "disconnected" }, &figures)
}

fn missing(view: &View) -> BTreeMap<String, u64> {
    let mut missing = BTreeMap::new();
    for stream in view.status.streams.iter().filter(|stream| stream.missing > 0) {
        let sum: &mut u64 = missing.entry(stream.peer.clone()).or_default();
        *sum = sum.saturating_add(stream.missing);
    }
    missing
}

fn caches(source: &Source, stats: &[(String, CacheStats)]) -> Vec<CacheSummary> {
    let mut caches = BTreeMap::new();
    for (namespace, stats) in stats {
        let cache = CacheSummary {
            entries: stats.entries,
            capacity: stats.capacity,
            hits: stats.hits,
            misses: stats.misses,
            invalidated: stats.invalidated,
            evictions: stats.evictions,
            fills_refused: stats.fills_refused,
            violations: stats.violations,
            load_p99_us: p99_us(&stats.load_times),
            ..CacheSummary::default()
        };
        caches.insert(namespace.clone(), cache);
    }
    // A replica has a cache of decoded values under the same name.
    for replica in source.services.replicated_metrics() {
        let cache = caches.entry(replica.namespace).or_default();
        (cache.replicated, cache.entries, cache.capacity) = (true, replica.entries, 0);
        (cache.bytes, cache.bytes_limit) = (replica.bytes, replica.limit);
    }
    let caches = caches.into_iter().filter(|(namespace, _)| !is_internal(namespace));
    caches.take(CACHES_MAX).map(|(namespace, cache)| CacheSummary { namespace, ..cache }).collect()
}

/// Returns the upper bound of the bucket that holds the 99th percentile.
fn p99_us(times: &Times) -> Option<u64> {
    let (count, _) = times.total();
    let below = times.cumulative().take_while(|&(_, seen)| seen < count - count / 100).count();
    (count > 0).then(|| Times::BOUNDS[below.min(Times::BOUNDS.len() - 1)])
}

/// Reports a horizon that has stopped or never started, whatever the cause.
pub(super) fn stalled(horizon: &HorizonStatus, view: &View) -> Option<Finding> {
    let uptime = Duration::from_millis(view.status.uptime_ms);
    if horizon.age.unwrap_or(uptime) <= STALLED_AFTER {
        return None;
    }
    // Forwarded proofs share one age, so a live member with the oldest need not be the cause.
    let absent = horizon.held_back_by.as_ref().filter(|&name| {
        !view.members.iter().any(|member| member.name == *name && member.state.is_live())
    });
    let (awaited, remedy) = absent.map_or(
        ("other peers", "check the seeds and the findings of all peers, or run `weft doctor`"),
        |name| {
            (
                name.as_str(),
                "restore that peer, or run `weft forget` with its name if it is gone for good",
            )
        },
    );
    // The first peer of a mesh is started like this on purpose.
    let is_first = horizon.age.is_none() && view.members.len() == 1;
    let severity = if is_first { Severity::Info } else { Severity::Warning };
    let seconds = STALLED_AFTER.as_secs();
    let message =
        format!("the staleness bound has been waiting for {awaited} for more than {seconds} s");
    Some(Finding::new(code::HORIZON_STALLED, severity, message, remedy))
}

fn violations((namespace, stats): &(String, CacheStats)) -> Option<Finding> {
    (stats.violations > 0).then(|| {
        Finding::new(
            code::VIOLATIONS,
            Severity::Info,
            format!("consistency checks found {} wrong entries in {namespace}", stats.violations),
            "look for a write that does not invalidate its key",
        )
    })
}
