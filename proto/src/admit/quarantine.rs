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
const TOLERATED_RATE: Rate = Rate { burst: 32, per_second: 1 };
/// How long a quarantine lasts after the last violation.
pub(crate) const QUARANTINE: Duration = Duration::from_secs(60);
/// Maximum number of tracked peers. At the limit, the peer whose last violation is oldest is
/// evicted.
const PEERS_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    allowance: Bucket,
    last_violation: Instant,
    until: Instant,
}

/// Tracks protocol violations and quarantine for each peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quarantine {
    peers: BTreeMap<PeerId, Record>,
}

impl Quarantine {
    /// Records a violation. Returns `true` if it starts a new quarantine.
    pub(crate) fn record_violation(&mut self, now: Instant, peer: PeerId) -> bool {
        if !self.peers.contains_key(&peer) && self.peers.len() >= PEERS_MAX {
            let oldest = self.peers.iter().min_by_key(|(_, record)| record.last_violation);
            if let Some(oldest) = oldest.map(|(peer, _)| *peer) {
                self.peers.remove(&oldest);
            }
        }
        let record = self.peers.entry(peer).or_default();
        record.last_violation = now;
        let was_quarantined = now < record.until;
        if was_quarantined || !record.allowance.take(now, TOLERATED_RATE, 1) {
            record.until = now + QUARANTINE;
        }
        !was_quarantined && now < record.until
    }

    /// Returns `true` if the peer is quarantined.
    #[must_use]
    pub(crate) fn is_quarantined(&self, now: Instant, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|record| now < record.until)
    }

    /// Returns all quarantined peers.
    pub(crate) fn quarantined(&self, now: Instant) -> impl Iterator<Item = PeerId> {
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
    fn quarantine_tolerates_occasional_violations_but_not_bursts() {
        let mut quarantine = Quarantine::default();
        let (occasional, flooder) = (PeerId(1), PeerId(2));
        for second in 0..600 {
            assert!(
                !quarantine.record_violation(at(second), occasional),
                "one violation per second must be tolerated"
            );
        }
        let started = (0..100).filter(|_| quarantine.record_violation(at(0), flooder)).count();
        assert_eq!(started, 1, "quarantine must start exactly once");
        assert!(
            quarantine.is_quarantined(at(59), flooder)
                && !quarantine.is_quarantined(at(59), occasional)
        );
        assert_eq!(quarantine.quarantined(at(1)).collect::<Vec<_>>(), [flooder]);
        quarantine.record_violation(at(50), flooder);
        assert!(
            quarantine.is_quarantined(at(100), flooder),
            "further violations must extend the quarantine"
        );
        assert!(!quarantine.is_quarantined(at(111), flooder));
    }

    #[test]
    fn tracked_peers_are_bounded() {
        let mut quarantine = Quarantine::default();
        for peer in 0..5_000 {
            quarantine.record_violation(at(peer), PeerId(peer));
        }
        assert_eq!(quarantine.peers.len(), PEERS_MAX);
    }
}
