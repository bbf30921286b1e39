//! Tracks the members that leave freshness queries unanswered, and tells a cut link from a failure.
//!
//! A proof of a stream stems from a reply of its origin. If proofs keep arriving through other
//! peers while the origin does not answer this one, the origin is running and the link is at fault.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Horizon;
use super::aggregators::period_for;
use crate::id::{Origin, PeerId};
use crate::time::Instant;

/// The most members that are queried again or checked at a time, which bounds the extra traffic
/// during a partition or overload.
pub(super) const CHECKS_MAX: usize = 8;
/// A cut is lasting once the member has answered only others in this many rounds. Each has two
/// queries, so a loss of 30% does that about once in a million times.
const LASTING_ROUNDS: u32 = 10;

/// The state of the links to the live members.
#[derive(Debug, Default)]
pub(super) struct Links {
    members: BTreeMap<PeerId, Link>,
    unanswered: BTreeMap<PeerId, Unanswered>,
    /// The latest sample of any member, which is the estimate for those that have none.
    round_trip: Duration,
}

#[derive(Debug)]
struct Link {
    /// When the member was last queried, or became live.
    queried_at: Instant,
    round_trip: Option<Duration>,
}

/// The queries to a member since its last response.
#[derive(Debug)]
struct Unanswered {
    since: Instant,
    is_repeated: bool,
    /// The number of rounds that brought a newer proof through other peers, and the latest proof.
    witnessed: (u32, Instant),
}

impl Links {
    pub(super) fn add(&mut self, peer: PeerId, now: Instant) {
        self.members.insert(peer, Link { queried_at: now, round_trip: None });
        self.unanswered.remove(&peer);
    }

    pub(super) fn remove(&mut self, peer: PeerId) {
        self.members.remove(&peer);
        self.unanswered.remove(&peer);
    }

    pub(super) fn on_query(&mut self, peer: PeerId, now: Instant) {
        let Some(link) = self.members.get_mut(&peer) else { return };
        link.queried_at = now;
        let first = Unanswered { since: now, is_repeated: false, witnessed: (0, now) };
        self.unanswered.entry(peer).and_modify(|it| it.is_repeated = true).or_insert(first);
    }

    pub(super) fn on_response(&mut self, peer: PeerId, round_trip: Duration) {
        self.round_trip = round_trip;
        self.members.entry(peer).and_modify(|link| link.round_trip = Some(round_trip));
        self.unanswered.remove(&peer);
    }

    pub(super) fn awaits_any(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Returns `true` if a member has not been queried for `time`.
    pub(super) fn is_idle(&self, peer: PeerId, time: Duration, now: Instant) -> bool {
        self.members.get(&peer).is_some_and(|link| link.queried_at + time <= now)
    }

    /// Returns the members that have not responded in two round trips, limited to `min..=max`. The
    /// one that was queried longest ago comes first.
    pub(super) fn overdue(&self, min: Duration, max: Duration, now: Instant) -> Vec<PeerId> {
        let mut overdue = Vec::from_iter(self.unanswered.iter().filter_map(|(&peer, queries)| {
            let link = self.members.get(&peer)?;
            let timeout = (2 * link.round_trip.unwrap_or(self.round_trip)).clamp(min, max);
            (queries.since + timeout <= now).then_some((link.queried_at, peer))
        }));
        overdue.sort_unstable();
        overdue.into_iter().map(|(_, peer)| peer).collect()
    }
}

impl Horizon {
    /// Queries the first few of `peers`, unless that was done within the query interval.
    pub(crate) fn check_links(&mut self, peers: impl Iterator<Item = PeerId>, now: Instant) {
        let period = period_for(self.live.len());
        let idle = peers.take(CHECKS_MAX).filter(|&peer| self.links.is_idle(peer, period, now));
        self.extra_queries.extend(idle);
    }

    /// If a round is due, adds one member that has been neither heard nor queried for `time`. This
    /// finds the cut links that no regular query uses.
    pub(crate) fn check_silent_link(
        &mut self,
        heard_at: impl Fn(PeerId) -> Option<Instant>,
        time: Duration,
        now: Instant,
    ) {
        if now >= self.next_query_at {
            let is_silent = |&peer: &PeerId| {
                self.links.is_idle(peer, time, now)
                    && heard_at(peer).is_none_or(|at| at + time <= now)
            };
            self.extra_queries.extend(self.live.keys().copied().find(is_silent));
        }
    }

    /// Returns `true` if a member has answered another peer since it stopped answering this one.
    pub(crate) fn answers_only_others(&self, peer: PeerId) -> bool {
        let queries = self.links.unanswered.get(&peer);
        queries.is_some_and(|it| it.is_repeated && self.answered_at(peer) > Some(it.since))
    }

    /// Returns the members that have answered only other peers for longer than loss explains.
    pub(crate) fn cut_links(&self) -> impl Iterator<Item = PeerId> {
        let lasting =
            self.links.unanswered.iter().filter(|(_, it)| it.witnessed.0 >= LASTING_ROUNDS);
        lasting.map(|(&peer, _)| peer)
    }

    /// Counts a round in which an overdue member has answered another peer, if it has.
    pub(super) fn count_witnessed_round(&mut self, peer: PeerId) {
        if let Some(at) = self.answered_at(peer)
            && let Some(queries) = self.links.unanswered.get_mut(&peer)
            && at > queries.witnessed.1
        {
            queries.witnessed = (queries.witnessed.0.saturating_add(1), at);
        }
    }

    /// Returns a time after which a live member has answered some peer.
    fn answered_at(&self, peer: PeerId) -> Option<Instant> {
        let origin = Origin { peer, boot: *self.live.get(&peer)? };
        // A closed stream is proven without its origin.
        self.tracked.get(&origin).filter(|proofs| proofs.closed.is_none())?.latest
    }
}
