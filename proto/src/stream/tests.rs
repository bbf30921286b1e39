//! Tests of applied positions, gaps, the log and fingerprints, some against simple models.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::clock::hlc::Hlc;
use crate::id::{Boot, ClusterName, KeyHash, Namespace};
use crate::limits::LOG_AGE_DEFAULT;
use crate::shards::shard_of;
use crate::wire::batch::{BatchBuilder, Records};
use crate::wire::record::Record;

fn origin(n: u64) -> Origin {
    Origin { peer: PeerId(n), boot: Boot(1) }
}

fn batch(first: u64, count: u64) -> Batch {
    let mut builder = BatchBuilder::default();
    let users = Namespace::new("users").unwrap();
    for n in 0..count {
        builder.push(&Record::key(&users, KeyHash(first + n)), 1 << 20);
    }
    builder.finish(Seq(first), Hlc(0))
}

fn log(bytes_max: usize) -> LogConfig {
    let hasher = ClusterName::new("test").unwrap().key_hasher();
    LogConfig { bytes_max, ..LogConfig::new(hasher) }
}

fn joined(log_bytes: usize) -> Streams {
    let mut streams = Streams::new(origin(0), log(log_bytes));
    assert!(!streams.finish_joining());
    streams
}

const NOW: Instant = Instant::ZERO;

proptest! {
    #[test]
    fn positions_and_gaps_match_set_model(
        events in prop::collection::vec((0_u64..3, 0_u64..30, any::<bool>()), 1..120),
    ) {
        // Batches of three records in any order, with duplicates and interleaved heads.
        let mut streams = joined(1 << 20);
        let mut model: BTreeMap<u64, (BTreeSet<u64>, u64)> = BTreeMap::new();
        for (peer, at, is_head) in events {
            let (received, head) = model.entry(peer + 1).or_default();
            let (first, last) = (at * 3 + 1, at * 3 + 3);
            if is_head {
                let reported = Head { origin: origin(peer + 1), head: Seq(last), floor: Seq(1) };
                let missing = streams.hear(reported, PeerId(9), NOW).unwrap();
                *head = last.max(*head);
                prop_assert_eq!(missing, (1..=*head).any(|n| !received.contains(&n)));
            } else {
                let fresh = streams.receive(origin(peer + 1), batch(first, 3), NOW).unwrap();
                prop_assert_eq!(fresh == Receipt::Fresh, !received.contains(&first));
                received.extend(first..=last);
                *head = last.max(*head);
            }
            streams.check_invariants();
        }
        for (peer, (received, head)) in model {
            let missing: BTreeSet<u64> =
                streams.missing(origin(peer), 1_000).into_iter().flat_map(|(lo, hi)| lo.0..=hi.0).collect();
            let expected: BTreeSet<u64> = (1..=head).filter(|n| !received.contains(n)).collect();
            prop_assert_eq!(missing, expected);
            let served: BTreeSet<u64> = streams
                .logged(origin(peer), Seq(1), Seq(head))
                .flat_map(|b| b.first.0..=b.last().0)
                .collect();
            prop_assert_eq!(served, received);
        }
    }
}

#[test]
fn log_respects_size_limit_and_reports_floor() {
    let mut streams = joined(10_000);
    for n in 0..100 {
        streams.issue(batch(n * 10 + 1, 10), NOW);
        streams.check_invariants();
    }
    let head = streams.own_head();
    assert_eq!(head.head, Seq(1_000));
    assert!(head.floor > Seq(500), "{head:?}");
    let served = streams.logged(origin(0), Seq(1), Seq(1_000)).next().unwrap().first;
    assert_eq!(served, head.floor);
}

#[test]
fn full_log_hashes_long_keys_before_evicting() {
    // 300 incompressible 2 kB keys, three times the log's capacity, alternating with hashed keys.
    let (mut streams, users) = (joined(200_000), Namespace::new("users").unwrap());
    let key = |n: u64| (0..2_000).map(|at| mix(n << 32 | at).to_le_bytes()[0]).collect::<Vec<u8>>();
    for n in 0..300 {
        let (mut builder, key) = (BatchBuilder::default(), key(n));
        builder.push(&Record { text: Some(&key), ..Record::key(&users, KeyHash(0)) }, 0);
        streams.issue(builder.finish(Seq(2 * n + 1), Hlc(0)), NOW);
        streams.issue(batch(2 * n + 2, 1), NOW);
    }
    streams.check_invariants();
    assert_eq!(streams.own_head().floor, Seq(1));
    assert_eq!(streams.logged(origin(0), Seq(1), Seq(600)).count(), 600, "no batch is evicted");
    let hasher = log(0).hasher;
    for (n, is_short) in [(0, true), (299, false)] {
        let number = Seq(2 * n + 1);
        let body = streams.logged(origin(0), number, number).next().unwrap().open().unwrap();
        body.for_each_run(|run| {
            assert_eq!(matches!(run.records, Records::Hashes(_)), is_short);
            run.records.for_each_hash(&hasher, |hash| assert_eq!(hash, hasher.hash(&key(n))));
        });
    }
}

#[test]
fn join_adopts_long_streams_and_pulls_short_ones() {
    let mut streams = Streams::new(origin(0), log(1 << 20));
    let long = Head { origin: origin(1), head: Seq(1_000_000), floor: Seq(1) };
    let short = Head { origin: origin(2), head: Seq(10), floor: Seq(1) };
    assert!(!streams.hear(long, PeerId(1), NOW).unwrap());
    assert!(streams.hear(short, PeerId(1), NOW).unwrap());
    assert_eq!(streams.marks(origin(1)).0, Seq(1_000_000));
    assert!(streams.finish_joining(), "skipped records must flush");
    let late = Head { origin: origin(3), head: Seq(1_000_000), floor: Seq(1) };
    assert!(streams.hear(late, PeerId(1), NOW).unwrap(), "later streams are pulled from the start");
    assert!(!streams.finish_joining());
}

#[test]
fn fingerprints_match_only_if_heads_match() {
    let (mut a, mut b) = (joined(1 << 20), joined(1 << 20));
    for peer in 1..50 {
        a.receive(origin(peer), batch(1, 3), NOW).unwrap();
        b.hear(Head { origin: origin(peer), head: Seq(3), floor: Seq(1) }, PeerId(7), NOW).unwrap();
    }
    assert_eq!(a.fingerprint(), b.fingerprint());
    a.receive(origin(5), batch(4, 1), NOW).unwrap();
    let differing: Vec<usize> =
        (0..DIGEST_BUCKETS).filter(|&i| a.fingerprint()[i] != b.fingerprint()[i]).collect();
    assert_eq!(differing, [bucket_of(origin(5))]);
    assert!(a.heads(|bucket| bucket == differing[0]).any(|head| head.origin == origin(5)));
}

#[test]
fn gap_limit_rejects_batches_but_advances_head() {
    let mut streams = joined(64 << 20);
    let mut refused = 0;
    for n in 0..2_000 {
        if streams.receive(origin(1), batch(n * 2 + 2, 1), NOW) == Err(DropReason::GapLimit) {
            refused += 1;
        }
    }
    assert_eq!(refused, 2_000 - GAPS_MAX);
    assert_eq!(streams.marks(origin(1)).1, Seq(4_000), "the head still advances");
    streams.check_invariants();
}

#[test]
fn log_summarises_batches_evicted_by_age_or_size() {
    let hash = |n: u64| KeyHash(n << 40 | n);
    let keyed = |first: u64| {
        let mut builder = BatchBuilder::default();
        let users = Namespace::new("users").unwrap();
        builder.push(&Record::key(&users, hash(first)), 1 << 20);
        builder.finish(Seq(first), Hlc(0))
    };
    let age = LogConfig::new(ClusterName::new("test").unwrap().key_hasher()).age_max;
    // A batch takes about 200 bytes, so the first log holds 1,000 and the second never fills.
    for (log_bytes, evicted_at) in [(200_000, NOW), (1 << 30, NOW + age)] {
        let mut streams = joined(log_bytes);
        for n in 1..=2_000 {
            streams.receive(origin(1), keyed(n), NOW).unwrap();
        }
        (0..9).for_each(|_| streams.expire(evicted_at));
        streams.check_invariants();
        let logged = |n| streams.logged(origin(1), Seq(n), Seq(n)).next().is_some();
        assert!(!logged(1) && logged(2_000) == (evicted_at == NOW));
        let (_, touched) = streams.summary(origin(1), Seq(3), Seq(4));
        let touched = touched.expect("a summary");
        let (_, shards) = touched.within().next().unwrap();
        assert!(shards.contains(shard_of(hash(3))) && shards.contains(shard_of(hash(4))));
    }
}

#[test]
fn abandoned_range_is_summarised() {
    let mut streams = joined(1 << 20);
    let head = Head { origin: origin(1), head: Seq(9), floor: Seq(1) };
    streams.hear(head, PeerId(1), NOW).unwrap();
    let mut touched = Touched::default();
    touched.add(&Namespace::new("a").unwrap(), &crate::shards::ShardSet::ALL);
    let range = StreamRange { origin: origin(1), lo: Seq(2), hi: Seq(5) };
    streams.give_up(range, &touched, NOW);
    assert_eq!(streams.missing(origin(1), 9), [(Seq(1), Seq(1)), (Seq(6), Seq(9))]);
    assert_eq!(streams.summary(origin(1), Seq(2), Seq(9)), (Seq(5), Some(touched)));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn stream_limit_evicts_oldest_inactive_stream_and_reports_loss() {
    let mut streams = joined(1 << 20);
    let at = |n: u64| NOW + std::time::Duration::from_secs(n);
    for peer in 1..STREAMS_MAX as u64 {
        let head = if peer == 7 { 9 } else { 1 };
        let reported = Head { origin: origin(peer), head: Seq(head), floor: Seq(1) };
        streams.receive(origin(peer), batch(1, 1), at(peer)).unwrap();
        streams.hear(reported, PeerId(1), at(peer)).unwrap();
    }
    let add_stream =
        |streams: &mut Streams, peer| streams.receive(origin(peer), batch(1, 1), at(peer));
    assert_eq!(
        add_stream(&mut streams, 100_000),
        Err(DropReason::StreamLimit),
        "all origins are live"
    );
    streams.review(at(20_000), |origin| {
        if origin.peer.0 < 9 { OriginState::Down } else { OriginState::Open }
    });
    for peer in 100_000..100_007 {
        assert_eq!(add_stream(&mut streams, peer), Ok(Receipt::Fresh));
        assert_eq!(streams.take_lost(), [], "complete streams are evicted first");
        streams.check_invariants();
    }
    assert_eq!(streams.forgotten(origin(1)), Some(Seq(1)));
    assert!(streams.is_duplicate(origin(1), Seq(1), Seq(1)));
    assert_eq!(add_stream(&mut streams, 100_007), Ok(Receipt::Fresh));
    let lost = StreamRange { origin: origin(7), lo: Seq(2), hi: Seq(9) };
    assert_eq!(streams.take_lost(), [lost]);
}

#[test]
fn forgotten_stream_reopens_only_for_higher_head() {
    let mut streams = joined(1 << 20);
    streams.receive(origin(1), batch(1, 9), NOW).unwrap();
    streams.forget(origin(1), NOW);
    streams.check_invariants();
    assert_eq!(streams.fingerprint(), joined(1 << 20).fingerprint());
    let logged = |streams: &Streams| streams.logged(origin(1), Seq(1), Seq(20)).count();
    assert_eq!(logged(&streams), 1, "batches stay available for pulls");
    let head = |n| Head { origin: origin(1), head: Seq(n), floor: Seq(1) };
    assert_eq!(streams.hear(head(9), PeerId(1), NOW), Ok(false));
    assert_eq!(streams.origin_state(origin(1)), None);
    assert_eq!(
        streams.applied_within(origin(1), Seq(1), Seq(20)).count(),
        9,
        "still counts as applied"
    );
    assert_eq!(streams.hear(head(11), PeerId(1), NOW), Ok(true));
    assert_eq!(streams.missing(origin(1), 9), [(Seq(10), Seq(11))]);
    assert_eq!(logged(&streams), 0, "reopening discards old batches");
    streams.check_invariants();
}

#[test]
fn forgotten_stream_batches_expire_normally() {
    let mut streams = joined(1 << 20);
    streams.receive(origin(1), batch(1, 9), NOW).unwrap();
    streams.forget(origin(1), NOW);
    streams.expire(NOW + LOG_AGE_DEFAULT);
    streams.check_invariants();
    assert_eq!(streams.log_bytes().0, 0);
    assert_eq!(streams.logged(origin(1), Seq(1), Seq(9)).count(), 0);
}

#[test]
fn saved_positions_never_regress_after_resume() {
    let (ended, silent) = (origin(1), origin(2));
    let before = Marks { applied: [(ended, Seq(3)), (silent, Seq(5))].into(), ..Marks::default() };
    let mut streams = Streams::new(origin(0), log(1 << 20));
    streams.resume(&before);
    let head = Head { origin: ended, head: Seq(6), floor: Seq(1) };
    assert_eq!(streams.hear(head, PeerId(9), NOW), Ok(true));
    assert_eq!(streams.missing(ended, 9), [(Seq(4), Seq(6))], "resumes from the saved position");
    assert_eq!(streams.marks(silent), (Seq(0), Seq(0)), "not tracked until a peer mentions it");
    streams.finish_joining();
    streams.receive(ended, batch(4, 3), NOW).unwrap();
    streams.forget(ended, NOW);
    let after = streams.marks_to_resume();
    assert_eq!(after.forgotten, [(ended, Seq(6))].into());
    assert_eq!(after.applied.get(&silent), Some(&Seq(5)));
    assert_eq!(after.applied.get(&ended), None);
}

#[test]
fn log_that_is_full_of_hashes_keeps_the_newest_keys() {
    let (mut streams, users) = (joined(200_000), Namespace::new("users").unwrap());
    let key = Vec::from_iter((0..2_000).map(|at| mix(at).to_le_bytes()[0]));
    for seq in 1..=3_000 {
        let mut builder = BatchBuilder::default();
        builder.push(&Record { text: Some(&key), ..Record::key(&users, KeyHash(0)) }, 0);
        streams.issue(builder.finish(Seq(seq), Hlc(0)), NOW);
    }
    streams.check_invariants();
    let logged = streams.logged(origin(0), Seq(1), Seq(3_000));
    assert!(logged.filter(|batch| batch.wire.len() > key.len()).count() >= 20);
}
