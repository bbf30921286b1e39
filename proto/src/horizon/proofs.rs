//! Freshness proofs for one stream.
//!
//! A *proof* is a head and an instant on this peer's clock: every record that the stream issued
//! before that instant is at or below the head. A proof can be relayed at once, and advances the
//! watermark as soon as its head is applied locally.

use std::net::SocketAddr;
use std::time::Duration;

use crate::id::Seq;
use crate::limits::{LOST_MEMBER_AGE, PROOFS_WAITING_MAX};
use crate::time::Instant;
use crate::wire::section::Class;

/// The proofs for one stream, including those whose heads are not applied yet.
#[derive(Clone, Debug)]
pub(super) struct StreamProofs {
    /// The order in which this peer learned of the stream. A response proves nothing about streams
    /// learned after its query was sent.
    pub(super) serial: u64,
    /// The latest instant of any proof. This is what is relayed to other peers.
    pub(super) latest: Option<Instant>,
    /// The latest instant of a proof whose head is applied locally.
    pub(super) proven: Option<Instant>,
    /// Proofs whose heads are not applied yet, ascending in both head and instant.
    pending: Vec<(Seq, Instant)>,
    /// The final sequence number, if the stream is closed.
    pub(super) closed: Option<Seq>,
    /// Where the stream was closed before its origin reappeared as a member, and when that was. A
    /// returning peer's gossip can do that, so it is closed again unless the origin responds.
    pub(super) revived: Option<(Seq, Instant)>,
    /// Whether the watermark waits for this stream.
    pub(super) counted: bool,
    /// Whether this generation of the origin is a live member.
    pub(super) live: bool,
    /// Whether the origin has answered a query in full.
    pub(super) has_responded: bool,
    /// When the origin stopped being live.
    pub(super) down_since: Instant,
    /// For how long another peer had already missed the origin at `down_since`.
    pub(super) absent_before: Duration,
    /// Whether the origin itself closed the stream.
    pub(super) has_farewell: bool,
    /// `false` for a retired stream that a strict watermark still waits for.
    pub(super) is_listed: bool,
    /// When a newer generation of the origin became known.
    pub(super) superseded_since: Option<Instant>,
    pub(super) tenancy: Tenancy,
}

/// An origin's use of its address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenancy {
    /// The advertised address, and when the origin last became a member there.
    pub(super) address: Option<(SocketAddr, Instant)>,
    pub(super) replaced_at: Option<Instant>,
}

impl Tenancy {
    const UNKNOWN: Self = Self { address: None, replaced_at: None };
}

impl StreamProofs {
    /// Creates the state of a stream whose records before `proven` are known to be applied.
    pub(super) const fn new(
        serial: u64,
        proven: Option<Instant>,
        counted: bool,
        now: Instant,
    ) -> Self {
        Self {
            serial,
            latest: proven,
            proven,
            pending: Vec::new(),
            closed: None,
            revived: None,
            counted,
            live: false,
            has_responded: false,
            down_since: now,
            absent_before: Duration::ZERO,
            has_farewell: false,
            is_listed: true,
            superseded_since: None,
            tenancy: Tenancy::UNKNOWN,
        }
    }

    /// Returns `true` if the origin is live or may still return with its records. After a longer
    /// absence, both the origin and the peers that meet it again flush everything.
    pub(super) fn is_live_or_may_return(&self, now: Instant) -> bool {
        self.live || self.absence(now) < LOST_MEMBER_AGE
    }

    /// Returns for how long the origin has not been live, assuming that it is not.
    pub(super) fn absence(&self, now: Instant) -> Duration {
        now.saturating_since(self.down_since) + self.absent_before
    }

    /// Adds a proof, given the stream's current applied position.
    pub(super) fn prove(&mut self, head: Seq, instant: Instant, applied: Seq) {
        self.latest = self.latest.max(Some(instant));
        if head <= applied {
            self.proven = self.proven.max(Some(instant));
            return;
        }
        if self.pending.iter().any(|&(other, at)| other <= head && at >= instant) {
            return;
        }
        self.pending.retain(|&(other, at)| other < head || at > instant);
        if self.pending.len() == PROOFS_WAITING_MAX {
            // The lowest heads are applied first, so replace the last entry with the newer proof.
            self.pending.pop();
        }
        let index = self.pending.partition_point(|&(other, _)| other < head);
        self.pending.insert(index, (head, instant));
    }

    /// Completes the pending proofs whose heads are at or below `applied`.
    pub(super) fn advance(&mut self, applied: Seq) {
        let reached = self.pending.partition_point(|&(head, _)| head <= applied);
        for (_, instant) in self.pending.drain(..reached) {
            self.proven = self.proven.max(Some(instant));
        }
    }

    pub(super) const fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns `true` if the stream is closed and fully applied.
    pub(super) fn is_done(&self, applied: Seq) -> bool {
        self.closed.is_some_and(|last| applied >= last)
    }

    pub(super) const fn class(&self) -> Class {
        match self.closed {
            Some(_) => Class::Closed,
            None if self.counted => Class::Counted,
            None => Class::Excluded,
        }
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(super) fn check_invariants(&self) {
        assert!(self.pending.len() <= PROOFS_WAITING_MAX, "too many pending proofs");
        assert!(self.pending.is_sorted(), "pending proofs must be sorted by head");
        assert!(
            self.pending.iter().map(|(_, at)| at).is_sorted(),
            "pending proofs must be sorted by instant"
        );
        assert!(self.proven <= self.latest, "proven instant exceeds latest proof");
    }
}
