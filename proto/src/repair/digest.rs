//! Anti-entropy: periodic comparison of stream heads with a random peer.
//!
//! This finds losses that piggybacked heads did not reveal, at a cost that is not quadratic in the
//! mesh size. A digest has one hash per bucket of origins, and only the heads in differing buckets
//! are exchanged.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::PeerId;
use crate::limits::{DIGEST_BUCKETS, DIGEST_BUSY, DIGEST_IDLE};
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::section::Digest;

/// Maximum number of outstanding requests tracked for round-trip measurement.
const IN_FLIGHT_MAX: usize = 16;

/// The schedule of digest requests, and the outstanding requests.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    next_at: Instant,
    in_flight: BTreeMap<u64, (PeerId, Instant)>,
    next_nonce: u64,
}

impl Digests {
    /// Returns a digest request and its recipient, if one is due. `busy` is `true` if any head has
    /// advanced recently (for a node, within the last second), which shortens the interval.
    pub(crate) fn due(
        &mut self,
        now: Instant,
        busy: bool,
        fingerprint: [u64; DIGEST_BUCKETS],
        live: &[PeerId],
        rng: &mut Rng,
    ) -> Option<(PeerId, Digest)> {
        if now < self.next_at {
            return None;
        }
        let period = if busy { DIGEST_BUSY } else { DIGEST_IDLE };
        let jitter = u32::try_from(rng.below(100)).unwrap_or(0);
        self.next_at = now + period / 2 + period / 100 * jitter;
        let peer = *live.get(rng.below(live.len().max(1)))?;
        Some((peer, self.ask(peer, fingerprint, now)))
    }

    /// Creates a digest request for `peer`, regardless of the schedule.
    pub(crate) fn ask(
        &mut self,
        peer: PeerId,
        buckets: [u64; DIGEST_BUCKETS],
        now: Instant,
    ) -> Digest {
        if self.in_flight.len() == IN_FLIGHT_MAX {
            self.in_flight.pop_first();
        }
        let nonce = self.next_nonce;
        self.next_nonce += 1;
        self.in_flight.insert(nonce, (peer, now));
        Digest { ask: true, nonce, buckets }
    }

    /// Schedules the next request earlier, because a head has advanced.
    pub(crate) fn ask_soon(&mut self, now: Instant) {
        self.next_at = self.next_at.min(now + DIGEST_BUSY);
    }

    /// Processes a response. Returns the round-trip time if the request is still tracked.
    pub(crate) fn answered(&mut self, from: PeerId, nonce: u64, now: Instant) -> Option<Duration> {
        let (peer, at) = self.in_flight.remove(&nonce)?;
        (peer == from).then(|| now.saturating_since(at))
    }

    /// Returns when the next request is due.
    #[must_use]
    pub(crate) const fn poll_timeout(&self) -> Instant {
        self.next_at
    }
}
