//! Checks the journals of a fault benchmark, without using Weft's sequence numbers or status.

use std::collections::HashMap;
use std::time::Duration;

use serde::Serialize;

use crate::journal::{self, Entry};
use crate::pacer::Pacer;
use crate::stats;

/// A peer has not caught up while it applies records this long after they were due.
const LATE_NANOS: u64 = 500_000_000;

/// The journals of one application peer.
#[derive(Debug, Default)]
pub(super) struct Journals {
    /// In the order of publishing.
    pub(super) published: Vec<Entry>,
    pub(super) applied: Vec<Entry>,
    pub(super) flushes: Vec<Entry>,
    pub(super) cached: Vec<Entry>,
}

/// The result of comparing all journals. Counts other than `records` are sums over the peers.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Delivery {
    pub(super) records: u64,
    /// Records that a peer did not apply.
    pub(super) lost: u64,
    /// Lost records after whose publication the peer did not flush its cache.
    pub(super) lost_silently: u64,
    /// Invalidated keys that are still in a cache.
    pub(super) stale_entries: u64,
    pub(super) flushes: u64,
    pub(super) duplicates: u64,
    /// Records that were applied but never published.
    pub(super) extra: u64,
    /// The time from the broker's return until every peer had applied the records due before it.
    pub(super) backlog_seconds: f64,
    /// The time from the broker's return until the backlog and the last late record were applied.
    pub(super) catch_up_seconds: f64,
    /// The longest time from a record being due until it was applied, of those due after the
    /// broker's return.
    pub(super) later_delay_seconds: f64,
}

/// Compares the journals of peers that published on `schedule`, while the broker came back at
/// `returned_at`. Delays count from the schedule, so a blocked publisher cannot shorten them.
pub(super) fn check(peers: &mut [Journals], schedule: Pacer, returned_at: u64) -> Delivery {
    let due: HashMap<u64, u64> = peers
        .iter()
        .flat_map(|peer| (0..).zip(&peer.published))
        .map(|(number, entry)| (entry.hash, schedule.due(number)))
        .collect();
    let mut published: Vec<Entry> = peers.iter().flat_map(|peer| peer.published.clone()).collect();
    published.sort_unstable();
    let mut delivery = Delivery { records: published.len() as u64, ..Delivery::default() };
    let (mut backlog_end, mut late_end, mut later_delay) = (0, 0, 0);
    for Journals { applied, flushes, cached, .. } in peers {
        let mut latency = stats::histogram();
        let difference = journal::compare(&published, applied, &mut latency);
        let flushed_at = flushes.iter().map(|flush| flush.at).max();
        let unflushed: Vec<Entry> =
            published.iter().copied().filter(|entry| Some(entry.at) > flushed_at).collect();
        delivery.lost += difference.lost;
        delivery.lost_silently += journal::compare(&unflushed, applied, &mut latency).lost;
        delivery.stale_entries +=
            cached.iter().filter(|key| due.contains_key(&key.hash)).count() as u64;
        delivery.flushes += flushes.len() as u64;
        delivery.duplicates += difference.duplicates;
        delivery.extra += difference.extra;
        // The comparison has sorted the entries, so this keeps each record's first application.
        applied.dedup_by_key(|entry| entry.hash);
        for (at, due) in applied.iter().filter_map(|entry| Some((entry.at, *due.get(&entry.hash)?)))
        {
            if due <= returned_at {
                backlog_end = backlog_end.max(at);
            } else {
                later_delay = later_delay.max(at.saturating_sub(due));
            }
            if at > due + LATE_NANOS {
                late_end = late_end.max(at);
            }
        }
    }
    let seconds = |nanos| stats::rounded(Duration::from_nanos(nanos).as_secs_f64(), 3);
    delivery.backlog_seconds = seconds(backlog_end.saturating_sub(returned_at));
    delivery.catch_up_seconds = seconds(backlog_end.max(late_end).saturating_sub(returned_at));
    delivery.later_delay_seconds = seconds(later_delay);
    delivery
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: u64 = 1_000_000;

    fn entries(pairs: &[(u64, u64)]) -> Vec<Entry> {
        pairs.iter().map(|&(hash, millis)| Entry { hash, at: millis * MILLI }).collect()
    }

    /// Checks one peer that published a record each second, with the broker back after 1.5 s.
    fn check_peer(peer: Journals) -> Delivery {
        let published = entries(&[(1, 0), (2, 1_000), (3, 2_000), (4, 3_000)]);
        check(&mut [Journals { published, ..peer }], Pacer::new(0, 1), 1_500 * MILLI)
    }

    #[test]
    fn flush_covers_only_records_published_before_it() {
        let delivery = check_peer(Journals {
            applied: entries(&[(1, 1), (4, 3_001)]),
            flushes: entries(&[(0, 1_900)]),
            cached: entries(&[(3, 0), (99, 0)]),
            ..Journals::default()
        });
        assert_eq!((delivery.lost, delivery.lost_silently), (2, 1));
        assert_eq!((delivery.flushes, delivery.stale_entries), (1, 1));
        assert_eq!(check_peer(Journals::default()).lost_silently, 4);
    }

    #[test]
    fn catch_up_includes_late_records_but_not_duplicates() {
        let applied = entries(&[(1, 1), (2, 1_750), (3, 2_750), (4, 3_100), (2, 9_000)]);
        let expected = Delivery {
            records: 4,
            duplicates: 1,
            backlog_seconds: 0.25,
            catch_up_seconds: 1.25,
            later_delay_seconds: 0.75,
            ..Delivery::default()
        };
        assert_eq!(check_peer(Journals { applied, ..Journals::default() }), expected);
    }
}
