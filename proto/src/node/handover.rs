//! Passes responsibility for records to a member that stays (W-31).
//!
//! An origin may leave as soon as one peer has acknowledged its records, so that peer may have the
//! only copy. A leaving peer therefore waits until a staying member has applied every stream that
//! it has acknowledged or accepted in this way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Node, PacketSource};
use crate::admit::Standing;
use crate::id::{Origin, PeerId, Seq};
use crate::limits::HEADS_MAX;
use crate::member::MemberState;
use crate::time::{Instant, Now};
use crate::wire::section::{Head, Heads};

/// The interval between requests, which doubles up to the maximum. A member that lacks records
/// pulls them first, and accepts only a repeated request.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_millis(100);
/// The number of random members that get each request.
const RECIPIENTS_MAX: usize = 2;
/// The number of streams in one request, in up to 64 sections. The others follow once these
/// are accepted.
const REQUESTED_MAX: usize = 64 * HEADS_MAX;
/// A member that was in contact this long after a record counts as having it. That is two rounds
/// of freshness queries, which reveal a missing record, in the largest mesh.
const SPREAD_TIME: Duration = Duration::from_secs(2);

/// The progress of a leaving peer's handover.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The streams that no member has accepted yet, with their positions when leaving began.
    pending: BTreeMap<Origin, Seq>,
    /// The members that are known to be leaving as well.
    leavers: BTreeSet<PeerId>,
    next_request_at: Instant,
    interval: Duration,
    /// See [`Node::has_stranded_records`].
    has_stranded: bool,
}

impl Handover {
    pub(super) fn is_pending(&self, origin: Origin) -> bool {
        self.pending.contains_key(&origin)
    }

    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// Notes that a staying member has applied a stream up to `position`.
    pub(super) fn accept(&mut self, origin: Origin, position: Seq) {
        if self.pending.get(&origin).is_some_and(|&required| position >= required) {
            self.pending.remove(&origin);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        (!self.is_done()).then_some(self.next_request_at)
    }
}

impl Node {
    /// Returns the number of streams that a leaving peer has yet to hand over to a staying member.
    #[must_use]
    pub fn pending_handovers(&self) -> usize {
        self.handover.pending.len()
    }

    /// Returns `true` if this peer has left with records of departed origins that no member
    /// accepted, while a member that may lack them was out of reach.
    #[must_use]
    pub const fn has_stranded_records(&self) -> bool {
        self.handover.has_stranded
    }

    /// Returns `true` if a member has answered this peer's handover with the news that it leaves too.
    #[doc(hidden)]
    #[must_use]
    pub fn leaves_too(&self, peer: PeerId) -> bool {
        self.handover.leavers.contains(&peer)
    }

    /// Ends the handover. Without an heir, nothing remains pending.
    pub(super) fn end_handover(&mut self, has_heir: bool) {
        let orphans = self.handover.pending.keys().filter(|&&origin| !self.may_publish(origin));
        let latest = orphans.map(|&origin| self.streams.moved_at(origin) + SPREAD_TIME).max();
        let members = self.members().filter(|(_, state)| *state != MemberState::Left);
        let has_stranded = members.map(|(it, _)| it.origin()).any(|member| {
            member != self.origin()
                && self.may_publish(member)
                && !self.handover.leavers.contains(&member.peer)
                && self.horizon.last_contact(member) < latest
        });
        self.handover.has_stranded = has_stranded;
        if !has_heir {
            self.handover.pending.clear();
        }
    }

    pub(super) fn begin_handover(&mut self) {
        self.handover =
            Handover { pending: self.streams.vouched().collect(), ..Handover::default() };
    }

    /// Returns the live members that are not known to be leaving.
    pub(super) fn staying_members(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.spread.members().iter().copied().filter(|peer| !self.handover.leavers.contains(peer))
    }

    /// Asks some members to accept the pending streams, if a request is due.
    pub(super) fn request_handover(&mut self, now: Now) {
        if self.handover.poll_timeout().is_none_or(|at| now.at < at) {
            return;
        }
        let interval = (2 * self.handover.interval).clamp(INTERVAL_MIN, INTERVAL_MAX);
        (self.handover.interval, self.handover.next_request_at) = (interval, now.at + interval);
        let heads = self.streams.heads(|_| true).filter_map(|head| {
            Some(Head { head: *self.handover.pending.get(&head.origin)?, ..head })
        });
        let heads: Vec<Head> = heads.take(REQUESTED_MAX).collect();
        let mut members: Vec<PeerId> = self.staying_members().collect();
        // An origin that takes its stream back needs a new acknowledgement, so others come first.
        let may_return = members.len() == 1 || interval == INTERVAL_MAX;
        for _ in 0..members.len().min(RECIPIENTS_MAX) {
            let peer = members.swap_remove(self.rng.below(members.len()));
            let Some(addr) = self.spread.addr_of(peer) else { continue };
            let mut heads = heads.clone();
            heads.retain(|head| may_return || head.origin.peer != peer);
            for chunk in heads.chunks(HEADS_MAX) {
                self.control.list_heads(addr, Heads::LEAVING, chunk);
            }
        }
        // A forgotten stream has been applied by every peer.
        self.handover.pending.retain(|&origin, _| self.streams.origin_state(origin).is_some());
    }

    /// Handles a heads section that requests or accepts a handover, after its heads.
    pub(super) fn on_handover(&mut self, from: PacketSource, heads: &Heads<'_>) {
        if from.verification != Standing::Proven {
            return;
        }
        let is_member = self.is_live_origin(from.origin);
        if heads.flags & Heads::ACCEPTED != 0 {
            let accepted = heads.iter().filter(|_| is_member);
            accepted.for_each(|head| self.handover.accept(head.origin, head.head));
        } else if self.lifecycle.is_staying() {
            let accepted: Vec<Head> =
                heads.iter().filter(|head| self.streams.vouch(head.origin, head.head)).collect();
            if !accepted.is_empty() {
                self.control.list_heads(from.addr, Heads::ACCEPTED, &accepted);
            }
        } else {
            self.handover.leavers.extend(is_member.then_some(from.origin.peer));
            if heads.iter().next().is_some() {
                self.control.list_heads(from.addr, Heads::LEAVING, &[]);
            }
        }
    }
}
