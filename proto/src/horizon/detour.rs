//! Obtains proofs through a third peer when a member does not answer (W-64).
//!
//! A peer whose aggregator is silent asks the other one. An aggregator that misses an origin asks
//! its *helpers*, the other aggregator and the standby, for its own part. A reply has one age for
//! the whole part, so a helper must not pass on what it has from the requester. It queries every
//! origin of the part, and a second request collects the result.
//!
//! All of these are ordinary queries, so they affect freshness but never correctness.

use std::collections::BTreeMap;

use super::Horizon;
use super::aggregators::{aggregators, helpers, part_of, period_for};
use super::bugs::Bugs;
use super::links::CHECKS_MAX;
use crate::id::{Origin, PeerId};
use crate::time::Instant;
use crate::wire::section::FreshnessQuery;

/// Steps are this fraction of the query interval apart, so a detour delays a proof by less than a
/// third of it.
const STEPS_PER_PERIOD: u32 = 10;

/// The steps of one round. The later ones run only while a query is unanswered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Accompanies the regular queries.
    Start,
    /// Queries overdue members again, which is enough after a lost packet.
    Retry,
    /// Makes the helpers query their part.
    Alert,
    /// Fetches the helpers' new proofs.
    Collect,
}

/// The progress of the current round.
#[derive(Debug, Default)]
pub(super) struct Detours {
    next: Option<(Step, Instant)>,
    /// The parts that the round's regular queries requested, by recipient.
    requested: BTreeMap<PeerId, u32>,
    bugs: Bugs,
}

impl Detours {
    pub(super) fn start_round(&mut self, requested: BTreeMap<PeerId, u32>, now: Instant) {
        (self.next, self.requested) = (Some((Step::Start, now)), requested);
    }
}

impl Horizon {
    pub(super) fn detour_deadline(&self) -> Option<Instant> {
        self.detours.next.filter(|_| self.links.awaits_any()).map(|(_, at)| at)
    }

    /// Runs the step that is due, and returns its recipients with the parts to request.
    pub(super) fn detours_due(&mut self, own: PeerId, now: Instant) -> Vec<(PeerId, u32)> {
        let Some((step, _)) = self.detours.next.filter(|&(_, at)| at <= now) else {
            return Vec::new();
        };
        let period = period_for(self.live.len());
        let interval = period / STEPS_PER_PERIOD;
        let next = match step {
            Step::Start => Some(Step::Retry),
            Step::Retry => Some(Step::Alert),
            Step::Alert => Some(Step::Collect),
            Step::Collect => None,
        };
        self.detours.next = next.map(|step| (step, now + interval));
        let overdue = self.links.overdue(interval, 2 * period, now);
        self.select_aggregators(own);
        let mut queries = Vec::from_iter(overdue.iter().filter_map(|&it| self.redirect(own, it)));
        if matches!(step, Step::Alert | Step::Collect) {
            queries.extend(self.requests_for_help(own, &overdue));
            return queries;
        }
        for &peer in overdue.iter().take(CHECKS_MAX) {
            queries.push((peer, 0));
            if step == Step::Start {
                self.count_witnessed_round(peer);
            }
        }
        queries
    }

    /// Moves this round's request from a silent aggregator to the other one.
    fn redirect(&mut self, own: PeerId, silent: PeerId) -> Option<(PeerId, u32)> {
        let wanted = self.detours.requested.remove(&silent)?;
        let mut pairs = self.aggregators.iter().enumerate();
        let (_, pair) =
            pairs.find(|(part, pair)| wanted & (1 << part) != 0 && pair.contains(&silent))?;
        pair.iter().find(|&&peer| peer != silent && peer != own).map(|&peer| (peer, wanted))
    }

    /// Returns the requests for the parts that this peer aggregates, if an origin is overdue.
    fn requests_for_help(&self, own: PeerId, overdue: &[PeerId]) -> Vec<(PeerId, u32)> {
        let mut requests = Vec::new();
        for (part, pair) in self.aggregators.iter().enumerate() {
            if pair.contains(&own) && overdue.iter().any(|&peer| self.is_in_part(peer, part)) {
                let others = helpers(part, *pair, own, &self.live).filter(|&peer| peer != own);
                requests.extend(others.map(|peer| (peer, 1 << part)));
            }
        }
        requests
    }

    /// Queries the origins of each part that one of its own aggregators requests from this helper.
    pub(super) fn help(&mut self, own: PeerId, from: PeerId, query: &FreshnessQuery, now: Instant) {
        if query.wanted == 0 {
            return;
        }
        self.select_aggregators(own);
        // Longer than a step, so that collecting the proofs does not renew them.
        let pause = period_for(self.live.len()) / STEPS_PER_PERIOD * 2;
        for (part, pair) in self.aggregators.iter().enumerate() {
            let is_asked = query.wanted & (1 << part) != 0 && pair.contains(&from);
            if !is_asked || !helpers(part, *pair, own, &self.live).any(|peer| peer == own) {
                continue;
            }
            for &peer in self.live.keys() {
                if self.is_in_part(peer, part) && self.links.is_idle(peer, pause, now) {
                    self.extra_queries.insert(peer);
                }
            }
            if self.detours.bugs.vouches_early() {
                self.tracked.values_mut().for_each(|it| it.latest = it.latest.max(Some(now)));
            }
        }
    }

    #[cfg(feature = "planted")]
    pub(crate) const fn vouch_early(&mut self) {
        self.detours.bugs.vouches_early = true;
    }

    pub(super) fn select_aggregators(&mut self, own: PeerId) {
        if self.aggregators.is_empty() {
            self.aggregators = aggregators(own, &self.live);
        }
    }

    fn is_in_part(&self, peer: PeerId, part: usize) -> bool {
        let parts = self.aggregators.len();
        self.live.get(&peer).is_some_and(|&boot| part_of(Origin { peer, boot }, parts) == part)
    }
}
