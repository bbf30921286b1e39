//! Scripted scenarios for watchers that catch up from a peer's log.

use std::time::Duration;

use weft_proto::id::Seq;
use weft_proto::node::RetirementConfig;
use weft_proto::stream::JOIN_PULL_RECORDS_MAX;

use crate::sim::{PeerAt, Sim, StartOptions};
use crate::watch::{
    FlushCause, FlushHistory, FlushedNamespace, Sequencer, Unpacker, WatchBatch, WatchEvent,
    WatchFilter, read_page,
};

const SECOND: Duration = Duration::from_secs(1);

/// A watcher that reads only from the log.
struct Reader {
    order: Sequencer,
    unpacker: Unpacker,
    /// The flushes of the watched peer.
    flushes: FlushHistory,
    pages: usize,
}

impl Reader {
    fn new(sim: &Sim, peer: PeerAt, filter: WatchFilter) -> Self {
        let hasher = sim.node(peer).config().cluster.key_hasher();
        let order = Sequencer::new(filter, &hasher);
        let flushes = FlushHistory::new(sim.node(peer).config().boot);
        Self { order, unpacker: Unpacker::new(hasher), flushes, pages: 0 }
    }

    /// Returns the next event, if the peer has one.
    fn next(&mut self, sim: &Sim, peer: PeerAt) -> Option<WatchEvent> {
        loop {
            if let Some(event) = self.order.next() {
                return Some(event);
            }
            let request = self.order.poll_request()?;
            self.pages += 1;
            let (node, now) = (sim.node(peer), sim.time_at(peer));
            self.order.handle_page(read_page(
                node,
                now,
                &mut self.unpacker,
                &self.flushes,
                request,
            ));
        }
    }
}

/// Returns incompressible bytes.
fn noise(len: usize) -> Vec<u8> {
    let mut state = 1_u32;
    let step = |_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    };
    (0..len).map(step).collect()
}

#[test]
fn resumed_watcher_sees_records_of_peer_that_joined_and_left() {
    let mut sim = Sim::new(1);
    let (a, b) = (sim.start("a"), sim.start("b"));
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);
    let mut reader = Reader::new(&sim, a, WatchFilter::all());
    assert_eq!(reader.next(&sim, a), None);
    let cursor = reader.order.cursor().unwrap().clone();

    let c = sim.start("c");
    sim.run_until("c joins", 10 * SECOND, Sim::agree);
    for _ in 0..3 {
        sim.publish(c, "news", "key", "gone soon").try_now().unwrap();
    }
    sim.run_for(SECOND);
    let origin = sim.node(c).origin();
    sim.leave(c);
    sim.run_until("stream of c is forgotten", 60 * SECOND, |sim| {
        sim.node(b).forgotten_streams().any(|(forgotten, ..)| forgotten == origin)
    });

    let mut reader = Reader::new(&sim, b, WatchFilter::all().after(cursor));
    for _ in 0..3 {
        // The records are still in the log.
        let Some(WatchEvent::Applied(record)) = reader.next(&sim, b) else {
            panic!("expected an applied event")
        };
        assert_eq!(record.peer, origin.peer.0);
    }
    assert_eq!(reader.next(&sim, b), None);
    // Much later, a cursor taken in the middle of a page is as valid as one from its end.
    sim.run_for(120 * SECOND);
    sim.publish(a, "news", "key", "one").try_now().unwrap();
    sim.publish(a, "news", "key", "two").try_now().unwrap();
    sim.run_for(SECOND);
    let of_a = sim.node(a).origin().peer.0;
    let is_of_a = |event: Option<WatchEvent>| matches!(event, Some(WatchEvent::Applied(record)) if record.peer == of_a);
    reader.order.handle_broadcast(WatchBatch::Lagged(1));
    assert!(is_of_a(reader.next(&sim, b)));
    let mid_page = reader.order.cursor().unwrap().clone();
    let mut reader = Reader::new(&sim, b, WatchFilter::all().after(mid_page));
    assert!(is_of_a(reader.next(&sim, b)));
    assert_eq!(reader.next(&sim, b), None);
    // A watcher that starts now has no gap for that stream.
    let mut reader = Reader::new(&sim, b, WatchFilter::all());
    assert_eq!(reader.next(&sim, b), None);
    reader.order.handle_broadcast(WatchBatch::Lagged(1));
    assert_eq!(reader.next(&sim, b), None);
}

#[test]
fn resuming_at_younger_peer_reports_flush() {
    let mut sim = Sim::new(5);
    let a = sim.start("a");
    sim.run_for(SECOND);
    let mut reader = Reader::new(&sim, a, WatchFilter::all());
    assert_eq!(reader.next(&sim, a), None);
    let cursor = reader.order.cursor().unwrap().clone();
    sim.run_for(SECOND);
    // b cannot know about peers that joined and left before it started.
    let b = sim.start("b");
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);

    let mut reader = Reader::new(&sim, b, WatchFilter::all().after(cursor.clone()));
    let Some(WatchEvent::Flushed(flushed)) = reader.next(&sim, b) else {
        panic!("expected a flush event")
    };
    assert_eq!((&flushed.cause, &flushed.namespaces), (&FlushCause::Joined, &None));
    assert_eq!(reader.next(&sim, b), None, "flush should be reported once");
    let cursor_of_b = reader.order.cursor().unwrap().clone();
    let mut reader = Reader::new(&sim, b, WatchFilter::all().after(cursor_of_b));
    assert_eq!(reader.next(&sim, b), None, "cursor is newer than b");
    let mut reader = Reader::new(&sim, a, WatchFilter::all().after(cursor));
    assert_eq!(reader.next(&sim, a), None, "a is older than the cursor");
}

#[test]
fn cursor_from_wall_clock_ahead_skips_no_stream() {
    let mut sim = Sim::new(7);
    let ahead = StartOptions { calendar_wrong: (3_600 * SECOND, false), ..StartOptions::new("a") };
    let (a, b) = (sim.start_with(ahead), sim.start("b"));
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);
    let write = |sim: &mut Sim, peer, namespace| {
        sim.publish(peer, namespace, "key", "").try_now().unwrap();
        sim.run_for(3 * SECOND);
    };
    write(&mut sim, b, "other");
    let mut reader = Reader::new(&sim, a, WatchFilter::all());
    assert_eq!(reader.next(&sim, a), None);
    let after = WatchFilter::namespace("news").after(reader.order.cursor().unwrap().clone());
    write(&mut sim, b, "other");

    let c = sim.start("c");
    sim.run_until("c joins", 10 * SECOND, Sim::agree);
    write(&mut sim, c, "news");
    let origin = sim.node(c).origin();
    sim.leave(c);
    sim.run_for(120 * SECOND);
    assert!(!sim.node(b).tracks(origin));
    write(&mut sim, b, "other");
    let younger = sim.start("d");
    sim.run_until("d joins", 10 * SECOND, Sim::agree);

    let mut reader = Reader::new(&sim, b, after.clone());
    let Some(WatchEvent::Applied(record)) = reader.next(&sim, b) else {
        panic!("expected an applied event")
    };
    assert_eq!((record.peer, reader.next(&sim, b)), (origin.peer.0, None));
    // A watcher that catches up from the beginning at `a` sees the record of `c` too.
    let cursor = "0".parse().unwrap();
    let first = Reader::new(&sim, a, WatchFilter::all().after(cursor)).next(&sim, a);
    assert!(matches!(first, Some(WatchEvent::Applied(record)) if record.peer == origin.peer.0));
    let event = Reader::new(&sim, younger, after).next(&sim, younger);
    assert!(matches!(event, Some(WatchEvent::Flushed(_))), "d started after c left: {event:?}");
}

#[test]
fn flushes_missed_by_slow_watcher_are_coalesced() {
    let mut sim = Sim::new(6);
    let a = sim.start("a");
    let mut reader = Reader::new(&sim, a, WatchFilter::all());
    assert_eq!(reader.next(&sim, a), None);
    let now = sim.time_at(a);
    let flush = |reader: &mut Reader| {
        let users = FlushedNamespace { name: "users".to_owned(), is_whole: true };
        reader.flushes.record(now, FlushCause::Away, Some(vec![users]), "away".to_owned())
    };
    // The channel overflows and drops one flush, and later two.
    let lost = flush(&mut reader);
    reader.order.handle_broadcast(WatchBatch::Lagged(1));
    assert_eq!(reader.next(&sim, a), Some(WatchEvent::Flushed(lost.clone())));
    reader.order.handle_broadcast(WatchBatch::Flushed(lost));
    assert_eq!(reader.next(&sim, a), None, "flush should not be repeated");
    flush(&mut reader);
    flush(&mut reader);
    reader.order.handle_broadcast(WatchBatch::Lagged(2));
    let Some(WatchEvent::Flushed(all)) = reader.next(&sim, a) else {
        panic!("expected a flush event")
    };
    assert_eq!((&all.cause, &all.namespaces), (&FlushCause::Away, &None));
    assert_eq!(reader.next(&sim, a), None);
}

#[test]
fn watcher_on_joiner_sees_only_new_records() {
    let mut sim = Sim::new(4);
    let (a, b) = (sim.start("a"), sim.start("b"));
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);
    let users = sim.cache::<u32>(a, "users");
    // More records than a joiner pulls.
    for n in 0..=JOIN_PULL_RECORDS_MAX {
        users.invalidate(n.to_le_bytes()).try_now().unwrap();
    }
    let origin = sim.node(a).origin();
    let all = JOIN_PULL_RECORDS_MAX + 1;
    sim.run_until("b has all records", 10 * SECOND, |sim| sim.node(b).held_of(origin).0 == all);

    let c = sim.start("c");
    let mut reader = Reader::new(&sim, c, WatchFilter::all());
    assert_eq!(reader.next(&sim, c), None);
    sim.run_until("c joins", 10 * SECOND, Sim::agree);
    assert_eq!(sim.node(c).held_of(origin).0, all);
    // Deliver the flush that completes the join.
    let (cause, reason) = (FlushCause::Joined, "joined".to_owned());
    let flushed = reader.flushes.record(sim.time_at(c), cause, None, reason);
    reader.order.handle_broadcast(WatchBatch::Flushed(flushed.clone()));
    assert_eq!(reader.next(&sim, c), Some(WatchEvent::Flushed(flushed)));
    assert_eq!(reader.next(&sim, c), None);
    users.invalidate("ann").try_now().unwrap();
    sim.run_for(SECOND);
    reader.order.handle_broadcast(WatchBatch::Lagged(1));
    let Some(WatchEvent::Applied(record)) = reader.next(&sim, c) else {
        panic!("expected an applied event")
    };
    assert_eq!((record.peer, record.seq), (origin.peer.0, all + 1));
}

#[test]
fn evicted_records_are_reported_as_gaps_in_order() {
    const MESSAGES: u64 = 40;
    let mut sim = Sim::new(2);
    let small = StartOptions { log_bytes: 1 << 20, ..StartOptions::new("b") };
    let (a, b) = (sim.start("a"), sim.start_with(small));
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);
    for _ in 0..MESSAGES {
        sim.publish(a, "news", "key", noise(60_000)).try_now().unwrap();
    }
    let origin = sim.node(a).origin();
    sim.run_until("b has all records", 30 * SECOND, |sim| {
        sim.node(b).held_of(origin).0 == MESSAGES
    });

    let beginning = "0".parse().unwrap();
    let mut reader = Reader::new(&sim, b, WatchFilter::namespace("news").after(beginning));
    let (mut last, mut retained) = (0, 0);
    while let Some(event) = reader.next(&sim, b) {
        match event {
            WatchEvent::Applied(record) => {
                assert_eq!((record.seq, record.key.as_deref()), (last + 1, Some(&b"key"[..])));
                assert!(record.message == Some(noise(60_000)));
                (last, retained) = (record.seq, retained + 1);
            }
            WatchEvent::Lagged { from, to, .. } => {
                assert_eq!(from, last + 1);
                assert!(sim.node(b).logged(origin, Seq(from), Seq(to)).next().is_none());
                last = to;
            }
            WatchEvent::Flushed(flushed) => panic!("{flushed:?}"),
        }
    }
    assert_eq!((last, retained), (MESSAGES, 17), "a 1 MiB log should retain 17 messages");
    assert!(reader.pages > 5, "{} pages", reader.pages);
}

#[test]
fn busy_stream_does_not_starve_others_during_catch_up() {
    let mut sim = Sim::new(3);
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);
    for _ in 0..40 {
        sim.publish(peers[0], "news", "busy", noise(60_000)).try_now().unwrap();
    }
    sim.publish(peers[1], "news", "quiet", "").try_now().unwrap();
    sim.run_for(10 * SECOND);
    let mut reader = Reader::new(&sim, peers[2], WatchFilter::all().after("0".parse().unwrap()));
    let is_quiet = |event: WatchEvent| matches!(event, WatchEvent::Applied(record) if record.key.as_deref() == Some(b"quiet"));
    while !reader.next(&sim, peers[2]).is_some_and(is_quiet) {
        assert!(reader.pages <= 3, "quiet stream should not wait for the busy one");
    }
}

/// Runs a peer that publishes one message and leaves, and waits until `at` has retired it.
fn visit(sim: &mut Sim, at: PeerAt) -> u64 {
    let visitor = sim.start(&format!("visitor-{}", sim.hosts()));
    sim.run_for(2 * SECOND);
    sim.publish(visitor, "news", "key", "").try_now().expect("the queue has room");
    let origin = sim.node(visitor).origin();
    sim.leave(visitor);
    sim.run_until("the visitor is retired", 20 * SECOND, |sim| {
        sim.node(at).marker(origin).is_some_and(|marker| marker.is_retired)
    });
    origin.peer.0
}

#[test]
fn cursor_of_partitioned_peer_skips_no_retired_stream() {
    for retirements_max in [1, 2] {
        let (mut sim, mut limits) = (Sim::new(9), RetirementConfig::default());
        limits.retirements_max = retirements_max;
        sim.set_retirement(limits);
        let (a, b) = (sim.start("a"), sim.start("b"));
        sim.run_until("membership converges", 10 * SECOND, Sim::agree);
        sim.split(&[1], &[0, 2, 3], true);
        sim.run_for(20 * SECOND);
        let [first, second] = [(); 2].map(|()| visit(&mut sim, a));
        sim.run_for(60 * SECOND);
        let mut reader = Reader::new(&sim, b, WatchFilter::all());
        assert_eq!(reader.next(&sim, b), None);
        let after = WatchFilter::all().after(reader.order.cursor().unwrap().clone());

        let mut reader = Reader::new(&sim, a, after);
        let events = std::iter::from_fn(|| reader.next(&sim, a)).map(|event| match event {
            WatchEvent::Applied(record) => Some(record.peer),
            WatchEvent::Lagged { origin, .. } if origin == "departed peers" => None,
            other => panic!("unexpected event: {other:?}"),
        });
        let mut events = Vec::from_iter(events);
        events.sort_by_key(|&peer| peer == Some(second));
        assert_eq!(events, [(retirements_max == 2).then_some(first), Some(second)]);
    }
}

#[test]
fn cursor_drops_retired_and_unknown_streams() {
    let mut sim = Sim::new(10);
    let (a, _) = (sim.start("a"), sim.start("b"));
    let old = (1..=300).fold(crate::Cursor::default(), |cursor, peer| cursor.with(peer, 1, 1));
    let mut reader = Reader::new(&sim, a, WatchFilter::all().after(old));
    for _ in 0..3 {
        visit(&mut sim, a);
    }
    assert_eq!(std::iter::from_fn(|| reader.next(&sim, a)).count(), 3);
    for _ in 0..2 {
        sim.run_for(601 * SECOND);
        reader.order.handle_broadcast(WatchBatch::Lagged(0));
        assert_eq!(reader.next(&sim, a), None);
    }
    let cursor = reader.order.cursor().unwrap().to_string();
    assert_eq!(cursor.matches('-').count(), 3, "two members and one retirement: {cursor}");
}
