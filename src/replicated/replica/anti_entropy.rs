//! Starts a replica's anti-entropy rounds, and applies the responses to its storage.

use std::mem::take;

use weft_proto::id::Origin;
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::verify::LATE_AFTER;
use super::{COMPARE_EVERY, Holding, Holds, Other, REST};
use crate::replicated::anti_entropy::round::Round;
use crate::replicated::causal_context::{Dot, Seen};
use crate::replicated::entry::Entry;
use crate::replicated::expiry::{NEVER, TRANSIT_MAX, after};
use crate::replicated::message::Says;
use crate::replicated::storage::Joined;

impl Holding {
    /// Starts the most urgent round that is due. In order of priority, that is a round with a
    /// replica that may have writes this one missed, a periodic round with the replica that was
    /// compared longest ago, or a round that verifies deadlines.
    pub(super) fn begin_round(&mut self, node: &mut Node, now: Instant) {
        let own_whole = self.space.is_whole();
        let any_whole = self.others.values().any(|other| other.holds == Holds::Whole);
        let is_time = own_whole && now >= self.compare_at;
        // Only the replica that will bootstrap the namespace collects values from unsynchronized
        // ones.
        let is_lowest = self.holders().next().is_none_or(|peer| node.origin().peer < peer);
        let counts = |other: &Other| {
            let holds = other.holds == Holds::Whole
                || (other.holds == Holds::Partly && is_lowest && !own_whole && !any_whole);
            let is_due = other.joined_at.is_none() || is_time;
            holds && is_due && now >= other.rests_until
        };
        let next = self.others.iter().filter(|(_, other)| counts(other));
        let next = next.min_by_key(|(_, other)| other.joined_at.map_or(0, Instant::as_nanos));
        let (number, limit) = (self.rounds.wrapping_add(1), self.space.limit);
        let round_with = |with: Origin| Round::new(with, number, node.round_trip(with.peer), limit);
        let (round, verifying) = if let Some((&peer, other)) = next {
            self.compare_at = now + COMPARE_EVERY;
            let round = round_with(Origin { peer, boot: other.boot });
            (if other.joined_at.is_some() { round.rechecking() } else { round }, None)
        } else if own_whole && self.unverified.next_at().is_some_and(|at| now >= at) {
            let replicas = self.others.iter().filter(|(_, other)| other.holds == Holds::Whole);
            let replicas: Vec<_> =
                replicas.map(|(&peer, o)| Origin { peer, boot: o.boot }).collect();
            let Some((verifying, scope)) = self.unverified.plan(&replicas, now) else { return };
            (round_with(verifying.with).only(scope), Some(verifying))
        } else {
            return;
        };
        (self.rounds, self.round, self.verifying) = (number, Some(round), verifying);
        self.ask(node, now);
    }

    /// Sends the round's next request, or ends the round.
    pub(super) fn ask(&mut self, node: &mut Node, now: Instant) {
        let is_empty = self.space.map.len() == 0;
        let Some(round) = &mut self.round else { return };
        let with = round.with.peer;
        let is_done = match round.ask(now, is_empty) {
            Ok(request) => return self.say(node, with, &request, now),
            Err(is_done) => is_done,
        };
        self.look_at = now;
        let (Some(round), Some(other)) = (self.round.take(), self.others.get_mut(&with)) else {
            return;
        };
        if !is_done {
            // The responder may have closed the namespace.
            (other.holds, other.asks, other.rests_until) = (Holds::Unknown, 0, now + REST);
        } else if let Some(verifying) = self.verifying.take() {
            self.unverified.verified(verifying);
        } else {
            self.seen.merge(round.shown);
            other.joined_at = (!round.is_outdated).then_some(now);
            if other.holds == Holds::Whole && !round.is_outdated {
                self.become_whole(node, now);
            }
        }
    }

    /// Applies a response to the current round.
    pub(super) fn answered(&mut self, node: &mut Node, now: Instant, says: Says) {
        #[cfg(feature = "planted")]
        let says = self.mishear(says);
        if matches!(says, Says::Prints { .. }) {
            self.expire(now);
        }
        let Some(round) = &mut self.round else { return };
        let late_after = LATE_AFTER + 2 * node.round_trip(round.with.peer);
        let goes_on = match says {
            Says::Over { .. } => {
                (self.round, self.look_at) = (None, now);
                false
            }
            Says::Seen { life, .. } if !round.is_of(life) => {
                (self.round, self.look_at) = (None, now);
                false
            }
            Says::Seen { greatest, cleared, is_last, ranges, .. } => {
                self.greatest = self.greatest.max(greatest);
                if cleared > self.space.map.cleared() {
                    self.space.map.clear(cleared);
                    self.was_cleared = true;
                    self.has_unannounced |= self.space.is_whole();
                }
                round.seen(ranges, is_last)
            }
            Says::Prints { group, prints, .. } => {
                // A recheck waits for the retry timer, by when writes in flight have arrived.
                round.prints(group, &prints, &self.space.map) && !round.is_rechecking()
            }
            Says::Values { answers, hashes, entries, .. } if round.takes_values() => {
                let is_late = round.measure(answers, now) > late_after;
                self.take_over(node, hashes, &entries, (is_late, answers.is_unverified), now);
                self.round.as_ref().is_some_and(|round| round.goes_on(answers))
            }
            Says::Part { answers, hash, print, offset, whole, bytes, .. } => {
                if round.measure(answers, now) > late_after && offset == 0 {
                    self.late_part = Some(hash);
                }
                let (place, part) = ((hash, print), (offset as usize, whole as usize));
                if let Some(entries) = round.part(place, part, &bytes, now) {
                    let is_late = self.late_part.take_if(|late| *late == hash).is_some();
                    self.take_over(
                        node,
                        (hash, hash),
                        &entries,
                        (is_late, answers.is_unverified),
                        now,
                    );
                }
                self.round.as_ref().is_some_and(|round| round.goes_on(answers))
            }
            _ => false,
        };
        if goes_on {
            self.ask(node, now);
        }
        self.round.iter().for_each(|round| self.look_at = self.look_at.min(round.deadline()));
    }

    /// Returns whether watchers must be notified that anti-entropy has changed values. They are
    /// notified once, when the round has ended.
    pub(in crate::replicated) fn take_unannounced(&mut self) -> bool {
        self.round.is_none() && take(&mut self.has_unannounced)
    }

    /// Merges the other replica's entries in a hash range. If the response `is_late` or
    /// `is_unverified`, their times to live may be too long.
    fn take_over(
        &mut self,
        node: &Node,
        hashes: (u64, u64),
        entries: &[Entry],
        (is_late, is_unverified): (bool, bool),
        now: Instant,
    ) {
        #[cfg(feature = "planted")]
        self.mistake_shown();
        let Some(round) = &mut self.round else { return };
        self.greatest =
            entries.iter().map(|entry| entry.stamp.version).fold(self.greatest, u64::max);
        for entry in entries.iter().filter(|entry| is_late && entry.ends != NEVER) {
            self.unverified.add(round.with, entry.hash, entry.ends);
        }
        self.verifying.iter_mut().for_each(|round| round.is_inconclusive |= is_unverified);
        let is_watched = self.space.is_whole() && !self.has_unannounced;
        // The removals may all be the effect of records that are still to arrive.
        let has_missed = is_watched && has_missed_records(node, &self.seen, &round.shown);
        let expiring = after(now.as_nanos(), TRANSIT_MAX);
        self.space.map.join(hashes, entries, (&mut self.seen, &round.shown), |change| {
            if let Joined::Adopted(entry) = change
                && is_unverified
                && entry.ends != NEVER
            {
                self.unverified.add(entry.stamp.origin, entry.hash, entry.ends);
            }
            let (entry, is_news) = match change {
                Joined::Adopted(entry) => (entry, is_watched && !will_arrive(node, entry.dot())),
                Joined::Removed(entry) => (entry, has_missed && entry.ends > expiring),
                Joined::Retimed(entry) => (entry, false),
            };
            self.changed.push(entry.hash);
            self.has_unannounced |= is_news;
        });
        round.cover(hashes);
    }
}

/// Returns whether this peer will still apply a record, or flush for it. Watchers learn of both.
fn will_arrive(node: &Node, Dot { origin, seq }: Dot) -> bool {
    let is_member = node.member(origin.peer).is_some_and(|member| member.boot == origin.boot);
    is_member && seq > node.held_of(origin).0
}

/// Returns whether the other replica has seen a record that will not reach this one.
fn has_missed_records(node: &Node, seen: &Seen, shown: &Seen) -> bool {
    let mut unseen = shown.after(None).filter_map(|range| seen.first_gap(range));
    unseen.any(|dot| !will_arrive(node, dot))
}
