//! The kinds of fault that seeded runs inject, each with a test that no checker objects.

use std::ops::Range;

use weft::sim::{Draw, PeerAt};
use weft_test_support::seeds::long_sweep;

use super::cluster::Settings;
use super::run::Run;
use super::{millis, seconds};
use crate::config::Eviction;

/// The fixed seeds of each scenario.
const SEEDS: Range<u64> = 0..12;

/// Runs a workload under faults, and returns the run for checking.
pub(super) type Scenario = fn(Draw, Settings) -> Run;

/// No agent fails. New ones join, one of which loads slowly, and the wall clocks may disagree.
pub(super) fn joins(mut rng: Draw, mut settings: Settings) -> Run {
    settings.clock_skew = seconds(rng.within(0..3));
    let mut run = Run::new(rng, 1..4, settings);
    run.history.expects_success = true;
    run.degrade_network();
    for load_time in [seconds(6), seconds(0)] {
        run.cluster.settings.load_time = load_time;
        run.work_into_burst(0..500);
        run.cluster.start(run.cluster.sim.hosts());
    }
    run.settle();
    run.work_into_burst(0..500);
    run
}

/// Every agent restarts in turn, each as soon as the previous one is back. Then one leaves.
pub(super) fn rolling_restart(mut rng: Draw, mut settings: Settings) -> Run {
    settings.clock_skew = seconds(rng.within(0..3));
    let mut run = Run::new(rng, 2..4, settings);
    run.history.expects_success = true;
    run.degrade_network();
    let mut agents = run.cluster.by_role();
    run.rng.shuffle(&mut agents[1..]);
    for agent in agents {
        run.work_into_burst(0..200);
        leave(&mut run, agent);
        run.cluster.start(run.cluster.sim.host(agent));
        run.settle();
    }
    let agent = *run.rng.pick(&run.cluster.agents());
    leave(&mut run, agent);
    run
}

fn leave(run: &mut Run, agent: PeerAt) {
    run.cluster.leave(agent);
    run.work_until("the agent exits", |run| !run.cluster.sim.is_alive(agent));
}

/// The leader crashes once or twice, after its last packets have reached only some agents.
pub(super) fn leader_crashes(rng: Draw, settings: Settings) -> Run {
    let mut run = Run::new(rng, 3..5, settings);
    for _ in 0..run.rng.within(1..3) {
        run.degrade_network();
        run.work(0..1_500);
        let agents = run.settle();
        let leader = agents[0];
        for &other in &agents[1..] {
            run.cluster.cut(leader, other, run.rng.chance(0.5));
        }
        run.work_into_burst(0..200);
        run.record_failure(leader);
        run.cluster.crash(leader);
        run.cluster.sim.mend();
        // A supervisor may restart it before the others have noticed.
        run.work(0..5_000);
        run.cluster.start(run.cluster.sim.host(leader));
        run.settle();
    }
    run
}

/// The leader is suspended briefly, and then for so long that another agent takes over.
pub(super) fn leader_pauses(rng: Draw, settings: Settings) -> Run {
    let mut run = Run::new(rng, 2..4, settings);
    run.degrade_network();
    for is_long in [false, true] {
        let leader = run.settle()[0];
        run.work_into_burst(0..1_500);
        if run.rng.chance(0.8) {
            run.work_until("the leader is writing", |run| run.cluster.is_writing(leader));
        }
        run.record_failure(leader);
        run.cluster.sim.pause(leader, true);
        run.work(if is_long { 5_000..8_000 } else { 100..1_500 });
        run.cluster.sim.pause(leader, false);
        run.burst();
        run.work(200..500);
    }
    run
}

/// Command threads stall while their peers stay in the mesh, even during a change of leader.
pub(super) fn stalls(rng: Draw, settings: Settings) -> Run {
    let mut run = Run::new(rng, 3..5, settings);
    run.degrade_network();
    for is_leaving in [false, true] {
        let agents = run.settle();
        run.work_into_burst(0..300);
        let stalled = *run.rng.pick(&agents);
        run.cluster.stall(stalled, run.rng.time(millis(100)..seconds(2)));
        if is_leaving {
            leave(&mut run, agents[0]);
        }
        run.work(1_000..2_000);
    }
    run
}

/// The link between the leader and one agent fails, in one direction or both, while another joins.
pub(super) fn bad_link(rng: Draw, mut settings: Settings) -> Run {
    settings.config.max_staleness = Some(seconds(2));
    let mut run = Run::new(rng, 3..5, settings);
    run.work_into_burst(0..500);
    let agents = run.settle();
    let (outward, inward) = *run.rng.pick(&[(true, true), (true, false), (false, true)]);
    run.cluster.cut(agents[0], agents[1], outward);
    run.cluster.cut(agents[1], agents[0], inward);
    run.history.healthy = agents.iter().map(|&agent| (agent, run.cluster.now())).collect();
    run.work(0..2_000);
    run.cluster.start(run.cluster.sim.hosts());
    run.work_into_burst(4_000..7_000);
    run
}

/// In turn, each agent that does not lead hears nothing for longer than the staleness bound.
pub(super) fn deaf_agent(rng: Draw, mut settings: Settings) -> Run {
    settings.config.max_staleness = Some(seconds(1));
    settings.has_strict_horizon = true;
    let mut run = Run::new(rng, 2..4, settings);
    run.degrade_network();
    let agents = run.cluster.by_role();
    for &deaf in &agents[1..] {
        run.work(1_000..1_500);
        // Shorter than the failure detector's verdict, so there is never a second leader.
        run.cluster.cut_all_to(deaf, true);
        run.burst();
        run.work_into_burst(1_200..1_400);
        run.cluster.cut_all_to(deaf, false);
    }
    run
}

/// The first agent has no seeds, and restarts empty while it cannot reach the others.
pub(super) fn lone_founder(mut rng: Draw, mut settings: Settings) -> Run {
    (settings.has_seedless_founder, settings.clock_skew) = (true, seconds(rng.within(0..3)));
    let mut run = Run::new(rng, 2..4, settings);
    run.history.was_partitioned = true;
    run.work_into_burst(0..1_000);
    let agents = run.cluster.agents();
    leave(&mut run, agents[0]);
    run.cluster.isolate(&agents[1..]);
    run.history.lone_starter = Some(run.cluster.start(0));
    run.work_into_burst(2_000..5_000);
    run
}

/// An agent restarts from an old snapshot, perhaps with a wrong clock or without reaching the others.
pub(super) fn stale_restore(mut rng: Draw, mut settings: Settings) -> Run {
    settings.has_seedless_founder = rng.chance(0.5);
    let mut run = Run::new(rng, 2..4, settings);
    run.work_into_burst(500..4_000);
    let mut agents = run.cluster.agents();
    let agent = agents.swap_remove(run.rng.below(agents.len()));
    let snapshot = run.cluster.save(agent);
    run.work_into_burst(500..3_000);
    let is_alone = run.rng.chance(0.5);
    if run.rng.chance(0.5) {
        leave(&mut run, agent);
    } else {
        run.record_failure(agent);
        run.cluster.crash(agent);
    }
    run.work(0..4_000);
    if is_alone {
        run.cluster.isolate(&agents);
    }
    run.cluster.settings.snapshot = Some(snapshot.to_path_buf());
    run.cluster.settings.clock_skew = *run.rng.pick(&[0, 20, 7_200].map(seconds));
    let restored = run.cluster.start(run.cluster.sim.host(agent));
    (run.history.was_partitioned, run.history.lone_starter) =
        (is_alone, is_alone.then_some(restored));
    // An agent whose seeds are silent serves after ten seconds.
    run.work_into_burst(if is_alone { 11_000..14_000 } else { 0..3_000 });
    run
}

/// One agent is cut off for longer than sessions live. Its settings would evict most of the data.
pub(super) fn outcast(mut rng: Draw, mut settings: Settings) -> Run {
    settings.has_broker = rng.chance(0.3);
    let mut run = Run::new(rng, 2..4, settings);
    run.history.was_partitioned = true;
    let config = &mut run.cluster.settings.config;
    (config.max_memory, config.eviction) = (Some(1_000), Eviction::AllKeysLru);
    run.cluster.start(run.cluster.sim.hosts());
    let mut agents = run.settle();
    run.work_into_burst(0..500);
    let alone = agents.swap_remove(run.rng.below(agents.len()));
    run.cluster.isolate(&[alone]);
    run.work(8_000..12_000);
    run.history.healthy = agents.iter().map(|&agent| (agent, run.cluster.now())).collect();
    run
}

/// The agents split into two sides, which both keep writing.
pub(super) fn partition(rng: Draw, settings: Settings) -> Run {
    let mut run = Run::new(rng, 2..6, settings);
    run.history.was_partitioned = true;
    run.degrade_network();
    run.work_into_burst(0..500);
    let mut agents = run.cluster.agents();
    run.rng.shuffle(&mut agents);
    run.cluster.isolate(&agents[..agents.len() / 2]);
    run.work_into_burst(2_000..7_000);
    run
}

pub(super) fn seeds() -> Range<u64> {
    long_sweep(0..2, SEEDS)
}

fn assert_guarantees_hold(scenario: Scenario) {
    let failures = seeds().filter_map(|seed| {
        // A timeout panics, and its message lacks the seed.
        let run = || scenario(Draw::new(seed), Settings::default()).finish();
        match std::panic::catch_unwind(run) {
            Ok(violations) if violations.is_empty() => None,
            Ok(violations) => Some(format!("seed {seed}: {violations:#?}")),
            Err(_) => Some(format!("seed {seed} panicked")),
        }
    });
    let failures: Vec<_> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn joins_keep_the_guarantees() {
    assert_guarantees_hold(joins);
}

#[test]
fn rolling_restart_keeps_the_guarantees() {
    assert_guarantees_hold(rolling_restart);
}

#[test]
fn leader_crashes_keep_the_guarantees() {
    assert_guarantees_hold(leader_crashes);
}

#[test]
fn leader_pauses_keep_the_guarantees() {
    assert_guarantees_hold(leader_pauses);
}

#[test]
fn stalls_keep_the_guarantees() {
    assert_guarantees_hold(stalls);
}

#[test]
fn bad_link_keeps_the_guarantees() {
    assert_guarantees_hold(bad_link);
}

#[test]
fn deaf_agent_keeps_the_guarantees() {
    assert_guarantees_hold(deaf_agent);
}

#[test]
fn partition_heals_to_equal_data() {
    assert_guarantees_hold(partition);
}

#[test]
fn partition_with_seed_109_keeps_the_guarantees() {
    assert_eq!(partition(Draw::new(109), Settings::default()).finish(), [].into());
}

#[test]
fn lone_founder_keeps_the_guarantees() {
    assert_guarantees_hold(lone_founder);
}

#[test]
fn stale_restore_keeps_the_guarantees() {
    assert_guarantees_hold(stale_restore);
}

#[test]
fn outcast_keeps_the_guarantees() {
    assert_guarantees_hold(outcast);
}

#[test]
fn same_seed_gives_the_same_run() {
    let [a, b] = [(); 2].map(|()| joins(Draw::new(1), Settings::default()));
    assert!(a.history == b.history, "the clients saw different replies");
    assert_eq!(a.cluster.sim.totals(), b.cluster.sim.totals());
}
