//! Quarantine of authenticated members that are faulty or compromised.
//!
//! Occasional protocol violations are tolerated, and a burst of them quarantines the sender. The
//! node defines the effects of quarantine.

use std::collections::BTreeMap;
use std::time::Duration;

use super::bucket::{Bucket, Rate};
use crate::id::PeerId;
use crate::time::Instant;

/// Tolerated rate of violations. The burst allows for unforeseen differences between versions.
const FORGIVEN: Rate = Rate { burst: 32, per_second: 1 };
/// How long a quarantine lasts after the last violation.
pub const QUARANTINE: Duration = Duration::from_secs(60);
/// Maximum number of tracked peers. At the limit, the peer whose last violation is oldest is
/// evicted.
const PEERS_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    forgiven: Bucket,
    last: Instant,
    until: Instant,
}

/// Tracks protocol violations and quarantine for each peer.
#[derive(Clone, Debug, Default)]
pub struct Quarantine {
    peers: BTreeMap<PeerId, Record>,
}

impl Quarantine {
    /// Records a violation. Returns `true` if it starts a new quarantine.
    pub fn record_violation(&mut self, now: Instant, peer: PeerId) -> bool {
        if !self.peers.contains_key(&peer) && self.peers.len() >= PEERS_MAX {
            let best = self.peers.iter().min_by_key(|(_, record)| record.last);
            if let Some(best) = best.map(|(peer, _)| *peer) {
                self.peers.remove(&best);
            }
        }
        let record = self.peers.entry(peer).or_default();
        record.last = now;
        let was_in = now < record.until;
        if was_in || !record.forgiven.take(now, FORGIVEN, 1) {
            record.until = now + QUARANTINE;
        }
        !was_in && now < record.until
    }

    /// Returns `true` if the peer is quarantined.
    #[must_use]
    pub fn is_quarantined(&self, now: Instant, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|record| now < record.until)
    }

    /// Returns all quarantined peers.
    pub fn quarantined(&self, now: Instant) -> impl Iterator<Item = PeerId> {
        self.peers.iter().filter(move |(_, record)| now < record.until).map(|(peer, _)| *peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(1_000_000_000) + Duration::from_secs(seconds)
    }

    #[test]
    fn slips_are_forgiven_and_floods_are_not() {
        let mut quarantine = Quarantine::default();
        let (slips, floods) = (PeerId(1), PeerId(2));
        for second in 0..600 {
            assert!(
                !quarantine.record_violation(at(second), slips),
                "one violation per second must be tolerated"
            );
        }
        let caught = (0..100).filter(|_| quarantine.record_violation(at(0), floods)).count();
        assert_eq!(caught, 1, "quarantine must start exactly once");
        assert!(
            quarantine.is_quarantined(at(59), floods) && !quarantine.is_quarantined(at(59), slips)
        );
        assert_eq!(quarantine.quarantined(at(1)).collect::<Vec<_>>(), [floods]);
        quarantine.record_violation(at(50), floods);
        assert!(
            quarantine.is_quarantined(at(100), floods),
            "further violations must extend the quarantine"
        );
        assert!(!quarantine.is_quarantined(at(111), floods));
    }

    #[test]
    fn the_record_is_bounded() {
        let mut quarantine = Quarantine::default();
        for peer in 0..5_000 {
            quarantine.record_violation(at(peer), PeerId(peer));
        }
        assert_eq!(quarantine.peers.len(), PEERS_MAX);
    }
}
