//! Freshness proofs for one stream.
//!
//! A *proof* is a head and an instant on this peer's clock: every record that the stream issued
//! before that instant is at or below the head. A proof can be relayed at once, and advances the
//! watermark as soon as its head is applied locally.

use crate::id::Seq;
use crate::limits::{LOST_MEMBER_AGE, PROOFS_WAITING_MAX};
use crate::time::Instant;
use crate::wire::section::Class;

/// What is proven about one stream, and the proofs whose heads are not applied yet.
#[derive(Clone, Debug)]
pub(super) struct Track {
    /// The order in which streams became known here: a proof vouches for no stream that was not
    /// known when it was asked for.
    pub(super) serial: u64,
    /// The newest moment of any proof: what may be passed on.
    pub(super) known: Option<Instant>,
    /// The newest moment of a proof whose head is applied here.
    pub(super) proven: Option<Instant>,
    /// Proofs whose heads are not applied yet, both numbers ascending.
    waiting: Vec<(Seq, Instant)>,
    /// Nothing follows this number.
    pub(super) closed: Option<Seq>,
    /// Whether the horizon waits for it.
    pub(super) counted: bool,
    /// Whether its origin is a live member, in the lifetime of this stream.
    pub(super) live: bool,
    /// Since when it is not.
    pub(super) gone_since: Instant,
    /// Since when a newer life of its peer is known.
    pub(super) superseded_since: Option<Instant>,
}

impl Track {
    /// A stream of which everything before `proven` is known to be applied.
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

    /// Whether its origin is live, or may yet come back with what it issued: a peer that was away for
    /// longer flushes everything, and so does whoever meets it again.
    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        self.live || now < self.gone_since + LOST_MEMBER_AGE
    }

    /// Takes a proof. `applied` is what is applied of the stream.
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
            // The lowest heads are applied first; the last gives way to what is newer.
            self.waiting.pop();
        }
        let place = self.waiting.partition_point(|&(other, _)| other < head);
        self.waiting.insert(place, (head, moment));
    }

    /// Moves what was waited for, now that everything up to `applied` is applied.
    pub(super) fn settle(&mut self, applied: Seq) {
        let reached = self.waiting.partition_point(|&(head, _)| head <= applied);
        for (_, moment) in self.waiting.drain(..reached) {
            self.proven = self.proven.max(Some(moment));
        }
    }

    pub(super) const fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether it is over and everything of it is applied.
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
        assert!(self.waiting.len() <= PROOFS_WAITING_MAX, "too many proofs wait");
        assert!(self.waiting.is_sorted(), "proofs wait in order");
        assert!(self.waiting.iter().map(|(_, at)| at).is_sorted(), "later heads prove later");
        assert!(self.proven <= self.known, "proven is known");
    }
}
