//! Runs the runner on simulated meshes, and tests the limits of its state machine.

mod checker;
mod world;

use std::time::Duration;

use self::world::{Coverage, World};
use super::bugs::Bug;
use super::change::Change;
use super::machine::{Machine, OnGap, Rules};
use super::target::{Accepts, Batch, Receipt, SinkInfo};

const SEEDS: u64 = 32;

#[test]
fn saved_cursor_never_covers_an_undelivered_record() {
    let mut coverage = Coverage::default();
    for seed in 0..SEEDS {
        assert_eq!(World::new(seed, None, &mut coverage).run(), Ok(()), "seed {seed}");
    }
    let Coverage { saves_with_two_active, crashes_in_flight, restarts_without_cursor, .. } =
        coverage;
    let counts = [saves_with_two_active, crashes_in_flight, restarts_without_cursor];
    let counts = [&counts[..], &[coverage.saves, coverage.missed, coverage.refusals]].concat();
    assert!(counts.iter().all(|&count| count >= 8), "{coverage:?}");
}

#[test]
fn crash_at_any_step_loses_nothing() {
    // The steps cover two saves of the cursor.
    for (seed, step) in (0..4).flat_map(|seed| (0..20).map(move |step| (seed, step))) {
        let result = World::new(seed, None, &mut Coverage::default()).run_with_crash(step);
        assert_eq!(result, Ok(()), "seed {seed}, crash at step {step}");
    }
}

/// An expected failure: the backlog is kept only in memory, and its loss is not reported as a gap.
#[test]
fn stopping_every_runner_loses_the_backlog() {
    let result = World::new(0, None, &mut Coverage::default()).run_with_shutdown();
    assert!(result.as_ref().is_err_and(|error| error.contains("undelivered record")), "{result:?}");
}

#[test]
fn checker_catches_injected_bugs() {
    for (bug, finding) in [
        (Bug::SavesBeforeDelivery, "undelivered record"),
        (Bug::StartsAtHeadWithoutCursor, "undelivered record"),
        (Bug::IgnoresFailures, "undelivered record"),
        (Bug::OmitsSecondDelete, "undelivered record"),
        (Bug::ElectsDeadCandidate, "the election chose 0 runners"),
        (Bug::IgnoresRivals, "the election chose 3 runners"),
    ] {
        let run = |seed| World::new(seed, Some(bug), &mut Coverage::default()).run().err();
        assert!((0..SEEDS).filter_map(run).any(|error| error.contains(finding)), "{bug:?}");
    }
}

fn machine(second_delete: Option<Duration>) -> Machine<()> {
    let sink = SinkInfo::new("model", Accepts::Keys);
    Machine::new(
        Rules { namespace: String::new(), sink, on_gap: OnGap::Alert, second_delete, bug: None },
        0,
    )
}

#[test]
fn backoff_doubles_and_retry_after_is_bounded() {
    let (mut machine, mut now) = (machine(None), Duration::ZERO);
    machine.handle_change(Change::Key(b"a".into()));
    machine.handle_cursor(());
    let mut delays = Vec::new();
    for requested in [0, 0, 0, 0, 0, 0, 0, 1, 30, u64::MAX] {
        let (batch, mut receipt) = (machine.poll_batch(now).unwrap(), Receipt::default());
        receipt.retry_after(Duration::from_secs(requested));
        machine.handle_attempt(now, batch, receipt, false);
        let deadline = machine.deadline().unwrap();
        assert_eq!(machine.poll_batch(deadline - Duration::from_millis(1)), None);
        delays.push((deadline - now).as_millis());
        now = deadline;
    }
    assert_eq!(delays, [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 30_000, 60_000]);
}

#[test]
fn batches_and_second_deletes_are_bounded_in_bytes() {
    const KEY_BYTES: usize = 60_000;
    let (mut machine, mut keys) = (machine(Some(Duration::from_secs(1))), 0_usize);
    while machine.has_capacity() {
        while machine.has_capacity() {
            keys += 1;
            machine.handle_change(Change::Key([&keys.to_be_bytes()[..], &[0; KEY_BYTES]].concat()));
        }
        machine.handle_cursor(());
        while let Some(batch) = machine.poll_batch(Duration::ZERO) {
            assert!(matches!(&batch, Batch::Keys(keys) if (keys.len() - 1) * KEY_BYTES < 1 << 20));
            machine.handle_attempt(Duration::ZERO, batch, Receipt::default(), true);
        }
        assert!(keys * KEY_BYTES < 66 << 20);
    }
    assert!(keys * KEY_BYTES > 63 << 20);
    assert_eq!((machine.pending(), machine.poll_save(Duration::ZERO)), (keys, None));
}
