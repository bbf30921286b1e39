//! Mesh tests of retirement, under processes that keep coming and going.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_test_support::seeds::long_sweep;

use super::net::{Net, addr, config};
use super::{SECOND, origin, publish, wait_until_joined};
use crate::event::{FlushReason, NodeConfig};
use crate::horizon::Policy;
use crate::id::{KeyHash, Namespace, Origin, PeerName, Seq};
use crate::node::{RetirementBug, RetirementConfig};
use crate::rng::{Rng, mix};
use crate::time::Instant;
use crate::wire::record::Record;

const PRESUMED_AFTER: Duration = Duration::from_secs(100);

/// A mesh in which every process has a new name, and peers 0 to 2 start first.
struct Fleet {
    net: Net,
    limits: RetirementConfig,
    /// The last sequence number of each process that left with its records confirmed, and when.
    visitors: BTreeMap<Origin, (u64, Instant)>,
}

impl Fleet {
    fn new(seed: u64, configure: impl Fn(&mut RetirementConfig)) -> Self {
        let mut limits = RetirementConfig { presumed_after: PRESUMED_AFTER, ..Default::default() };
        configure(&mut limits);
        let mut fleet = Self { net: Net::new(seed), limits, visitors: BTreeMap::new() };
        for _ in 0..3 {
            fleet.start(0, |_| {});
        }
        wait_until_joined(&mut fleet.net);
        fleet
    }

    fn start(&mut self, seed: usize, configure: impl Fn(&mut NodeConfig)) -> usize {
        let index = self.net.peers.len();
        let mut config = config(index, index as u64 + 1);
        configure(&mut config);
        self.net.start(index, config, &[addr(seed)]);
        self.net.node(index).set_retirement(self.limits);
        index
    }

    fn join(&mut self, seed: usize, configure: impl Fn(&mut NodeConfig)) -> usize {
        let index = self.start(seed, configure);
        self.net.run_for(SECOND);
        index
    }

    fn leave(&mut self, index: usize) -> bool {
        let now = self.net.now();
        self.net.node(index).leave(now);
        self.net.drive(index);
        self.net.wait_until("left", 3 * SECOND, |net| net.peer(index).left.is_some());
        let is_confirmed = self.net.peer(index).left == Some(true);
        self.net.kill(index);
        is_confirmed
    }

    /// Runs a process that publishes and leaves, and cannot reach the peers in `absent`.
    fn visit(&mut self, seed: usize, records: u64, absent: &[usize]) -> Origin {
        self.net.set_partition(&[self.net.peers.len()], absent, true);
        let index = self.join(seed, |_| {});
        publish(&mut self.net, index, records);
        let origin = origin(&self.net, index);
        if self.leave(index) && records > 0 {
            self.visitors.insert(origin, (records, self.net.now));
        }
        origin
    }

    fn crash(&mut self, records: u64) -> Origin {
        let index = self.join(0, |_| {});
        publish(&mut self.net, index, records);
        self.net.run_for(SECOND);
        let origin = origin(&self.net, index);
        self.net.kill(index);
        origin
    }

    /// Lets 40 visitors pass while peer 2 is partitioned, and heals the partition.
    fn churn_without_peer_2(&mut self) {
        self.net.set_partition(&[2], &[0, 1], true);
        self.net.run_for(20 * SECOND);
        for _ in 0..40 {
            self.visit(0, 3, &[2]);
        }
        self.net.run_for(20 * SECOND);
        assert_eq!(self.listed(0), 4, "a partitioned member does not delay retirement");
        self.net.set_partition(&[2], &[0, 1], false);
        self.net.wait_until("healed", 60 * SECOND, Net::all_agree_on_members);
        self.net.run_for(10 * SECOND);
    }

    fn listed(&self, index: usize) -> usize {
        self.net.peer(index).node.retirement_view().listed
    }

    /// Returns `true` if a peer's driver has received the records of all visitors that left before.
    fn has_visitors(&self, index: usize, before: Instant) -> bool {
        let mut visitors = self.visitors.iter().filter(|(_, (_, at))| *at <= before);
        visitors.all(|(&origin, &(last, _))| self.net.peer(index).has_all(origin, last))
    }

    fn is_fresh(&self, index: usize) -> bool {
        self.net.horizon(index) > Some(self.net.now - 2 * SECOND)
    }
}

#[test]
fn joiner_replays_no_departed_stream_and_flushes_once() {
    let mut fleet = Fleet::new(1, |_| {});
    for records in [0, 1, 5_000].repeat(10) {
        fleet.visit(0, records, &[]);
    }
    fleet.net.run_for(10 * SECOND);
    let retirements = fleet.net.peer(0).node.retirements_applied();
    let joiner = fleet.join(0, |_| {});
    assert!(fleet.is_fresh(joiner));
    fleet.net.run_for(120 * SECOND);
    let peer = fleet.net.peer(joiner);
    assert_eq!((&peer.flushes[..], peer.applied.len()), (&[FlushReason::Joined][..], 0));
    for (&origin, &(last, _)) in &fleet.visitors {
        assert_eq!(peer.node.applied_of(origin), Seq(last), "tokens are still satisfied");
    }
    for index in 0..3 {
        assert_eq!(fleet.listed(index), 5, "four members and one retirement");
        assert_eq!(fleet.net.peer(index).flushes, []);
        assert_eq!(fleet.net.peer(index).node.retirements_applied(), retirements);
    }
}

#[test]
fn stream_shows_as_ended_before_it_is_retired() {
    let mut fleet = Fleet::new(9, |_| {});
    for _ in 0..4 {
        let gone = fleet.visit(0, 1, &[]);
        let has_ended =
            |net: &Net| net.peer(0).node.streams().any(|it| it.origin == gone && it.ended);
        fleet.net.wait_until("ended", 10 * SECOND, has_ended);
        fleet.net.run_for(SECOND / 2);
        assert!(has_ended(&fleet.net));
        fleet.net.run_for(5 * SECOND + SECOND / 3);
        assert_eq!(fleet.listed(0), 4, "three members and one retirement");
    }
}

#[test]
fn partitioned_peer_recovers_retired_streams() {
    for bug in [None, Some(RetirementBug::SkipsRecords)] {
        let mut fleet = Fleet::new(2, |limits| limits.bug = bug);
        fleet.churn_without_peer_2();
        assert_eq!(fleet.has_visitors(2, fleet.net.now), bug.is_none());
        assert_eq!((fleet.net.peer(2).flushes.len(), fleet.listed(2)), (0, 4));
    }
}

#[test]
fn peer_that_missed_more_retirements_than_are_kept_flushes_once() {
    let mut fleet = Fleet::new(3, |limits| limits.retirements_max = 4);
    fleet.visit(0, 1, &[]);
    fleet.net.run_for(10 * SECOND);
    fleet.churn_without_peer_2();
    assert!(fleet.net.peer(2).flushed.is_everything() && fleet.is_fresh(2));
    assert_eq!([0, 1, 2].map(|index| fleet.net.peer(index).flushes.len()), [0, 0, 1]);
    assert_eq!([0, 1, 2].map(|index| fleet.listed(index)), [4; 3]);
}

#[test]
fn crash_is_retired_on_time_although_every_peer_is_replaced() {
    for (records, bug) in [(0, None), (3, None), (3, Some(RetirementBug::RestartsTimers))] {
        let mut fleet = Fleet::new(5, |limits| limits.bug = bug);
        fleet.crash(records);
        let mut newest = 0;
        for _ in 0..8 {
            fleet.net.run_for(PRESUMED_AFTER / 6);
            newest = fleet.join(newest, |_| {});
            assert!(fleet.is_fresh(newest) || bug.is_some(), "a joiner needs no grace period");
            let oldest = fleet.net.live().next().unwrap();
            fleet.leave(oldest);
        }
        fleet.net.run_for(10 * SECOND);
        assert_eq!(fleet.net.peer(newest).node.horizon_view().excluded, usize::from(bug.is_some()));
    }
}

#[test]
fn strict_peer_awaits_a_presumed_origin_until_its_id_is_forgotten() {
    let strict = |config: &mut NodeConfig| config.horizon.policy = Policy::Strict;
    let mut fleet = Fleet::new(6, |_| {});
    let early = [fleet.join(0, strict), fleet.join(0, strict)];
    let crashed = fleet.crash(3);
    fleet.net.run_for(PRESUMED_AFTER + 20 * SECOND);
    let late = fleet.join(early[0], strict);
    fleet.net.run_for(5 * SECOND);
    assert_eq!((early.map(|it| fleet.is_fresh(it)), fleet.is_fresh(late)), ([false; 2], true));
    let (now, id) = (fleet.net.now(), PeerName::new(crashed.peer.to_string()).unwrap());
    assert_eq!(fleet.net.node(early[0]).forget_peer(now, &id), 1);
    fleet.net.run_for(70 * SECOND);
    assert_eq!(early.map(|it| fleet.is_fresh(it)), [true; 2]);
}

#[test]
fn joiner_learns_of_a_graceful_leave_although_its_seed_leaves_at_once() {
    for records in [0, 3] {
        let mut fleet = Fleet::new(10, |_| {});
        fleet.visit(0, records, &[]);
        fleet.leave(1);
        fleet.leave(2);
        let joiner = fleet.start(0, |config| config.horizon.policy = Policy::Strict);
        fleet.net.wait_until("joined", SECOND, |net| net.peer(joiner).node.joined());
        fleet.leave(0);
        fleet.net.run_for(20 * SECOND);
        let view = fleet.net.peer(joiner).node.horizon_view();
        assert_eq!((view.held_by, fleet.listed(joiner)), (None, 2), "itself and a retirement");
    }
}

#[test]
fn outdated_gossip_does_not_turn_a_graceful_leave_into_a_failure() {
    for wait in [1, 20] {
        let mut fleet = Fleet::new(11, |_| {});
        let visitor = fleet.join(0, |_| {});
        publish(&mut fleet.net, visitor, 3);
        let gone = origin(&fleet.net, visitor);
        let members = fleet.net.peer(0).node.members().map(|(identity, _)| identity.clone());
        let outdated = Vec::from_iter(members.filter(|it| it.origin() == gone));
        fleet.leave(visitor);
        fleet.net.run_for(wait * SECOND);
        let joiner = fleet.join(0, |config| config.horizon.policy = Policy::Strict);
        fleet.net.set_partition(&[joiner], &[0, 1, 2], true);
        let now = fleet.net.now();
        fleet.net.node(joiner).learn_members(now, outdated);
        fleet.net.drive(joiner);
        assert!(fleet.net.peer(joiner).node.may_publish(gone), "it counts as a member");
        fleet.net.run_for(60 * SECOND);
        assert!(!fleet.net.peer(joiner).node.may_publish(gone), "after {wait} s");
    }
}

#[test]
fn crashes_beyond_the_limit_are_retired_early_and_reported() {
    let mut fleet = Fleet::new(7, |limits| limits.unretired_max = 2);
    let crashed = [1, 2, 3].map(|records| {
        assert_eq!(fleet.net.peer(0).node.retirement_view().overflowed_at, None);
        let origin = fleet.crash(records);
        fleet.net.run_for(15 * SECOND);
        origin
    });
    assert!(fleet.net.peer(0).node.retirement_view().overflowed_at.is_some());
    assert_eq!(crashed.map(|it| fleet.net.peer(1).node.may_publish(it)), [false, true, true]);
}

#[test]
fn presumed_origins_reopen_their_streams_when_they_return() {
    let mut fleet = Fleet::new(8, |_| {});
    (0..3).for_each(|index| publish(&mut fleet.net, index, 5));
    fleet.net.run_for(SECOND);
    fleet.net.set_partition(&[2], &[0, 1], true);
    fleet.net.run_for(PRESUMED_AFTER + 30 * SECOND);
    assert_eq!([0, 2].map(|index| fleet.listed(index)), [3, 2]);
    (0..3).for_each(|index| publish(&mut fleet.net, index, 5));
    fleet.net.set_partition(&[2], &[0, 1], false);
    fleet.net.run_for(60 * SECOND);
    for (at, from) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        assert!(fleet.net.peer(at).has_all(origin(&fleet.net, from), 10) && fleet.is_fresh(at));
        assert_eq!(fleet.net.peer(at).flushes, []);
    }
}

/// Visits random sides of changing partitions under packet loss. Returns `true` if no complete
/// watermark ever passed a visitor whose records its peer had neither applied nor flushed.
fn watermarks_hold(seed: u64, bug: Option<RetirementBug>, extra_members: usize) -> bool {
    let mut fleet = Fleet::new(seed, |it| *it = RetirementConfig { bug, ..Default::default() });
    for _ in 0..extra_members {
        fleet.start(0, |_| {});
    }
    wait_until_joined(&mut fleet.net);
    let (mut rng, members) = (Rng::new(seed), Vec::from_iter(fleet.net.live()));
    fleet.net.links.loss_percent = rng.below(10);
    for _ in 0..3 {
        let (left, right) = members.split_at(1 + rng.below(2));
        fleet.net.set_partition(left, right, true);
        for _ in 0..2 + rng.below(6) {
            let (near, far) = if rng.below(2) == 0 { (left, right) } else { (right, left) };
            fleet.visit(near[0], 3, far);
            fleet.net.run_for(4 * SECOND);
        }
        fleet.net.set_partition(left, right, false);
        for _ in 0..4_000 {
            fleet.net.run_for(Duration::from_millis(5));
            let overstates = |&index: &usize| {
                let (peer, proven) = (fleet.net.peer(index), fleet.net.horizon(index));
                peer.node.horizon_view().excluded == 0
                    && peer.flushes.is_empty()
                    && proven.is_some_and(|proven| !fleet.has_visitors(index, proven))
            };
            if members.iter().any(overstates) {
                return false;
            }
        }
    }
    true
}

#[test]
fn watermark_never_passes_a_missed_retirement() {
    for seed in long_sweep(0..2, 0..12) {
        assert!(watermarks_hold(seed, None, 2), "seed {seed}");
    }
    assert!(watermarks_hold(12, None, 32), "with proofs in four parts");
    assert!((0..12).any(|seed| !watermarks_hold(seed, Some(RetirementBug::SkipsRecords), 2)));
}

#[test]
fn chain_of_joiners_does_not_offer_records_that_their_origin_has_evicted() {
    let mut fleet = Fleet::new(1, |_| {});
    let short_log = |config: &mut NodeConfig| config.log_age = 80 * SECOND;
    let elder = fleet.join(0, short_log);
    (0..3).for_each(|index| _ = fleet.leave(index));
    publish(&mut fleet.net, elder, 3);
    for round in 0..40 {
        let joiner = fleet.join(elder + round, short_log);
        fleet.net.run_for(3 * SECOND);
        let peer = fleet.net.peer(joiner);
        assert!(peer.flushes.len() <= 1, "{:?}", peer.flushes);
        assert!(round < 20 || peer.applied.is_empty(), "joiner {round} has replayed old records");
        if round >= 5 {
            fleet.leave(joiner - 5);
        }
    }
}

#[test]
fn joiner_replays_a_live_stream_only_if_its_records_are_small() {
    for (len, is_replayed) in [(100, true), (900, false)] {
        let mut fleet = Fleet::new(1, |_| {});
        let users = Namespace::new("users").unwrap();
        for number in 0..200 {
            // Random bytes do not compress.
            let text = Vec::from_iter((0..len).map(|at| mix(number * len + at).to_le_bytes()[0]));
            let record = Record { text: Some(&text), ..Record::key(&users, KeyHash(0)) };
            let now = fleet.net.now_at(0);
            fleet.net.node(0).publish(now, &record);
            fleet.net.record_issue(0);
            fleet.net.drive(0);
            fleet.net.run_for(SECOND / 100);
        }
        fleet.net.run_for(5 * SECOND);
        let joiner = fleet.join(0, |_| {});
        fleet.net.run_for(3 * SECOND);
        let peer = fleet.net.peer(joiner);
        let expected = if is_replayed { (false, 0) } else { (true, 1) };
        assert_eq!((peer.applied.is_empty(), peer.flushes.len()), expected, "{len} bytes");
    }
}

#[test]
fn short_lived_joiners_flush_once_although_the_tables_are_full() {
    let mut failures = Vec::new();
    for seed in long_sweep(0..1, 0..4) {
        let mut fleet = Fleet::new(seed, |it| (it.retirements_max, it.markers_max) = (3, 48));
        // Sections overtake each other, as between the processes of a busy host.
        fleet.net.links.jitter = Duration::from_millis(20);
        for _ in 0..200 {
            let seeds = Vec::from_iter(fleet.net.live().map(addr));
            let (joiner, now) = (fleet.start(0, |_| {}), fleet.net.now());
            fleet.net.node(joiner).set_seeds(now, seeds);
            fleet.net.drive(joiner);
            fleet.net.wait_until("joined", 5 * SECOND, |net| net.peer(joiner).node.joined());
            publish(&mut fleet.net, joiner, 1);
            let mut flushes = fleet.net.live().flat_map(|it| fleet.net.peer(it).flushes.clone());
            if let Some(flush) = flushes.find(|it| *it != FlushReason::Joined) {
                failures.push((seed, joiner, flush));
                break;
            }
            drop(flushes);
            if joiner >= 7 {
                fleet.leave(joiner - 4);
            }
        }
    }
    assert_eq!(failures, []);
}

#[test]
fn join_waits_for_its_own_response_whatever_other_members_send() {
    let mut net = Net::new(1);
    net.start(0, config(0, 1), &[addr(1)]);
    let (now, [asked, other]) = (net.now(), [1, 2].map(crate::id::PeerId));
    let node = net.node(0);
    node.on_join_response(now, other, None);
    node.on_join_response(now, asked, Some((1, false)));
    assert!(!node.streams.joined(), "a section with markers is still missing");
    node.on_join_response(now, asked, None);
    assert!(node.streams.joined());
}
