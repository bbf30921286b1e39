//! The `weft_strong_*` metrics of this peer's client and voter.

use weft::status::{Family, MetricKind};
use weft::strong::limits::STATE_BYTES_MAX;
use weft::strong::{Metrics, Role, VoterMetrics};

/// Returns the client's families, and the voter's if this peer has one.
pub(in crate::http) fn families(metrics: &Metrics) -> Vec<Family> {
    let by_result = [
        ("ok", metrics.calls_ok),
        ("failed", metrics.calls_failed),
        ("indeterminate", metrics.calls_indeterminate),
    ];
    let samples = by_result.map(|(result, count)| (vec![("result", result.into())], count as f64));
    let calls = counter("weft_strong_calls_total", "Finished calls to the group, by outcome.", 0);
    let mut families = vec![
        Family { samples: samples.into(), ..calls },
        counter("weft_strong_retries_total", "Requests that were sent again.", metrics.retries),
        gauge(
            "weft_strong_has_leader",
            "1 if this peer knows a leader of the group, otherwise 0.",
            metrics.has_leader.into(),
        ),
        gauge(
            "weft_strong_has_problem",
            "1 if this peer or its voter has a problem that `weft strong status` names, otherwise 0.",
            (metrics.problem.is_some() || metrics.voter.iter().any(|it| it.problem.is_some()))
                .into(),
        ),
        counter(
            "weft_strong_leader_changes_total",
            "New leaders that this peer has learnt of.",
            metrics.leader_changes,
        ),
        gauge(
            "weft_strong_locks_held",
            "Locks that this process holds through the library.",
            metrics.locks_held,
        ),
        counter(
            "weft_strong_locks_lost_total",
            "Locks that this process lost before releasing them.",
            metrics.locks_lost,
        ),
    ];
    families.extend(metrics.voter.iter().flat_map(voter_families));
    families
}

fn voter_families(voter: &VoterMetrics) -> Vec<Family> {
    let usage = voter.usage;
    let role = gauge("weft_strong_role", "Always 1. The label gives this voter's role.", 1);
    let disk_time =
        counter("weft_strong_disk_write_seconds_total", "Time spent in disk writes.", 0);
    vec![
        Family { samples: vec![(vec![("role", voter.role.label().to_owned())], 1.0)], ..role },
        gauge(
            "weft_strong_is_leader",
            "1 if this voter is the leader, otherwise 0.",
            (voter.role == Role::Leader).into(),
        ),
        gauge("weft_strong_term", "This voter's Raft term.", voter.term),
        gauge("weft_strong_applied_index", "Index of the last applied log entry.", voter.applied),
        gauge("weft_strong_revision", "Revision of the latest applied change.", usage.revision),
        gauge("weft_strong_keys", "Keys in all strong namespaces.", usage.keys),
        gauge("weft_strong_bytes", "Size of the state, as counted against its limit.", usage.bytes),
        gauge("weft_strong_limit_bytes", "Maximum size of the state.", STATE_BYTES_MAX as u64),
        gauge("weft_strong_sessions", "Open sessions.", usage.sessions),
        gauge(
            "weft_strong_lock_requests",
            "Holders and waiters of all locks.",
            usage.lock_requests,
        ),
        counter(
            "weft_strong_disk_writes_total",
            "Completed writes to the voter directory.",
            voter.disk_writes,
        ),
        Family { samples: vec![(Vec::new(), voter.disk_time.as_secs_f64())], ..disk_time },
        counter(
            "weft_strong_snapshots_installed_total",
            "Copies of the whole state that this voter received from a leader.",
            voter.snapshots_installed,
        ),
    ]
}

fn gauge(name: &'static str, help: &'static str, value: u64) -> Family {
    let samples = vec![(Vec::new(), value as f64)];
    Family { name, help, kind: MetricKind::Gauge, samples, times: Vec::new() }
}

fn counter(name: &'static str, help: &'static str, value: u64) -> Family {
    Family { kind: MetricKind::Counter, ..gauge(name, help, value) }
}
