//! Suppression of duplicate retransmissions when many peers request the same batch.
//!
//! A lost multicast packet is missed by every peer behind the same switch. It is retransmitted once
//! to the multicast group instead of once per peer.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::{Origin, Seq};
use crate::limits::SUPPRESSION_BATCHES_MAX;
use crate::time::Instant;

/// Number of pulls of one batch within [`CORRELATION_WINDOW`] that are answered by unicast.
const UNICAST_PULLS_MAX: u32 = 3;
/// Pulls within this window are assumed to stem from the same loss. Reordering delays are at least
/// this long.
const CORRELATION_WINDOW: Duration = Duration::from_millis(2);
/// How long pulls are ignored after a multicast retransmission, because they were sent before it
/// arrived. Shorter than the pull timeout, so retries are served.
const MULTICAST_HOLDOFF: Duration = Duration::from_millis(4);
const _: () = assert!(MULTICAST_HOLDOFF.as_millis() < crate::limits::PULL_TIMEOUT_MIN.as_millis());

/// How to retransmit a requested batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serve {
    /// Send it to the requester only.
    Alone,
    /// Send it to the multicast group.
    Group,
    /// Do not send it, because it was just multicast.
    Skip,
}

#[derive(Debug)]
struct RecentPulls {
    since: Instant,
    pulls: u32,
    multicast_at: Option<Instant>,
}

/// Tracks recently requested batches.
#[derive(Debug, Default)]
pub(crate) struct Suppression {
    recent: BTreeMap<(Origin, Seq), RecentPulls>,
}

impl Suppression {
    /// Decides how to serve the batch at `first` to a requester that receives multicast.
    pub(crate) fn serve(&mut self, origin: Origin, first: Seq, now: Instant) -> Serve {
        if self.recent.len() >= SUPPRESSION_BATCHES_MAX {
            self.recent
                .retain(|_, recent| now < recent.since + CORRELATION_WINDOW + MULTICAST_HOLDOFF);
        }
        if self.recent.len() >= SUPPRESSION_BATCHES_MAX {
            return Serve::Alone;
        }
        let fresh = RecentPulls { since: now, pulls: 0, multicast_at: None };
        let recent = self.recent.entry((origin, first)).or_insert(fresh);
        if recent.multicast_at.is_some_and(|at| now < at + MULTICAST_HOLDOFF) {
            return Serve::Skip;
        }
        if now >= recent.since + CORRELATION_WINDOW {
            *recent = RecentPulls { since: now, pulls: 0, multicast_at: None };
        }
        recent.pulls += 1;
        if recent.pulls <= UNICAST_PULLS_MAX {
            return Serve::Alone;
        }
        recent.multicast_at = Some(now);
        Serve::Group
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(crate) fn check_invariants(&self) {
        assert!(self.recent.len() <= SUPPRESSION_BATCHES_MAX, "too many tracked batches");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Boot, PeerId};

    #[test]
    fn fourth_pull_is_multicast_and_later_pulls_are_skipped() {
        let origin = Origin { peer: PeerId(1), boot: Boot(1) };
        let mut suppression = Suppression::default();
        let mut at = |micros: u64, first: u64| {
            suppression.serve(origin, Seq(first), Instant::ZERO + Duration::from_micros(micros))
        };
        assert_eq!([at(0, 1), at(100, 1), at(200, 1)], [Serve::Alone; 3]);
        assert_eq!(at(250, 2), Serve::Alone, "another batch");
        assert_eq!(
            [at(300, 1), at(400, 1), at(4_000, 1)],
            [Serve::Group, Serve::Skip, Serve::Skip]
        );
        assert_eq!([at(4_400, 1), at(8_000, 1), at(11_000, 1)], [Serve::Alone; 3], "unicast again");
    }
}
