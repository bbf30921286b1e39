//! Unit tests of the watermark: which responses advance it and which are ignored.

use super::*;
use crate::id::ClusterName;
use crate::limits::{LISTED_MAX, LOST_MEMBER_AGE};
use crate::shards::Touched;
use crate::stream::LogConfig;
use crate::wire::note::Priority;
use crate::wire::section::{Head, PartReply, StreamRange};

fn origin(peer: u64) -> Origin {
    Origin { peer: PeerId(peer), boot: Boot(1) }
}

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

/// Peer 1, joined to a mesh with peers 2 to `n`.
struct Harness {
    horizon: Horizon,
    streams: Streams,
}

impl Harness {
    fn new(n: u64, policy: Policy) -> Self {
        let hasher = ClusterName::new("test").unwrap().key_hasher();
        let mut streams = Streams::new(origin(1), LogConfig::new(hasher));
        streams.finish_joining();
        let mut horizon = Horizon::new(HorizonConfig { policy, ..HorizonConfig::default() });
        for peer in 2..=n {
            horizon.up(origin(peer), &streams, at(0));
        }
        Self { horizon, streams }
    }

    fn learn_head(&mut self, peer: u64, head: u64) {
        let head = Head { origin: origin(peer), head: Seq(head), floor: Seq(1) };
        self.streams.hear(head, PeerId(peer), at(0)).unwrap();
    }

    /// Starts a query round at `now`, and returns the queries by recipient.
    fn query(&mut self, now: Instant) -> BTreeMap<PeerId, FreshnessQuery> {
        self.horizon.next_query_at = Instant::ZERO;
        self.horizon.due(now, &self.streams, &mut Rng::new(1)).into_iter().collect()
    }

    fn reply(&mut self, from: u64, query: &FreshnessQuery, head: u64, age: u32, listed: Listed) {
        let parts = vec![PartReply { age, listed }];
        let reply = FreshnessReply { nonce: query.nonce, head: Seq(head), parts };
        self.horizon.answered(origin(from), reply, &self.streams, at(0));
    }

    fn list(&mut self, from: u64, query: &FreshnessQuery, class: Class, entries: &[(Origin, Seq)]) {
        let listing = Listing { nonce: query.nonce, part: 0, class, entries: entries.to_vec() };
        self.horizon.listed(origin(from), &listing, &self.streams, at(0));
    }

    fn proven(&mut self, now: Instant) -> Option<Instant> {
        self.horizon.dirty = true;
        self.horizon.reckon(&self.streams, now);
        self.horizon.check_invariants();
        self.horizon.view().proven
    }
}

/// Applies everything up to `head` of a peer's stream.
fn apply(harness: &mut Harness, peer: u64, head: u64) {
    let range = StreamRange { origin: origin(peer), lo: Seq(1), hi: Seq(head) };
    harness.streams.give_up(range, &Touched::everything(), at(0));
}

#[test]
fn proof_counts_from_query_time_once_head_is_applied() {
    let mut harness = Harness::new(2, Policy::Available);
    let queries = harness.query(at(1_000));
    harness.learn_head(2, 5);
    harness.reply(2, &queries[&PeerId(2)], 5, AGE_UNKNOWN, Listed::Same);
    assert_eq!(harness.proven(at(2_000)), None, "five records are not applied");
    apply(&mut harness, 2, 4);
    assert_eq!(harness.proven(at(2_100)), None, "one record is not applied");
    apply(&mut harness, 2, 5);
    assert_eq!(harness.proven(at(2_200)), Some(at(1_000)));
}

#[test]
fn relayed_proof_is_aged_with_clock_margin() {
    let mut harness = Harness::new(3, Policy::Available);
    let queries = harness.query(at(60_000));
    let query = &queries[&PeerId(2)];
    harness.reply(2, query, 0, 10_000_000, Listed::Same);
    let proven = harness.proven(at(61_000)).unwrap();
    let age = at(60_000).saturating_since(proven);
    assert!(age > Duration::from_millis(12_499) && age < Duration::from_millis(12_502), "{age:?}");
}

#[test]
fn reply_is_ignored_until_all_listings_arrive() {
    let mut harness = Harness::new(2, Policy::Available);
    let queries = harness.query(at(1_000));
    let query = &queries[&PeerId(2)];
    harness.reply(2, query, 0, 1, Listed::Entries([2, 1, 0]));
    assert_eq!(harness.proven(at(1_100)), None, "three entries are outstanding");
    harness.list(2, query, Class::Counted, &[(origin(1), Seq(0)), (origin(2), Seq(0))]);
    harness.list(2, query, Class::Counted, &[(origin(1), Seq(0)), (origin(2), Seq(0))]);
    assert_eq!(harness.proven(at(1_200)), None, "duplicate listings do not count");
    harness.list(2, query, Class::Excluded, &[(origin(9), Seq(0))]);
    assert_eq!(harness.proven(at(1_300)), None, "the excluded stream has no proof");
    assert_eq!(harness.horizon.view().held_by, Some(origin(9)));
    let _ = harness.proven(at(20_000));
    assert!(harness.horizon.view().excluded == 1 && harness.horizon.view().proven >= Some(at(999)));
}

#[test]
fn reply_is_ignored_if_listed_stream_is_untracked() {
    let mut harness = Harness::new(2, Policy::Available);
    let queries = harness.query(at(1_000));
    let query = &queries[&PeerId(2)];
    // `Streams` does not track peer 9, as if its table were full.
    harness.list(
        2,
        query,
        Class::Counted,
        &[(origin(1), Seq(0)), (origin(2), Seq(0)), (origin(9), Seq(7))],
    );
    harness.reply(2, query, 0, 1, Listed::Entries([3, 0, 0]));
    assert_eq!(harness.proven(at(1_100)), None);
    let truncated = &harness.query(at(2_000))[&PeerId(2)];
    harness.reply(2, truncated, 0, 1, Listed::Untold);
    assert_eq!(harness.proven(at(2_100)), None);
}

#[test]
fn untracked_stream_is_not_skipped_after_capacity_frees() {
    let mut harness = Harness::new(2, Policy::Available);
    // Closed, empty streams do not hold back the watermark, and are dropped after a while.
    for peer in 0..TRACKED_MAX as u64 {
        harness.horizon.learn(origin(1_000 + peer), at(0));
        harness.horizon.close(origin(1_000 + peer), Seq(0));
    }
    let queries = harness.query(at(1_000));
    let query = &queries[&PeerId(2)];
    let entries = [(origin(1), Seq(0)), (origin(2), Seq(0)), (origin(9), Seq(7))];
    harness.list(2, query, Class::Counted, &entries);
    harness.reply(2, query, 0, 1, Listed::Entries([3, 0, 0]));
    assert_eq!(harness.proven(at(1_100)), None, "the stream limit is exceeded");
    let later = at(2_000) + EMPTY_RETENTION;
    let _ = harness.proven(later);
    assert!(harness.horizon.tracked.len() < 10, "empty streams are dropped");
    assert_eq!(harness.proven(later + Duration::from_secs(1)), None, "peer 9 is still unknown");
}

#[test]
fn new_stream_inherits_no_watermark_while_others_are_excluded() {
    let mut harness = Harness::new(3, Policy::Available);
    let queries = harness.query(at(1_000));
    harness.reply(2, &queries[&PeerId(2)], 0, 1, Listed::Same);
    assert!(harness.proven(at(1_100)) > Some(at(999)));
    harness.horizon.down(PeerId(3), at(1_200));
    let queries = harness.query(at(10_000));
    harness.reply(2, &queries[&PeerId(2)], 0, AGE_UNKNOWN, Listed::Same);
    assert_eq!(harness.proven(at(10_100)), Some(at(10_000)), "peer 3 is excluded");
    // Peer 9 may have been partitioned with peer 3, and issued records that are unknown here.
    harness.horizon.up(origin(9), &harness.streams, at(10_200));
    let _ = harness.proven(at(10_300));
    assert_eq!(harness.horizon.view().excluded, 2, "peer 9 is excluded until caught up");
    let query = FreshnessQuery { nonce: 1, wanted: 1, streams: vec![0], heads: vec![0] };
    let (_, listings) = harness.horizon.answer(origin(2), &query, &harness.streams, at(10_400));
    let counted = listings.iter().filter(|listing| listing.class == Class::Counted);
    assert!(counted.flat_map(|listing| &listing.entries).all(|entry| entry.0 != origin(9)));
}

#[test]
fn reply_proves_nothing_for_stream_learned_after_query() {
    let mut harness = Harness::new(2, Policy::Strict);
    let queries = harness.query(at(1_000));
    harness.horizon.up(origin(3), &harness.streams, at(1_050));
    harness.reply(2, &queries[&PeerId(2)], 0, 1, Listed::Same);
    assert_eq!(harness.proven(at(1_100)), None);
    assert_eq!(harness.horizon.view().held_by, Some(origin(3)));
}

#[test]
fn unsolicited_replies_and_listings_are_ignored() {
    let mut harness = Harness::new(3, Policy::Available);
    let queries = harness.query(at(1_000));
    assert!(
        !harness.horizon.expects(PeerId(3), queries[&PeerId(2)].nonce),
        "the query went to peer 2"
    );
    harness.reply(3, &queries[&PeerId(2)], 0, 1, Listed::Same);
    assert_eq!(harness.proven(at(1_100)), None);
    let mut forged = queries[&PeerId(2)].clone();
    forged.nonce = 77;
    harness.reply(2, &forged, 0, 1, Listed::Same);
    let many: Vec<(Origin, Seq)> = (0..40).map(|n| (origin(100 + n), Seq(n))).collect();
    for _ in 0..1_000 {
        harness.list(2, &forged, Class::Counted, &many);
    }
    assert_eq!(harness.proven(at(1_200)), None);
}

#[test]
fn buffered_listings_are_bounded() {
    let mut harness = Harness::new(2, Policy::Available);
    let queries = harness.query(at(1_000));
    for round in 0_u64..100 {
        let entry = |n| (origin(1_000 + round * 40 + n), Seq(0));
        let many: Vec<(Origin, Seq)> = (0..40).map(entry).collect();
        harness.list(2, &queries[&PeerId(2)], Class::Excluded, &many);
    }
    harness.horizon.check_invariants();
    assert_eq!(harness.horizon.queries.buffered(), LISTED_MAX);
}

#[test]
fn live_member_cannot_be_closed_or_forgotten() {
    let mut harness = Harness::new(3, Policy::Strict);
    let queries = harness.query(at(900));
    harness.reply(2, &queries[&PeerId(2)], 0, 1, Listed::Same);
    harness.reply(3, &queries[&PeerId(3)], 0, 1, Listed::Same);
    assert_eq!(harness.proven(at(950)), Some(at(900)));
    let queries = harness.query(at(1_000));
    harness.list(2, &queries[&PeerId(2)], Class::Closed, &[(origin(3), Seq(0))]);
    assert_eq!(harness.horizon.forget(PeerId(3), &harness.streams), 0);
    let _ = harness.proven(at(1_100));
    assert_eq!(harness.horizon.view().counted, 2);
    harness.horizon.down(PeerId(3), at(1_200));
    assert_eq!(harness.horizon.forget(PeerId(3), &harness.streams), 1);
    let _ = harness.proven(at(1_300));
    assert_eq!(harness.horizon.view().counted, 1);
    let queries = harness.query(at(1_350));
    harness.reply(2, &queries[&PeerId(2)], 0, AGE_UNKNOWN, Listed::Same);
    assert_eq!(harness.proven(at(1_380)), Some(at(1_350)));
    // Peer 3 turns out to be alive, so the records that it issued while down must not be skipped.
    harness.horizon.up(origin(3), &harness.streams, at(1_400));
    let queries = harness.query(at(1_500));
    harness.reply(2, &queries[&PeerId(2)], 0, AGE_UNKNOWN, Listed::Same);
    assert_eq!(harness.proven(at(1_600)), Some(at(1_500)));
    assert_eq!(harness.horizon.view().excluded, 1, "peer 3 is excluded until caught up");
    harness.reply(3, &queries[&PeerId(3)], 0, AGE_UNKNOWN, Listed::Same);
    let _ = harness.proven(at(1_700));
    assert_eq!(harness.horizon.view().excluded, 0);
}

#[test]
fn watermark_from_before_joining_does_not_cover_new_members() {
    let hasher = ClusterName::new("test").unwrap().key_hasher();
    let streams = Streams::new(origin(1), LogConfig::new(hasher));
    let mut harness = Harness { horizon: Horizon::new(HorizonConfig::default()), streams };
    assert_eq!(harness.proven(at(5_000)), Some(at(5_000)));
    harness.horizon.up(origin(2), &harness.streams, at(5_001));
    harness.horizon.up(origin(3), &harness.streams, at(5_001));
    let query = FreshnessQuery { nonce: 1, wanted: 1, streams: vec![0], heads: vec![0] };
    let (reply, _) = harness.horizon.answer(origin(3), &query, &harness.streams, at(5_002));
    assert_eq!(reply.parts[0].age, AGE_UNKNOWN, "there is no proof for peer 2");
    harness.streams.finish_joining();
    assert_eq!(harness.proven(at(5_100)), Some(at(5_000)), "the watermark waits for both peers");
}

#[test]
fn closed_stream_stays_excluded_until_fully_applied() {
    let mut harness = Harness::new(3, Policy::Available);
    harness.horizon.down(PeerId(2), at(1_000));
    let queries = harness.query(at(9_000));
    harness.reply(3, &queries[&PeerId(3)], 0, 1, Listed::Same);
    let _ = harness.proven(at(9_100));
    let exclusion = |harness: &Harness| {
        (harness.horizon.leaves_out(origin(2), &harness.streams), harness.horizon.view().excluded)
    };
    assert_eq!(exclusion(&harness), (true, 1));
    // The farewell arrives through other peers, before the last records.
    harness.learn_head(2, 5);
    harness.horizon.close(origin(2), Seq(5));
    let _ = harness.proven(at(9_200));
    assert_eq!(exclusion(&harness), (true, 1));
    apply(&mut harness, 2, 5);
    let _ = harness.proven(at(9_300));
    assert_eq!(exclusion(&harness), (false, 0));
}

#[test]
fn down_member_is_excluded_for_a_day_then_dropped() {
    for (policy, left) in [(Policy::Available, 0), (Policy::Strict, 1)] {
        let mut harness = Harness::new(3, policy);
        harness.horizon.down(PeerId(2), at(1_000));
        let day = at(1_000) + LOST_MEMBER_AGE;
        let _ = harness.proven(day - Duration::from_secs(1));
        let view = harness.horizon.view();
        assert_eq!((view.excluded, view.counted), (1 - left, 1 + left), "{policy:?}");
        let _ = harness.proven(day);
        assert_eq!(harness.horizon.view().excluded, 0);
        let remembered = harness.horizon.tracked.contains_key(&origin(2));
        assert_eq!(usize::from(remembered), left, "{policy:?}: strict policy keeps the stream");
    }
}

#[test]
fn query_waits_for_earlier_records_despite_priority() {
    let mut replies = Replies::default();
    let query = FreshnessQuery { nonce: 1, wanted: 1, streams: vec![0], heads: vec![0] };
    replies.asked(origin(2), query);
    replies.queued(at(1), [2, 1]);
    // One record queued before the query and two after it, all of high priority.
    (0..3).for_each(|_| replies.took_one(Priority::High));
    assert!(!replies.are_ready() && replies.take_ready().is_none());
    replies.took_one(Priority::Normal);
    replies.queued(at(2), [3, 5]); // two more were queued
    assert!(!replies.are_ready());
    replies.took_one(Priority::Normal);
    let (measured_at, queries) = replies.take_ready().expect("all earlier records are published");
    assert_eq!((measured_at, queries.len()), (at(1), 1));
}
