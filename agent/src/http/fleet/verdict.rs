//! Merges the findings of all peers, and states the fleet's health in one sentence.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft::Health;
use weft::status::{Finding, Severity, code};

use super::tracker::{Peer, Tracker};
use crate::http::types::{FleetFinding, Report};

const FINDINGS_MAX: usize = 100;
/// The number of consecutive unanswered requests after which a live member is reported.
const SILENCES_MAX: u32 = 3;

/// Returns the findings of all peers that answer, the most severe and most reported first.
///
/// `peer` is `None` in findings that concern their reporters.
pub(super) fn merge(tracker: &Tracker, served_by: &str) -> Vec<FleetFinding> {
    let mut reporters = BTreeMap::<Finding, Vec<String>>::new();
    for (name, peer) in &tracker.peers {
        for finding in peer.current().iter().flat_map(|latest| &latest.summary.findings) {
            reporters.entry(finding.clone()).or_default().push(name.clone());
        }
        if peer.member.state == "alive" && peer.silences >= SILENCES_MAX {
            let message = format!("{name} is alive but does not answer {served_by}");
            let finding =
                Finding::new(code::SILENT, Severity::Warning, message, "run `weft doctor`");
            reporters.insert(finding.about(name), vec![served_by.to_owned()]);
        }
    }
    // Peers declare a member down at slightly different times.
    let down = reporters.keys().filter(|finding| finding.code == code::MEMBER_DOWN);
    let down: Vec<_> = down.map(|finding| finding.peer.clone()).collect();
    reporters
        .retain(|finding, _| finding.code != code::MEMBER_SUSPECT || !down.contains(&finding.peer));
    let merged = reporters.into_iter();
    let mut merged: Vec<_> =
        merged.map(|(finding, reported_by)| FleetFinding { finding, reported_by }).collect();
    merged.sort_by_key(|row| Reverse((row.finding.severity, row.reported_by.len())));
    merged.truncate(FINDINGS_MAX);
    merged
}

/// Returns the health and the verdict for the result of [`merge`].
pub(super) fn verdict(
    tracker: &Tracker,
    findings: &[FleetFinding],
    now_ms: u64,
) -> (Health, String) {
    let mut problems = findings.iter().filter(|row| row.finding.severity > Severity::Info);
    let Some(worst) = problems.next() else { return (Health::Healthy, healthy(tracker)) };
    let health = Health::of([&worst.finding]);
    let label = if health == Health::Unhealthy { "Unhealthy" } else { "Degraded" };
    let others = match problems.count() {
        0 => String::new(),
        1 => ", and 1 more problem".to_owned(),
        count => format!(", and {count} more problems"),
    };
    (health, format!("{label}: {}{others}", describe(tracker, worst, now_ms)))
}

fn describe(tracker: &Tracker, row: &FleetFinding, now_ms: u64) -> String {
    let FleetFinding { finding, reported_by } = row;
    let Some(name) = &finding.peer else {
        let reporters = match &reported_by[..] {
            [only] => only.clone(),
            all => format!("{} peers", all.len()),
        };
        return format!("on {reporters}, {}", finding.message);
    };
    let member = tracker.peers.get(name).map(|peer| &peer.member);
    let down = member.filter(|member| finding.code == code::MEMBER_DOWN && member.state == "down");
    let since = down.and_then(|member| tracker.state_at_ms(member));
    match since.map(|at_ms| now_ms.saturating_sub(at_ms) / 1_000) {
        None | Some(0) => finding.message.clone(),
        Some(seconds @ ..120) => format!("{name} has been down for {seconds} s"),
        Some(seconds) => format!("{name} has been down for {} min", seconds / 60),
    }
}

fn healthy(tracker: &Tracker) -> String {
    let live = tracker.peers.values().filter(|peer| peer.is_live());
    let is_unknown = |peer: &&Peer| matches!(peer.report, Report::Unsupported | Report::Silent);
    match (live.clone().count(), live.filter(is_unknown).count()) {
        (1, _) => "Healthy: 1 peer is live".to_owned(),
        (live, 0) => format!("Healthy: {live} peers are live"),
        (live, unknown) => format!("Healthy: {live} peers are live, with no report from {unknown}"),
    }
}
