//! Decides which streams to retire, and publishes their retirements.
//!
//! Any peer may retire a stream that it has applied. The rules here only keep retirements few, and
//! give an unreachable origin time to return.

use std::cmp::Reverse;
use std::time::Duration;

use super::RetirementBug;
use super::apply::{head_at, retirement_id};
use crate::horizon::Departed;
use crate::id::Origin;
use crate::limits::{DEPARTURES_MAX, DIRECT_RECEIVERS_MAX, ENDED_AFTER, ENDINGS_EVERY};
use crate::node::Node;
use crate::rng::mix;
use crate::stream::OriginState;
use crate::time::Now;
use crate::wire::section::{Departure, Subject};

/// How long the other members leave a stream to the oldest. Each adds up to as much again.
const TAKEOVER_DELAY: Duration = Duration::from_secs(30);
/// The number of streams retired per round: 256 per second, in at most 2,048 packets.
const STREAMS_PER_ROUND_MAX: usize = 32 * (DEPARTURES_MAX - 1);

impl Node {
    pub(super) fn run_retirement_round(&mut self, now: Now) {
        self.retirements.next_round_at = now.at + ENDINGS_EVERY;
        self.retirements.outdated.retain(|&origin, _| self.horizon.is_departed(origin));
        // The marker of a named stream may have been evicted since the retirement arrived.
        for (_, entries) in self.retirements.pending.clone() {
            if let Err(reason) = self.pull_entries(now, self.origin().peer, &entries) {
                self.count_drop(reason);
            }
        }
        let eligible = self.eligible_streams(now);
        if !self.is_turn_to_retire(now, &eligible)
            || self.retirements.has_bug(RetirementBug::NeverPublishes)
        {
            return;
        }
        let earlier = self.streams.all_marks().filter(|(origin, ..)| origin.is_retirement());
        // A retirement that is not applied yet may name the same streams.
        let earlier = earlier.map(|(origin, applied, head)| {
            (applied == head).then_some(Departure { origin, number: head.0, is_presumed: false })
        });
        let Some(mut entries) = earlier.collect::<Option<Vec<_>>>() else { return };
        entries.extend(eligible.into_iter().filter(|entry| !entry.origin.is_retirement()));
        entries.truncate(STREAMS_PER_ROUND_MAX);
        self.publish_retirements(now, &entries);
    }

    /// Returns the streams that can be retired now.
    fn eligible_streams(&mut self, now: Now) -> Vec<Departure> {
        let (mut eligible, mut waiting) = (Vec::new(), Vec::new());
        for departed in self.horizon.departed(self.origin(), now.at) {
            let (origin, last) = (departed.origin, self.streams.position(departed.origin));
            if self.streams.is_missing(origin) || departed.closed > Some(last) {
                continue;
            }
            let entry = |is_presumed| Departure { origin, number: last.0, is_presumed };
            if let Some(&is_presumed) = self.retirements.outdated.get(&origin) {
                eligible.push(entry(is_presumed && departed.closed.is_none()));
            } else if origin.is_retirement() || departed.absence < ENDED_AFTER {
                // The next retirement names the former, and the latter may still be in repair.
            } else if self.is_end_certain(&departed) {
                eligible.extend(self.has_shown_ending(now, origin).then(|| entry(false)));
            } else {
                waiting.push((departed.absence, entry(true)));
            }
        }
        let config = self.retirements.config;
        waiting.sort_by_key(|&(absence, _)| Reverse(absence));
        let expired = waiting.partition_point(|&(absence, _)| absence >= config.presumed_after);
        let excess = waiting.len().saturating_sub(config.unretired_max);
        if excess > expired {
            self.retirements.overflowed_at = Some(now.at);
        }
        eligible.extend(waiting.iter().take(expired.max(excess)).map(|&(_, entry)| entry));
        eligible
    }

    /// Returns `true` if a stream is closed where its origin said, or where all members agree.
    fn is_end_certain(&self, departed: &Departed) -> bool {
        let state = self.streams.origin_state(departed.origin);
        // An untracked stream is forgotten or empty.
        departed.closed.is_some()
            && (departed.has_farewell || state.is_none_or(|state| state == OriginState::Closed))
    }

    /// Returns `true` unless the stream of a departed origin has yet to show as ended for a round.
    /// Applications wait for that in the status.
    fn has_shown_ending(&self, now: Now, origin: Origin) -> bool {
        self.streams.origin_state(origin).is_none_or(|state| state == OriginState::Open)
            || self.streams.ending_of(origin, now.at - ENDINGS_EVERY).is_some()
    }

    /// Returns `true` if this peer has waited long enough for another to retire one of the streams.
    fn is_turn_to_retire(&mut self, now: Now, eligible: &[Departure]) -> bool {
        let before = std::mem::take(&mut self.retirements.eligible_since);
        let since = |it: &Departure| (it.origin, before.get(&it.origin).copied().unwrap_or(now.at));
        self.retirements.eligible_since = eligible.iter().map(since).collect();
        if eligible.is_empty() {
            return false;
        }
        let own = self.origin();
        let is_oldest = self.live_origins().all(|it| (own.boot, own.peer) < (it.boot, it.peer));
        let percent = u32::try_from(mix(own.peer.0) % 100).unwrap_or(0);
        self.retirements.eligible_since.iter().any(|(origin, &since)| {
            // No other peer will retire an outdated stream, unless its retirement is in flight.
            let delay = match (self.retirements.outdated.contains_key(origin), is_oldest) {
                (true, _) => ENDINGS_EVERY,
                (false, true) => Duration::ZERO,
                (false, false) => TAKEOVER_DELAY + TAKEOVER_DELAY / 100 * percent,
            };
            now.at >= since + delay
        })
    }

    fn live_origins(&self) -> impl Iterator<Item = Origin> {
        self.spread.members().iter().filter_map(|&peer| Some(self.member(peer)?.origin()))
    }

    /// Retires streams in a chain of retirements, each of which names the one before.
    fn publish_retirements(&mut self, now: Now, entries: &[Departure]) {
        let mut previous = None;
        for chunk in entries.chunks(DEPARTURES_MAX - 1) {
            let entries = Vec::from_iter(previous.iter().chain(chunk).copied());
            let id = retirement_id(&entries);
            if let Err(reason) = self.streams.hear(head_at(id, 1), self.origin().peer, now.at) {
                return self.count_drop(reason);
            }
            // The members of a larger mesh pull it when they hear of its head.
            let members = self.spread.members().iter().take(DIRECT_RECEIVERS_MAX);
            for addr in members.filter_map(|&peer| self.spread.addr_of(peer)) {
                self.control.departures(addr, Subject::Retirement, &entries);
            }
            self.apply_retirement(now, id, entries);
            previous = Some(Departure { origin: id, number: 1, is_presumed: false });
        }
    }
}
