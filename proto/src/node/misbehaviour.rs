//! Defences against faulty members: rate limits, plausibility checks and quarantine.
//!
//! A quarantined peer is trusted only about itself: its records, head, pulls and acknowledgements.
//! Its claims about others are ignored: their heads, their records unless they are members, and
//! ranges that it reports as unavailable. Healthy peers supply the same information, so nothing is
//! lost, and the quarantined peer cannot trigger allocations or flushes for other streams.

use std::net::SocketAddr;

use super::{Node, PacketSource};
use crate::admit::{Buckets, Quarantine, Rate};
use crate::error::DropReason;
use crate::id::{Origin, PeerId, Seq};
use crate::rng::Rng;
use crate::time::{Instant, Now};
use crate::wire::section::Departure;

/// Rate limits for pulls. A few 128 KiB responses saturate any link, and small ones at this rate
/// need less than one core.
const PULLS_PER_ADDRESS: Rate = Rate { burst: 4_096, per_second: 4_096 };
const PULLS_TOTAL: Rate = Rate { burst: 16_384, per_second: 16_384 };
/// Rate limits for head lists sent to joining peers and in response to digests, which take up to
/// 500 packets each. A healthy peer requests a few per second at most.
const HEADS_PER_ADDRESS: Rate = Rate { burst: 64, per_second: 32 };
const HEADS_TOTAL: Rate = Rate { burst: 2_048, per_second: 1_024 };
/// Rate limits for streams of non-members discovered after joining, whose origins are long dead.
const UNKNOWN_STREAMS_PER_ADDRESS: Rate = Rate { burst: 1_024, per_second: 64 };
const UNKNOWN_STREAMS_TOTAL: Rate = Rate { burst: 4_096, per_second: 256 };

/// Upper bound on a peer's publish rate, with a margin of at least five times.
const RECORDS_PER_MICRO_MAX: u64 = 16;
/// Records accepted beyond the rate bound and the known head: a day's worth, for peers with wrong
/// wall clocks. A healthy peer must never be rejected because of its clock.
const RECORDS_SLACK: u64 = 1 << 40;

/// Returns `true` if a stream with head `known` could have reached `seq`. A generation is a
/// wall-clock time in microseconds, which gives the stream's age.
fn is_plausible(origin: Origin, seq: Seq, known: Seq, now: Now) -> bool {
    let micros = now.wall.as_micros().saturating_sub(origin.boot.0);
    let by_age = micros.saturating_mul(RECORDS_PER_MICRO_MAX);
    seq.0 <= by_age.saturating_add(known.0).saturating_add(RECORDS_SLACK)
}

/// Rate limits for expensive requests, per address and in total.
#[derive(Debug)]
pub(super) struct RateLimits {
    pulls: Buckets,
    heads: Buckets,
    unknown: Buckets,
}

impl RateLimits {
    fn new(rng: &mut Rng) -> Self {
        Self {
            pulls: Buckets::new(PULLS_PER_ADDRESS, PULLS_TOTAL, rng.next()),
            heads: Buckets::new(HEADS_PER_ADDRESS, HEADS_TOTAL, rng.next()),
            unknown: Buckets::new(UNKNOWN_STREAMS_PER_ADDRESS, UNKNOWN_STREAMS_TOTAL, rng.next()),
        }
    }

    /// Admits a pull, or returns [`DropReason::Throttled`].
    pub(super) fn check_pull(&mut self, now: Instant, from: SocketAddr) -> Result<(), DropReason> {
        if self.pulls.take_for(now, from) { Ok(()) } else { Err(DropReason::Throttled) }
    }

    /// Admits a request for heads, or returns [`DropReason::Throttled`].
    pub(super) fn check_heads(&mut self, now: Instant, from: SocketAddr) -> Result<(), DropReason> {
        if self.heads.take_for(now, from) { Ok(()) } else { Err(DropReason::Throttled) }
    }
}

/// The rate limits and quarantine state of members.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) limits: RateLimits,
    quarantine: Quarantine,
    /// Members whose wall clocks are far ahead, tracked in the same way as violations.
    clocks_ahead: Quarantine,
}

impl Trust {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let (quarantine, clocks_ahead) = (Quarantine::default(), Quarantine::default());
        Self { limits: RateLimits::new(rng), quarantine, clocks_ahead }
    }

    /// Returns `true` if the peer's claims about other peers are accepted.
    pub(super) fn is_trusted(&self, now: Instant, peer: PeerId) -> bool {
        !self.quarantine.is_quarantined(now, peer)
    }
}

/// Returns `true` for errors that a healthy peer never causes. The network cannot cause them
/// either, because authenticated packets arrive unmodified.
const fn is_violation(reason: DropReason) -> bool {
    matches!(
        reason,
        DropReason::Truncated
            | DropReason::BadSection
            | DropReason::BadBatch
            | DropReason::Implausible
    )
}

impl Node {
    /// Returns the members that are quarantined for repeated, recent protocol violations.
    pub fn quarantined(&self, now: Now) -> impl Iterator<Item = PeerId> {
        self.trust.quarantine.quarantined(now.at)
    }

    /// Records a packet that was rejected after decryption. Does nothing in an unencrypted mesh,
    /// where the sender's name can be forged.
    pub(super) fn record_violation(&mut self, now: Now, from: &PacketSource, reason: DropReason) {
        if is_violation(reason) && self.gate.ring().is_some() {
            self.trust.quarantine.record_violation(now.at, from.origin.peer);
        }
    }

    /// Returns the members whose recent timestamps were repeatedly far ahead of the local clock.
    pub fn clocks_ahead(&self, now: Now) -> impl Iterator<Item = PeerId> {
        self.trust.clocks_ahead.quarantined(now.at)
    }

    /// Counts a timestamp from the future, and attributes it to the sender if that is its origin.
    ///
    /// This is not a violation, because the local clock may be the wrong one. A peer with a slow
    /// clock would otherwise quarantine every member, and miss the records of dead origins that
    /// only they can supply.
    pub(super) fn record_clock_ahead(&mut self, now: Now, from: &PacketSource, origin: Origin) {
        self.stats.stamps_ahead += 1;
        if from.origin == origin {
            self.trust.clocks_ahead.record_violation(now.at, from.origin.peer);
        }
    }

    /// Validates the sender's claim that `origin` has a record numbered `seq`.
    pub(super) fn check_claim(
        &mut self,
        now: Now,
        from: &PacketSource,
        origin: Origin,
        seq: Seq,
    ) -> Result<(), DropReason> {
        let (_, known) = self.streams.marks(origin);
        if !is_plausible(origin, seq, known, now) {
            return Err(DropReason::Implausible);
        }
        if origin == from.origin {
            return Ok(());
        }
        let is_member = self.membership.member(origin.peer).is_some();
        if !is_member && !self.trust.is_trusted(now.at, from.origin.peer) {
            return Err(DropReason::Quarantined);
        }
        let is_new_stream =
            !is_member && self.streams.joined() && self.streams.marks(origin) == (Seq(0), Seq(0));
        if is_new_stream && !self.trust.limits.unknown.take_for(now.at, from.addr) {
            return Err(DropReason::Throttled);
        }
        Ok(())
    }

    /// Validates a departures section, all of which is about other peers.
    pub(super) fn check_departures(
        &self,
        now: Now,
        from: &PacketSource,
        entries: &[Departure],
    ) -> Result<(), DropReason> {
        if !self.trust.is_trusted(now.at, from.origin.peer) {
            return Err(DropReason::Quarantined);
        }
        let is_valid = |it: &Departure| {
            is_plausible(it.origin, Seq(it.number), self.streams.position(it.origin), now)
        };
        if entries.iter().all(is_valid) { Ok(()) } else { Err(DropReason::Implausible) }
    }

    /// Returns `true` if the sender's claims about `origin` are accepted. A quarantined peer is
    /// trusted only about its own stream.
    pub(super) fn is_trusted_about(
        &mut self,
        now: Now,
        from: &PacketSource,
        origin: Origin,
    ) -> bool {
        let trusted = origin == from.origin || self.trust.is_trusted(now.at, from.origin.peer);
        if !trusted {
            self.count_drop(DropReason::Quarantined);
        }
        trusted
    }
}
