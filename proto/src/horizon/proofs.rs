//! Freshness proofs for one stream.
//!
//! A *proof* is a head and an instant on this peer's clock: every record that the stream issued
//! before that instant is at or below the head. A proof can be relayed at once, and advances the
//! watermark as soon as its head is applied locally.

use crate::id::Seq;
use crate::limits::{LOST_MEMBER_AGE, PROOFS_WAITING_MAX};
use crate::time::Instant;
use crate::wire::section::Class;

/// The proofs for one stream, including those whose heads are not applied yet.
#[derive(Clone, Debug)]
pub(super) struct Track {
    /// The order in which this peer learned of the stream. A response proves nothing about streams
    /// learned after its query was sent.
    pub(super) serial: u64,
    /// The latest instant of any proof. This is what is relayed to other peers.
    pub(super) known: Option<Instant>,
    /// The latest instant of a proof whose head is applied locally.
    pub(super) proven: Option<Instant>,
    /// Proofs whose heads are not applied yet, ascending in both head and instant.
    waiting: Vec<(Seq, Instant)>,
    /// The final sequence number, if the stream is closed.
    pub(super) closed: Option<Seq>,
    /// Whether the watermark waits for this stream.
    pub(super) counted: bool,
    /// Whether this generation of the origin is a live member.
    pub(super) live: bool,
    /// When the origin stopped being live.
    pub(super) gone_since: Instant,
    /// When a newer generation of the origin became known.
    pub(super) superseded_since: Option<Instant>,
}

impl Track {
    /// Creates the state of a stream whose records before `proven` are known to be applied.
    pub(super) const fn new(
        serial: u64,
        proven: Option<Instant>,
        counted: bool,
        now: Instant,
    ) -> Self {
        Self {
            serial,
            known: proven,
            proven,
            waiting: Vec::new(),
            closed: None,
            counted,
            live: false,
            gone_since: now,
            superseded_since: None,
        }
    }

    /// Returns `true` if the origin is live or may still return with its records. After a longer
    /// absence, both the origin and the peers that meet it again flush everything.
    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        self.live || now < self.gone_since + LOST_MEMBER_AGE
    }

    /// Adds a proof, given the stream's current applied position.
    pub(super) fn prove(&mut self, head: Seq, moment: Instant, applied: Seq) {
        self.known = self.known.max(Some(moment));
        if head <= applied {
            self.proven = self.proven.max(Some(moment));
            return;
        }
        if self.waiting.iter().any(|&(other, at)| other <= head && at >= moment) {
            return;
        }
        self.waiting.retain(|&(other, at)| other < head || at > moment);
        if self.waiting.len() == PROOFS_WAITING_MAX {
            // The lowest heads are applied first, so replace the last entry with the newer proof.
            self.waiting.pop();
        }
        let place = self.waiting.partition_point(|&(other, _)| other < head);
        self.waiting.insert(place, (head, moment));
    }

    /// Completes the pending proofs whose heads are at or below `applied`.
    pub(super) fn settle(&mut self, applied: Seq) {
        let reached = self.waiting.partition_point(|&(head, _)| head <= applied);
        for (_, moment) in self.waiting.drain(..reached) {
            self.proven = self.proven.max(Some(moment));
        }
    }

    pub(super) const fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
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
        assert!(self.waiting.len() <= PROOFS_WAITING_MAX, "too many pending proofs");
        assert!(self.waiting.is_sorted(), "pending proofs must be sorted by head");
        assert!(
            self.waiting.iter().map(|(_, at)| at).is_sorted(),
            "pending proofs must be sorted by instant"
        );
        assert!(self.proven <= self.known, "proven instant exceeds latest proof");
    }
}
