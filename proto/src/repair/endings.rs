//! Garbage collection of ended streams, once every peer has their last record.
//!
//! A hash of the stream and the member selects one live collector per stream, so an ending costs
//! one message per peer instead of one per pair. The collector forgets the stream when all live
//! members, and all members that went down in the last [`LOST_MEMBER_AGE`], have reported the same
//! final sequence number. Other peers find out when they next report or advertise its head.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{Origin, PeerId, Seq};
use crate::limits::{
    ENDINGS_COLLECTED_MAX, ENDINGS_EVERY, ENDINGS_PER_TURN, LOST_MEMBER_AGE, LOST_MEMBERS_MAX,
};
use crate::time::Instant;

#[derive(Debug, Default)]
struct Reports {
    last_seq: Seq,
    reporters: BTreeSet<PeerId>,
}

/// The actions that result from one round of checking ended streams.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EndingTurn {
    /// The endings to report, by collector.
    pub reports: BTreeMap<PeerId, Vec<(Origin, Seq)>>,
    /// The streams that all members have completely, which can be forgotten.
    pub forget: Vec<Origin>,
}

/// The ending reports collected by this peer, and the down members that may return.
#[derive(Debug, Default)]
pub(crate) struct EndingReports {
    reports: BTreeMap<Origin, Reports>,
    down_since: BTreeMap<PeerId, Instant>,
    next_at: Instant,
    /// The index in the list of ended streams at which the next round starts reporting.
    cursor: usize,
}

/// Returns the peer that collects a stream's reports, chosen by rendezvous hashing.
fn collector(origin: Origin, own: PeerId, live: &[PeerId]) -> PeerId {
    let rank = |peer: PeerId| {
        let mixed = (origin.peer.0 ^ origin.boot.0.rotate_left(29) ^ peer.0.rotate_left(41))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ (mixed >> 32), peer)
    };
    live.iter().copied().fold(own, |best, peer| if rank(peer) < rank(best) { peer } else { best })
}

impl EndingReports {
    /// Records that a member was declared down and may return.
    pub(crate) fn lost(&mut self, peer: PeerId, now: Instant) {
        if self.down_since.len() >= LOST_MEMBERS_MAX {
            let oldest = self.down_since.iter().map(|(&peer, &at)| (at, peer)).min();
            if let Some((_, oldest)) = oldest {
                self.down_since.remove(&oldest);
            }
        }
        self.down_since.entry(peer).or_insert(now);
    }

    /// Records that a down member has returned, left or restarted. Returns when it went down.
    pub(crate) fn found(&mut self, peer: PeerId) -> Option<Instant> {
        self.down_since.remove(&peer)
    }

    /// Records a peer's report of a stream's final sequence number.
    pub(crate) fn reported(&mut self, from: PeerId, origin: Origin, last_seq: Seq) {
        let full = self.reports.len() >= ENDINGS_COLLECTED_MAX;
        if full && !self.reports.contains_key(&origin) {
            return;
        }
        let reports = self.reports.entry(origin).or_default();
        if reports.last_seq < last_seq {
            *reports = Reports { last_seq, reporters: BTreeSet::new() };
        }
        if reports.last_seq == last_seq {
            reports.reporters.insert(from);
        }
    }

    /// Runs a round of checking, if one is due. `ended` returns the locally ended streams.
    pub(crate) fn turn(
        &mut self,
        now: Instant,
        own: PeerId,
        live: &[PeerId],
        ended: impl FnOnce() -> Vec<(Origin, Seq)>,
    ) -> EndingTurn {
        let mut round = EndingTurn::default();
        if now < self.next_at {
            return round;
        }
        self.next_at = now + ENDINGS_EVERY;
        let ended = ended();
        self.reports.retain(|origin, _| ended.binary_search_by_key(origin, |s| s.0).is_ok());
        for &(origin, last_seq) in &ended {
            if self.is_reported_by_all(origin, last_seq, live, now) {
                round.forget.push(origin);
            }
        }
        let start = self.cursor % ended.len().max(1);
        let selected = ended.iter().cycle().skip(start).take(ended.len().min(ENDINGS_PER_TURN));
        for &(origin, last_seq) in selected.filter(|(origin, _)| !round.forget.contains(origin)) {
            let collector = collector(origin, own, live);
            if collector != own {
                round.reports.entry(collector).or_default().push((origin, last_seq));
            }
        }
        self.cursor = start + ENDINGS_PER_TURN;
        round
    }

    fn is_reported_by_all(
        &self,
        origin: Origin,
        last_seq: Seq,
        live: &[PeerId],
        now: Instant,
    ) -> bool {
        // Agreement needs at least one report.
        let Some(reports) = self.reports.get(&origin).filter(|r| r.last_seq == last_seq) else {
            return false;
        };
        let has_reported = |peer: &PeerId| reports.reporters.contains(peer);
        let may_return =
            |&(&peer, &at): &(&PeerId, &Instant)| peer != origin.peer && now < at + LOST_MEMBER_AGE;
        live.iter().all(has_reported)
            && self.down_since.iter().filter(may_return).all(|(peer, _)| has_reported(peer))
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(crate) fn check_invariants(&self) {
        assert!(
            self.reports.len() <= ENDINGS_COLLECTED_MAX
                && self.down_since.len() <= LOST_MEMBERS_MAX
        );
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::id::Boot;

    const LIVE: [PeerId; 3] = [PeerId(1), PeerId(2), PeerId(3)];

    /// Returns a stream whose collector is `PeerId(9)`.
    fn collected_origin() -> Origin {
        let mut origins = (1..).map(|n| Origin { peer: PeerId(100), boot: Boot(n) });
        origins.find(|&origin| collector(origin, PeerId(9), &LIVE) == PeerId(9)).unwrap()
    }

    fn run_round(
        reports: &mut EndingReports,
        at: u64,
        origin: Origin,
        last_seq: u64,
    ) -> EndingTurn {
        let now = Instant::ZERO + Duration::from_secs(at);
        reports.turn(now, PeerId(9), &LIVE, || vec![(origin, Seq(last_seq))])
    }

    #[test]
    fn stream_is_forgotten_when_all_live_peers_report_its_ending() {
        let (mut reports, origin) = (EndingReports::default(), collected_origin());
        for (at, peer) in [(10, 1), (20, 2), (30, 3)] {
            assert_eq!(run_round(&mut reports, at, origin, 5).forget, []);
            reports.reported(PeerId(peer), origin, Seq(5));
        }
        assert_eq!(
            run_round(&mut reports, 31, origin, 5),
            EndingTurn::default(),
            "the next round is not due"
        );
        assert_eq!(run_round(&mut reports, 40, origin, 5).forget, [origin]);
    }

    #[test]
    fn higher_ending_resets_reports() {
        let (mut reports, origin) = (EndingReports::default(), collected_origin());
        run_round(&mut reports, 1, origin, 5);
        for peer in 1..=3 {
            reports.reported(PeerId(peer), origin, Seq(if peer == 2 { 6 } else { 5 }));
        }
        assert_eq!(run_round(&mut reports, 10, origin, 5).forget, []);
        reports.reported(PeerId(1), origin, Seq(6));
        reports.reported(PeerId(3), origin, Seq(6));
        assert_eq!(run_round(&mut reports, 20, origin, 6).forget, [origin]);
    }

    #[test]
    fn collector_waits_a_day_for_down_members_except_the_origin() {
        let (mut reports, origin) = (EndingReports::default(), collected_origin());
        reports.lost(PeerId(50), Instant::ZERO);
        reports.lost(origin.peer, Instant::ZERO);
        let report = |reports: &mut EndingReports| {
            (1..=3).for_each(|peer| reports.reported(PeerId(peer), origin, Seq(5)));
        };
        report(&mut reports);
        assert_eq!(run_round(&mut reports, 10, origin, 5).forget, []);
        assert_eq!(run_round(&mut reports, LOST_MEMBER_AGE.as_secs(), origin, 5).forget, [origin]);
        report(&mut reports);
        reports.lost(PeerId(50), Instant::ZERO + LOST_MEMBER_AGE);
        assert_eq!(reports.found(PeerId(50)), Some(Instant::ZERO), "the first time is kept");
        let later = LOST_MEMBER_AGE.as_secs() + 10;
        assert_eq!(
            run_round(&mut reports, later, origin, 5).forget,
            [origin],
            "the member has returned"
        );
    }

    #[test]
    fn all_peers_choose_the_same_collector() {
        let peers = [PeerId(1), PeerId(2), PeerId(3), PeerId(9)];
        for boot in 1..50 {
            let origin = Origin { peer: PeerId(100), boot: Boot(boot) };
            let by_view = peers.map(|own| {
                let live: Vec<_> = peers.iter().copied().filter(|&peer| peer != own).collect();
                collector(origin, own, &live)
            });
            assert!(by_view.iter().all(|&chosen| chosen == by_view[0]));
        }
    }
}
