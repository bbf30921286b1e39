//! Runs the runner on simulated meshes, and tests the limits of its state machine.

mod checker;
mod limits;
mod target;
mod world;

use weft_test_support::seeds::long_sweep;

use self::world::{Coverage, World};
use super::bugs::Bug;

const SEEDS: u64 = 32;

#[test]
fn saved_cursor_never_covers_an_undelivered_record() {
    let mut coverage = Coverage::default();
    let seeds = long_sweep(3..5, 0..SEEDS);
    for seed in seeds.clone() {
        assert_eq!(World::new(seed, None, &mut coverage).run(), Ok(()), "seed {seed}");
    }
    if seeds != (0..SEEDS) {
        return;
    }
    let Coverage { saves_with_two_active, crashes_in_flight, restarts_without_cursor, .. } =
        coverage;
    let counts = [saves_with_two_active, crashes_in_flight, restarts_without_cursor];
    let counts = [
        &counts[..],
        &[coverage.saves, coverage.missed, coverage.refusals, coverage.crashes_with_set_aside],
    ]
    .concat();
    assert!(counts.iter().all(|&count| count >= 8), "{coverage:?}");
}

#[test]
fn crash_at_any_step_loses_nothing() {
    // The steps cover two saves of the cursor.
    for (seed, step) in
        long_sweep(0..1, 0..4).flat_map(|seed| (0..20).map(move |step| (seed, step)))
    {
        let result = World::new(seed, None, &mut Coverage::default()).run_with_crash(step);
        assert_eq!(result, Ok(()), "seed {seed}, crash at step {step}");
    }
}

/// Checks that a scenario passes for each of `seeds`, and that the first reveals each of `bugs`.
fn check(seeds: &[u64], bugs: &[(Bug, &str)], run: impl Fn(World<'_>) -> Result<(), String>) {
    for &seed in seeds {
        assert_eq!(run(World::new(seed, None, &mut Coverage::default())), Ok(()), "seed {seed}");
    }
    for &(bug, finding) in bugs {
        let result = run(World::new(seeds[0], Some(bug), &mut Coverage::default()));
        assert!(result.as_ref().is_err_and(|it| it.contains(finding)), "{bug:?}: {result:?}");
    }
}

#[test]
fn backlog_survives_stopping_every_runner() {
    check(&[0, 1, 2, 3], &[(Bug::IgnoresFile, "no gap")], |world| world.run_with_shutdown());
}

#[test]
fn runners_that_stop_together_do_not_rely_on_each_other() {
    for (seed, has_directory) in [(0, true), (4, false), (5, false)] {
        let abandoned = World::new(seed, None, &mut Coverage::default()).run_with_abandoned_key();
        assert_eq!(abandoned.unwrap() == 0, has_directory, "seed {seed}");
    }
}

#[test]
fn candidate_with_another_target_warns_and_its_takeover_is_a_gap() {
    check(&[0, 5], &[], |world| world.run_with_other_target());
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn bad_key_blocks_no_other_and_outlives_every_candidate() {
    let bugs = [Bug::BlocksOnFailure, Bug::ForgetsSetAside].map(|bug| (bug, "undelivered record"));
    check(&[0, 1, 4, 5], &bugs, |world| world.run_with_bad_key());
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn deliveries_to_a_deposed_server_are_repeated_or_reported() {
    for crashes in [false, true] {
        let bugs = [(Bug::TrustsOldServer, "undelivered record")];
        check(&[0, 1, 2, 3], &bugs, |world| world.run_with_new_server(crashes));
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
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
