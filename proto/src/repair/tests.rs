//! Tests of peer selection, retry timing and the abandonment of unrecoverable ranges.

use super::*;
use crate::clock::hlc::Hlc;
use crate::id::{Boot, ClusterName, KeyHash, Namespace, Seq};
use crate::shards::ShardSet;
use crate::stream::LogConfig;
use crate::wire::batch::{Batch, BatchBuilder};
use crate::wire::record::Record;
use crate::wire::section::Head;

const LIVE: [PeerId; 4] = [PeerId(1), PeerId(2), PeerId(3), PeerId(4)];

fn origin() -> Origin {
    Origin { peer: PeerId(1), boot: Boot(1) }
}

fn at(ms: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(ms)
}

fn log() -> LogConfig {
    LogConfig::new(ClusterName::new("test").unwrap().key_hasher())
}

fn batch(first: u64) -> Batch {
    let mut builder = BatchBuilder::default();
    builder.push(&Record::key(&Namespace::new("a").unwrap(), KeyHash(first)), 1_000);
    builder.finish(Seq(first), Hlc(0))
}

/// Returns streams that have applied only record 3, and learned of head 5 from peer 3.
fn streams_with_gaps() -> Streams {
    let mut streams = Streams::new(Origin { peer: PeerId(9), boot: Boot(1) }, log());
    streams.finish_joining();
    streams.receive(origin(), batch(3), at(0)).unwrap();
    streams.hear(Head { origin: origin(), head: Seq(5), floor: Seq(1) }, PeerId(3), at(0)).unwrap();
    streams
}

/// Returns a generator whose first three draws below 100 are zero, which disables jitter.
fn no_jitter() -> Rng {
    Rng::new(0x0b0f_c5fa_ba3c_41a3)
}

fn request(
    repair: &mut Repair,
    streams: &Streams,
    live: &[PeerId],
    now: Instant,
) -> Option<Request> {
    repair.next_request(now, streams, live, &mut no_jitter())
}

#[test]
fn pull_goes_to_revealer_then_origin_then_any_peer() {
    let (mut repair, streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), Some(PeerId(3)), at(0), 0);
    assert_eq!(request(&mut repair, &streams, &LIVE, at(0)), None, "within the reorder window");
    let first = request(&mut repair, &streams, &LIVE, at(1)).unwrap();
    assert_eq!(first.to, PeerId(3));
    let ranges: Vec<_> = first.pull.ranges.iter().map(|r| (r.lo.0, r.hi.0)).collect();
    assert_eq!(ranges, [(1, 2), (4, 5)]);
    assert_eq!(request(&mut repair, &streams, &LIVE, at(2)), None, "one request at a time");
    assert_eq!(request(&mut repair, &streams, &LIVE, at(20)).unwrap().to, PeerId(1));
    assert!(request(&mut repair, &streams, &LIVE, at(200)).is_some());
    repair.check_invariants();
}

#[test]
fn pull_prefers_nearest_peer_to_origin() {
    let (mut repair, streams) = (Repair::default(), streams_with_gaps());
    for (peer, millis) in [(1, 1), (2, 5), (3, 1), (4, 2)] {
        repair.measured(PeerId(peer), Duration::from_millis(millis));
    }
    repair.want(origin(), Some(PeerId(3)), at(0), 0);
    let mut sent = Vec::new();
    for ms in 1..2_000 {
        sent.extend(request(&mut repair, &streams, &LIVE, at(ms)).map(|request| request.to.0));
    }
    assert_eq!(sent[..3], [3, 4, 1]);
    assert!(sent.len() > 3);
}

#[test]
fn reorder_window_grows_with_rtt_and_jitter() {
    let (mut repair, streams) = (Repair::default(), streams_with_gaps());
    let mut delay_micros = |percent| {
        repair.gaps.clear();
        repair.want(origin(), Some(PeerId(3)), at(0), percent);
        (0..100_000)
            .map(|micros| Instant::ZERO + Duration::from_micros(micros))
            .find(|&now| request(&mut repair, &streams, &LIVE, now).is_some())
            .unwrap()
            .as_nanos()
            / 1_000
    };
    assert_eq!([delay_micros(0), delay_micros(99)], [1_000, 1_495]);
    repair.measured(PeerId(3), Duration::from_millis(2));
    let mut delay_micros = |percent| {
        repair.gaps.clear();
        repair.want(origin(), Some(PeerId(3)), at(0), percent);
        repair.poll_timeout().unwrap().as_nanos() / 1_000
    };
    assert_eq!([delay_micros(0), delay_micros(99)], [4_000, 5_980]);
    repair.measured(PeerId(3), Duration::from_secs(60));
    repair.gaps.clear();
    repair.want(origin(), Some(PeerId(3)), at(0), 99);
    let longest = repair.poll_timeout().unwrap().saturating_since(at(0));
    assert_eq!(longest, Duration::from_micros(7_475), "the window is capped");
    // A clock that is being slewed runs up to a tenth slower.
    let repair_delay = crate::limits::BEACON_DELAYS[0] + longest;
    assert!(repair_delay / 9 * 10 <= Duration::from_millis(25), "{repair_delay:?}");
}

#[test]
fn every_fourth_failed_pull_requests_one_range() {
    let (mut repair, streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), Some(PeerId(3)), at(0), 0);
    let sent = (1..10_000).filter_map(|ms| request(&mut repair, &streams, &LIVE, at(ms)));
    let ranges: Vec<usize> = sent.map(|request| request.pull.ranges.len()).collect();
    assert_eq!(ranges[..8], [2, 2, 2, 1, 2, 2, 2, 1]);
}

#[test]
fn repair_ends_when_gap_is_filled() {
    let (mut repair, mut streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), Some(PeerId(3)), at(0), 0);
    let sent = request(&mut repair, &streams, &LIVE, at(1)).unwrap();
    for first in [1, 2, 4, 5] {
        streams.receive(origin(), batch(first), at(2)).unwrap();
    }
    let response = Pulled { nonce: sent.pull.nonce, gone: Vec::new(), absent: Vec::new() };
    assert!(respond(&mut repair, &streams, PeerId(3), &response, &LIVE, at(3)).is_none());
    assert_eq!(repair.open(), 0);
    assert_eq!(repair.round_trip(PeerId(3)), Duration::from_millis(2));
}

/// Delivers a response, runs any flush that it starts, and returns the flush's last part.
fn respond(
    repair: &mut Repair,
    streams: &Streams,
    from: PeerId,
    response: &Pulled,
    live: &[PeerId],
    now: Instant,
) -> Option<FlushPart> {
    repair.answered(from, response, streams, live, now, &mut no_jitter());
    let parts = || repair.next_flush(now + Duration::from_secs(9), &mut no_jitter());
    std::iter::from_fn(parts).last()
}

fn respond_gone(
    repair: &mut Repair,
    streams: &Streams,
    live: &[PeerId],
    now: &mut u64,
) -> (PeerId, Option<FlushPart>) {
    loop {
        *now += 1;
        if let Some(sent) = request(repair, streams, live, at(*now)) {
            let response =
                Pulled { nonce: sent.pull.nonce, gone: sent.pull.ranges, absent: Vec::new() };
            return (sent.to, respond(repair, streams, sent.to, &response, live, at(*now)));
        }
    }
}

fn lost_range(part: &FlushPart) -> (u64, u64) {
    assert!(part.ends);
    (part.range.lo.0, part.range.hi.0)
}

#[test]
fn witnesses_must_include_live_origin() {
    let (mut repair, streams, mut now) = (Repair::default(), streams_with_gaps(), 0);
    repair.want(origin(), None, at(0), 0);
    let mut sent = BTreeSet::new();
    let part = loop {
        let (peer, part) = respond_gone(&mut repair, &streams, &LIVE, &mut now);
        sent.insert(peer);
        if let Some(part) = part {
            break part;
        }
    };
    assert_eq!(sent.len(), 3);
    assert!(sent.contains(&PeerId(1)));
    assert_eq!(lost_range(&part), (1, 2));
    assert!(part.whole.is_everything());
}

#[test]
fn witness_summary_narrows_flush() {
    let (mut repair, streams, mut now) = (Repair::default(), streams_with_gaps(), 0);
    repair.want(origin(), None, at(0), 0);
    let mut touched = Touched::default();
    touched.add(&Namespace::new("a").unwrap(), &ShardSet::from_words([1, 0, 0, 0]));
    let part = loop {
        now += 1;
        let Some(sent) = request(&mut repair, &streams, &LIVE, at(now)) else { continue };
        let nonce = sent.pull.nonce;
        let gone = sent.pull.ranges;
        if sent.to == PeerId(3) {
            let summary = |nonce, range| Summary { nonce, range, touched: touched.clone() };
            repair.told(PeerId(2), summary(nonce, gone[0]));
            repair.told(PeerId(3), summary(nonce, gone[0]));
            repair.told(PeerId(3), summary(nonce + 1, gone[1]));
        }
        let response = Pulled { nonce, gone, absent: Vec::new() };
        if let Some(part) = respond(&mut repair, &streams, sent.to, &response, &LIVE, at(now)) {
            break part;
        }
    };
    assert_eq!(lost_range(&part), (1, 2));
    assert_eq!(part.whole, touched);
}

#[test]
fn flush_covers_only_range_reported_by_all_witnesses() {
    let (mut repair, streams, mut now) = (Repair::default(), streams_with_gaps(), 0);
    let live = [PeerId(2), PeerId(3), PeerId(4)];
    repair.want(origin(), None, at(0), 0);
    let part = loop {
        now += 1;
        let Some(sent) = request(&mut repair, &streams, &live, at(now)) else { continue };
        let hi = if sent.to == PeerId(4) { Seq(1) } else { Seq(2) };
        let gone = vec![StreamRange { origin: origin(), lo: Seq(1), hi }];
        let response = Pulled { nonce: sent.pull.nonce, gone, absent: Vec::new() };
        if let Some(part) = respond(&mut repair, &streams, sent.to, &response, &live, at(now)) {
            break part;
        }
    };
    assert_eq!(lost_range(&part), (1, 1), "peer 4 may have record 2");
}

#[test]
fn flush_needs_three_witnesses_when_origin_is_dead() {
    let (mut repair, streams, mut now) = (Repair::default(), streams_with_gaps(), 0);
    let live = [PeerId(2), PeerId(3), PeerId(4)];
    repair.want(origin(), None, at(0), 0);
    let mut sent = BTreeSet::new();
    for witness in 1..=3 {
        let (peer, part) = respond_gone(&mut repair, &streams, &live, &mut now);
        sent.insert(peer);
        assert_eq!(part.is_none(), witness < 3);
    }
    assert_eq!(sent.len(), 3, "each was asked once");
}

#[test]
fn repair_waits_when_no_peer_is_live() {
    let (mut repair, streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), None, at(0), 0);
    assert_eq!(request(&mut repair, &streams, &[], at(5)), None);
    assert_eq!(repair.open(), 1);
    assert!(repair.poll_timeout().unwrap() >= at(1_000));
}

/// Returns the time in milliseconds at which a range that every peer lacks is abandoned.
fn time_to_abandon_ms(streams: &Streams, live: &[PeerId]) -> u64 {
    let mut repair = Repair::default();
    repair.want(origin(), None, at(0), 0);
    let mut responses = (1..300_000).filter(|&ms| {
        let Some(sent) = request(&mut repair, streams, live, at(ms)) else { return false };
        let nonce = sent.pull.nonce;
        let response = Pulled { nonce, gone: Vec::new(), absent: sent.pull.ranges };
        respond(&mut repair, streams, sent.to, &response, live, at(ms)).is_some()
    });
    responses.next().expect("the range should be abandoned")
}

#[test]
fn absent_range_is_abandoned_after_partition_timeout() {
    let abandoned_at = time_to_abandon_ms(&streams_with_gaps(), &[PeerId(2), PeerId(3)]);
    assert!((120_000..130_000).contains(&abandoned_at), "after {abandoned_at} ms");
}

#[test]
fn absent_range_is_abandoned_sooner_when_origin_has_left() {
    let mut streams = streams_with_gaps();
    streams.review(at(0), |_| OriginState::Closed);
    for live in [&LIVE[..], &[PeerId(2), PeerId(3)]] {
        let abandoned_at = time_to_abandon_ms(&streams, live);
        assert!((30_000..40_000).contains(&abandoned_at), "after {abandoned_at} ms");
    }
}

#[test]
fn range_evicted_by_active_origin_is_abandoned_without_timeout() {
    let (mut repair, mut streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), None, at(0), 0);
    for ms in 1..5_000 {
        let head = Head { origin: origin(), head: Seq(5 + ms), floor: Seq(3) };
        streams.hear(head, PeerId(1), at(ms)).unwrap();
        let Some(sent) = request(&mut repair, &streams, &LIVE, at(ms)) else { continue };
        let (nonce, mut gone, mut absent) = (sent.pull.nonce, sent.pull.ranges, Vec::new());
        if sent.to != PeerId(1) {
            std::mem::swap(&mut gone, &mut absent);
        }
        let response = Pulled { nonce, gone, absent };
        if let Some(part) = respond(&mut repair, &streams, sent.to, &response, &LIVE, at(ms)) {
            assert_eq!(lost_range(&part), (1, 2));
            return;
        }
    }
    panic!("range not abandoned within five seconds");
}

#[test]
fn process_reusing_origin_name_is_an_ordinary_witness() {
    let (mut repair, mut streams) = (Repair::default(), streams_with_gaps());
    // The origin was declared down during a partition, and another process has taken its name.
    streams.review(at(0), |_| OriginState::Down);
    repair.want(origin(), None, at(0), 0);
    for ms in 1..5_000 {
        let Some(sent) = request(&mut repair, &streams, &LIVE, at(ms)) else { continue };
        let (nonce, mut gone, mut absent) = (sent.pull.nonce, sent.pull.ranges, Vec::new());
        if sent.to != PeerId(1) {
            std::mem::swap(&mut gone, &mut absent);
        }
        let response = Pulled { nonce, gone, absent };
        let part = respond(&mut repair, &streams, sent.to, &response, &LIVE, at(ms));
        assert!(part.is_none(), "abandoned after {ms} ms");
    }
}

#[test]
fn pull_retries_at_fixed_interval_then_backs_off() {
    let (mut repair, streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), Some(PeerId(3)), at(0), 0);
    let sent: Vec<u64> = (1..1_000)
        .filter(|&ms| request(&mut repair, &streams, &LIVE, at(ms)).is_some())
        .take(10)
        .collect();
    let intervals: Vec<u64> = sent.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(intervals, [5, 5, 5, 5, 5, 5, 5, 10, 20]);
}

#[test]
fn partial_response_counts_as_progress_but_new_gap_does_not() {
    let (mut repair, mut streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), Some(PeerId(3)), at(0), 0);
    let sent = request(&mut repair, &streams, &LIVE, at(1)).unwrap();
    let head = Head { origin: origin(), head: Seq(8), floor: Seq(1) };
    streams.hear(head, PeerId(3), at(2)).unwrap();
    let absent = sent.pull.ranges;
    let response = Pulled { nonce: sent.pull.nonce, gone: Vec::new(), absent };
    repair.answered(PeerId(3), &response, &streams, &LIVE, at(2), &mut no_jitter());
    assert_eq!(request(&mut repair, &streams, &LIVE, at(2)), None, "peer 3 made no progress");
    assert_eq!(request(&mut repair, &streams, &LIVE, at(3)).unwrap().to, PeerId(1));
    streams.receive(origin(), batch(2), at(4)).unwrap();
    let again = request(&mut repair, &streams, &LIVE, at(30)).unwrap();
    assert_ne!(again.to, PeerId(3), "peer 3 reported the range as absent");
    assert_eq!(repair.gaps[&origin()].tries, 0, "progress resets the retry count");
}

#[test]
fn witnesses_apply_only_to_their_range() {
    let (mut repair, streams, mut now) = (Repair::default(), streams_with_gaps(), 0);
    let live = [PeerId(2), PeerId(3), PeerId(4)];
    repair.want(origin(), None, at(0), 0);
    let part = loop {
        now += 1;
        let Some(sent) = request(&mut repair, &streams, &live, at(now)) else { continue };
        let [low, high] = sent.pull.ranges[..] else { panic!("expected two gaps") };
        let response = Pulled { nonce: sent.pull.nonce, gone: vec![low], absent: vec![high] };
        if let Some(part) = respond(&mut repair, &streams, sent.to, &response, &live, at(now)) {
            break part;
        }
    };
    assert_eq!(lost_range(&part), (1, 2), "the absent range may be in flight");
}

#[test]
fn new_gap_does_not_inherit_backoff() {
    let (mut repair, mut streams) = (Repair::default(), streams_with_gaps());
    repair.want(origin(), Some(PeerId(3)), at(0), 0);
    let mut now = 0;
    for _ in 0..10 {
        now += 2_000;
        assert!(request(&mut repair, &streams, &LIVE, at(now)).is_some());
    }
    for first in [1, 2, 4, 5] {
        streams.receive(origin(), batch(first), at(now)).unwrap();
    }
    repair.gap_closed(origin(), Instant::ZERO);
    streams
        .hear(Head { origin: origin(), head: Seq(6), floor: Seq(1) }, PeerId(3), at(now))
        .unwrap();
    repair.want(origin(), Some(PeerId(3)), at(now + 1), 0);
    let soon = request(&mut repair, &streams, &LIVE, at(now + 12)).unwrap();
    assert_eq!(soon.to, PeerId(3));
    repair.check_invariants();
}
