//! The introduction that follows a join: this peer meets every member, and every member meets it.
//!
//! SWIM spreads members only eventually, which is too late for a wait for all acknowledgements.
//! Two ordinary messages close the gap (W-34). An announce makes its receiver add this peer and
//! return a sample of its members. A freshness query is answered only to a member, and its response
//! names every origin that the responder knows. Of two peers that join together, the one that a
//! member answers last therefore learns of the other.

use std::time::Duration;

use super::Node;
use crate::id::{Origin, PeerId};
use crate::limits::{DIRECT_RECEIVERS_MAX, QUERIES_MAX};
use crate::member::MEMBERS_MAX;
use crate::time::{Instant, Now};

/// The most members that one round greets, and the most samples that it requests. This bounds the
/// burst of responses.
const BATCH_MAX: usize = DIRECT_RECEIVERS_MAX;
/// The interval between rounds is a quarter of the time since the join, and at least this.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The longest interval while greeting a mesh of several batches: 1,280 members per second.
const BATCH_INTERVAL_MAX: Duration = Duration::from_millis(50);
const _: () = assert!(
    (QUERIES_MAX / BATCH_MAX) as u128 * BATCH_INTERVAL_MAX.as_millis() >= 500,
    "a query must stay outstanding for a slow round trip"
);
/// How long to wait for each batch of silent members after the latest progress. Over a dozen rounds
/// fit in it, so such a member has probably failed.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The longest wait for the responses of one batch, however slowly they keep arriving.
const GREETING_MAX: Duration = Duration::from_secs(3);
/// The additional time for each further batch. An encrypted mesh needs two rounds, because the
/// first greeting only provokes a challenge. Two more allow for loss.
const GREETING_PER_BATCH: Duration = BATCH_INTERVAL_MAX.saturating_mul(4);
const _: () = assert!(
    GREETING_MAX.as_millis() + (MEMBERS_MAX / BATCH_MAX) as u128 * GREETING_PER_BATCH.as_millis()
        < SEARCH_MAX.as_millis(),
    "the introduction must last long enough to greet the largest mesh"
);
/// How long to look for an origin. Failure detection would have removed a silent member by then.
const SEARCH_MAX: Duration = Duration::from_secs(30);
/// The members that a round queries until one has responded. A single one could have joined just
/// now, and know little.
const WITNESSES: usize = 4;
/// The fewest member samples that one round of a search requests.
const SAMPLES_MIN: usize = 8;
/// The remaining origins are not live once samples have listed each member this often on average
/// without a new one. The chance of missing a live one is e^-16, or one in nine million.
const SAMPLE_COVERAGE: usize = 16;

/// The progress of an introduction.
#[derive(Debug)]
pub(super) enum Introduction {
    /// This peer has not joined yet.
    Pending,
    Running(Rounds),
    Done,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Rounds {
    started_at: Instant,
    next_at: Instant,
    /// Whether this peer still waits for every member to respond.
    is_greeting: bool,
    /// The highest sum of live members and responders so far.
    progress: usize,
    progress_at: Instant,
    /// Whether a response has arrived since the last review.
    has_news: bool,
}

impl Rounds {
    /// Returns when to stop greeting `live` members, if rounds are spread over `pending` of them.
    fn greeting_deadline(&self, live: usize, pending: usize) -> Instant {
        let batches =
            |members: usize| u32::try_from(members.div_ceil(BATCH_MAX).max(1)).unwrap_or(u32::MAX);
        let limit = GREETING_MAX + GREETING_PER_BATCH * (batches(live) - 1);
        (self.progress_at + SILENCE_MAX * batches(pending)).min(self.started_at + limit)
    }
}

impl Introduction {
    pub(super) fn start(&mut self, now: Instant) {
        if matches!(self, Self::Pending) {
            *self = Self::Running(Rounds {
                started_at: now,
                next_at: now,
                is_greeting: true,
                progress: 0,
                progress_at: now,
                has_news: false,
            });
        }
    }

    pub(super) const fn on_response(&mut self) {
        if let Self::Running(rounds) = self {
            rounds.has_news = true;
        }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        if let Self::Running(rounds) = self { Some(rounds.next_at) } else { None }
    }
}

impl Node {
    /// Returns `true` once this peer has joined and the members have shown that they know it, or
    /// it has stopped waiting for them, which it does within three seconds, plus 0.2 s for every
    /// 64 members beyond the first 64.
    #[must_use]
    pub const fn is_introduced(&self) -> bool {
        match self.introduction {
            Introduction::Running(rounds) => !rounds.is_greeting,
            Introduction::Pending | Introduction::Done => self.joined(),
        }
    }

    /// Returns the live members that had not responded when this peer stopped waiting for them.
    #[must_use]
    pub fn silent_at_join(&self) -> &[PeerId] {
        &self.silent_at_join
    }

    /// Returns `true` once this peer has met the members that the mesh had when it joined.
    #[must_use]
    pub const fn knows_members(&self) -> bool {
        matches!(self.introduction, Introduction::Done)
    }

    /// Returns the peers that this one has heard of while joining, and is still looking for.
    #[must_use]
    pub fn unmet_members(&self, now: Now) -> Vec<PeerId> {
        let enough = SAMPLE_COVERAGE * (self.live_members() + 1);
        if self.knows_members() || self.membership.fruitless_records() >= enough {
            return Vec::new();
        }
        let is_unmet = |&(origin, absence): &(Origin, Duration)| {
            absence < SEARCH_MAX
                && origin.peer != self.origin().peer
                && self.member(origin.peer).is_none_or(|member| member.boot < origin.boot)
        };
        self.horizon.absent(now.at).filter(is_unmet).map(|(origin, _)| origin.peer).collect()
    }

    /// Ends the introduction if it is complete, and otherwise sends the round that is due.
    pub(super) fn drive_introduction(&mut self, now: Now) {
        let Introduction::Running(mut rounds) = self.introduction else { return };
        let is_due = rounds.next_at <= now.at;
        let live = self.live_members();
        let is_batched = live > BATCH_MAX;
        // A review visits every member, so one for each response would take quadratic time.
        if !(std::mem::take(&mut rounds.has_news) && !is_batched || is_due) {
            return;
        }
        let mut silent = self.horizon.silent_members();
        let responders = live.saturating_sub(silent.len());
        if live + responders > rounds.progress {
            (rounds.progress, rounds.progress_at) = (live + responders, now.at);
        }
        let is_searching = !self.unmet_members(now).is_empty();
        let pending = if is_searching { live } else { silent.len() };
        let deadline = rounds.greeting_deadline(live, pending);
        if rounds.is_greeting && deadline <= now.at {
            rounds.is_greeting = false;
            self.silent_at_join.clone_from(&silent);
        }
        let required = if rounds.is_greeting { live } else { 1 };
        let elapsed = now.at.saturating_since(rounds.started_at);
        if responders >= required && !is_searching || live == 0 || elapsed >= SEARCH_MAX {
            self.introduction = Introduction::Done;
            return;
        }
        if is_due {
            rounds.next_at = now.at + (elapsed / 4).max(ROUND_INTERVAL_MIN);
            if rounds.is_greeting {
                rounds.next_at = rounds.next_at.min(deadline);
                if is_batched {
                    rounds.next_at = rounds.next_at.min(now.at + BATCH_INTERVAL_MAX);
                }
            }
            for index in 0..required.saturating_sub(responders).min(BATCH_MAX) {
                let peer = silent.swap_remove(self.rng.below(silent.len()));
                self.announce_to(peer, now);
                // Until one has responded, each response would list the whole mesh.
                if responders > 0 || index < WITNESSES {
                    self.horizon.query_now(peer);
                }
            }
            if is_searching {
                for _ in 0..(live / 2).clamp(SAMPLES_MIN, BATCH_MAX) {
                    let peer = self.spread.members()[self.rng.below(live)];
                    self.announce_to(peer, now);
                }
            }
            self.drain_members(now);
        }
        self.introduction = Introduction::Running(rounds);
    }

    fn announce_to(&mut self, peer: PeerId, now: Now) {
        if let Some(identity) = self.member(peer).cloned() {
            self.membership.announce(now.at, &identity);
        }
    }
}
