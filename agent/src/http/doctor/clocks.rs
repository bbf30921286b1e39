//! Judges the peers' wall clocks.

use std::collections::BTreeSet;

use weft::status::{Finding, Severity, code};

use super::evidence::{Clock, Evidence, duration};

/// NTP keeps hosts within tens of milliseconds, so this much skew shows that it is not working.
const WARNING_US: u64 = 500_000;
/// With this much skew, a replicated write loses to one that a user can see to be older.
const FAILURE_US: u64 = 2_000_000;

/// Reports each clock that differs from the median by more than the round trips can explain.
///
/// Comparing with the median blames the serving peer if its own clock is the wrong one.
pub(super) fn skewed(evidence: &Evidence) -> Vec<Finding> {
    let clocks = evidence.peers.iter().filter_map(|(name, peer)| Some((peer.clock?, name)));
    let mut clocks: Vec<_> = clocks.collect();
    clocks.sort_unstable();
    // Of two middle clocks, prefer the one that is closer to the serving peer's.
    let middle = [clocks.len().saturating_sub(1) / 2, clocks.len() / 2];
    let middle = middle.into_iter().filter_map(|index| clocks.get(index));
    let Some(&(median, reference)) = middle.min_by_key(|(clock, _)| clock.offset_us.unsigned_abs())
    else {
        return Vec::new();
    };
    let finding = |&(clock, name): &(Clock, &String)| {
        let skew_us = clock.offset_us.abs_diff(median.offset_us);
        let error_us = clock.error_us + median.error_us;
        let severity = match skew_us.saturating_sub(error_us) {
            ..WARNING_US => return None,
            WARNING_US..FAILURE_US => Severity::Warning,
            _ => Severity::Critical,
        };
        let direction = if clock.offset_us > median.offset_us { "ahead of" } else { "behind" };
        let (skew, error) = (duration(skew_us), duration(error_us));
        let message = format!(
            "the wall clock of {name} is {skew} {direction} that of {reference} (within {error})"
        );
        let remedy = "synchronise the clocks with NTP; replicated writes are ordered by wall clock";
        Some(Finding::new(code::CLOCK_SKEW, severity, message, remedy).about(name))
    };
    clocks.iter().filter_map(finding).collect()
}

/// Returns the peers that answered so slowly that a failure could have gone unnoticed.
pub(super) fn imprecise(evidence: &Evidence) -> BTreeSet<&str> {
    let peers = evidence.peers.iter();
    let slow =
        peers.filter(|(_, peer)| peer.clock.is_some_and(|clock| clock.error_us >= FAILURE_US));
    slow.map(|(name, _)| name.as_str()).collect()
}
