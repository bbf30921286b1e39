//! Counters and events of failed acknowledgement waits: none is lost without being reported.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::replicated::finish;
use crate::mailbox::{AckEvent, AckEvents, AckLog};
use crate::ops::AckError;
use crate::sim::{PeerAt, Sim};

const SECOND: Duration = Duration::from_secs(1);
const WRITER: PeerAt = PeerAt(0);
const READER: PeerAt = PeerAt(1);

fn log(sim: &Sim) -> &AckLog {
    sim.processes[WRITER.0].registry.mailbox().ack_log()
}

fn count(sim: &Sim, outcome: &str) -> u64 {
    log(sim).counts().1.into_iter().find(|(name, _)| *name == outcome).expect("an outcome").1
}

fn drain(events: &mut AckEvents) -> Vec<AckEvent> {
    std::iter::from_fn(|| events.next().now_or_never()?).collect()
}

/// Pauses the only other peer, and lets `calls` acknowledged invalidations time out.
fn fail_calls(calls: u64) -> (Sim, AckEvents) {
    let mut sim = Sim::new(1);
    assert_eq!(["writer", "reader"].map(|name| sim.start(name)), [WRITER, READER]);
    sim.run_for(3 * SECOND);
    let (events, users) = (log(&sim).events(), sim.cache::<u8>(WRITER, "users"));
    sim.pause(READER, true);
    let call = |key: u64| users.invalidate(key.to_le_bytes()).acked(1).timeout(SECOND / 5);
    let mut waits: Vec<_> = (0..calls).map(|key| call(key).into_future()).collect();
    // Start the calls one at a time, so that each waits for its own sequence number.
    for wait in &mut waits {
        assert!(wait.now_or_never().is_none());
        sim.wake(WRITER);
        sim.run_for(Duration::from_micros(100));
    }
    let results = finish(&mut sim, WRITER, join_all(waits));
    assert!(results.iter().all(|result| matches!(result, Err(AckError::Unconfirmed { .. }))));
    assert_eq!(count(&sim, "unconfirmed"), calls);
    (sim, events)
}

#[test]
fn hundred_failed_waits_are_each_counted_and_reported_and_later_confirmed() {
    let (mut sim, mut events) = fail_calls(100);
    let boot = sim.node(WRITER).origin().boot.0;
    let unconfirmed = |seq| AckEvent::Unconfirmed { boot, seq, missing: vec!["reader".into()] };
    assert_eq!(drain(&mut events), Vec::from_iter((1..=100).map(unconfirmed)));

    sim.pause(READER, false);
    sim.run_for(5 * SECOND);
    let late = drain(&mut events).into_iter().map(|event| match event {
        AckEvent::Late { seq, peer, after, .. } if peer == "reader" && after >= SECOND / 5 => seq,
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(late), Vec::from_iter(1..=100));
    assert_eq!((count(&sim, "late"), count(&sim, "met")), (100, 0));
}

#[test]
fn slow_subscriber_learns_how_many_failed_waits_it_missed() {
    let (_sim, mut events) = fail_calls(1_100);
    let events = drain(&mut events);
    assert_eq!((&events[0], events.len() - 1), (&AckEvent::Lagged(76), 1_024));
    assert!(matches!(events[1], AckEvent::Unconfirmed { seq: 77, .. }), "{:?}", events[1]);
}
