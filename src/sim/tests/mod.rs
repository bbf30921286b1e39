//! Simulator tests: fixed seeds pass and replay exactly. `weft-sim plants` checks that injected
//! bugs are detected.

mod absences;
mod ack_events;
mod appended_snapshots;
mod audit;
mod backpressure;
mod batches;
mod broker_outages;
mod catching_up;
mod causal_losses;
mod checkpoints;
mod cut_links;
mod deadlines;
mod departed_writers;
mod deployments;
mod failure_detectors;
mod fleet;
#[cfg(feature = "regions")]
mod gateway_failover;
#[cfg(feature = "regions")]
mod gateways;
mod gathering;
mod health;
mod injected_bugs;
mod intents;
mod joining;
mod key_trace;
mod key_trace_routes;
mod leaving;
mod lifecycle;
mod lone_starters;
mod patches;
mod pruning;
mod repeats;
mod replicas;
pub(super) mod replicated;
mod resets;
mod restarts;
mod scenarios;
mod seeds;
mod siblings;
mod snapshots;
mod stale_values;
mod tiers;
mod waits;
mod watch;

use std::time::Duration;

use weft_test_support::seeds::{long_sweep, sweep};

use super::campaign::{self, Seeds};
use super::random_run::Plan;
use super::{Sim, scale};

#[test]
fn fixed_seeds_satisfy_all_invariants() {
    // One of these seeds restores a snapshot.
    const SEEDS: std::ops::Range<u64> = 14..23;
    let range = long_sweep(12..14, SEEDS);
    let runs = range.end - range.start;
    let seeds =
        Seeds { from: range.start, count: runs, most: None, threads: 1, until_failure: false };
    let results = campaign::run(&seeds, None, |_| {});
    assert_eq!(results.failed, []);
    assert_eq!((results.runs, results.lost, results.stale_fills), (runs, 0, 0));
    assert!(results.restored > 0 || range != SEEDS, "nothing was restored");
    assert_eq!((results.bound_violations, results.tokens_broken), (0, 0));
    assert!(results.horizon_lag_p99() < Duration::from_secs(1), "{:?}", results.horizon_lag_p99());
    assert!(results.published >= runs * 1_000);
    assert!(results.virtual_time >= runs as u32 * Duration::from_secs(30));
}

#[test]
fn fixed_causal_seeds_satisfy_all_invariants() {
    for seed in sweep(1..3) {
        let findings = super::random_run::play_causal(seed, None).findings;
        assert!(findings.is_empty(), "seed {seed}: {findings:#?}");
    }
}

#[cfg(feature = "linearizability")]
#[test]
fn fixed_strong_seeds_satisfy_all_invariants() {
    for seed in sweep(1..3) {
        let findings = super::strong::play(seed, None).findings;
        assert!(findings.is_empty(), "seed {seed}: {findings:#?}");
    }
}

#[cfg(feature = "regions")]
#[test]
fn fixed_region_seeds_satisfy_all_invariants() {
    use super::regions::{Planted, Size, play};
    for seed in long_sweep(1..3, 1..5) {
        let findings = play(seed, Planted::NONE, Size::Small);
        assert!(findings.is_empty(), "seed {seed}: {findings:#?}");
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn seed_replays_identically() {
    let outcome = campaign::play(3, None);
    assert_eq!(outcome, campaign::play(3, None));
    assert_ne!(outcome.trace, campaign::play(4, None).trace);
}

#[test]
fn plans_meet_minimum_peers_records_and_fault_kinds() {
    for seed in sweep(0..1_000) {
        let plan = Plan::new(seed);
        assert!(plan.peers >= 5 && plan.records >= 1_000 && plan.kinds().len() >= 3, "{plan:?}");
    }
}

#[test]
fn small_mesh_cost_is_repeatable_and_crash_is_detected_within_five_seconds() {
    let idle = scale::idle(5, 1);
    assert_eq!(idle, scale::idle(5, 1));
    assert!(idle.packets > 1.0 && idle.packets < 40.0, "{idle:?}");
    let counted: f64 = idle.kinds.iter().sum();
    assert!(
        (counted - idle.packets).abs() < 0.001,
        "packet kinds should add up to the total: {idle:?}"
    );
    assert!(idle.horizon_lag[1] < Duration::from_secs(1), "{idle:?}");
    assert!(idle.detection[1] < Duration::from_secs(5), "{idle:?}");
}

#[test]
fn public_api_can_partition_heal_and_crash_peers() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    sim.run_until("membership converges", Duration::from_secs(5), Sim::agree);
    let users = peers.map(|peer| sim.cache::<&str>(peer, "users"));
    assert!(users[2].reserve("ann").fill("old"));
    sim.split(&[0, 1], &[2], true);
    _ = users[0].begin_write("ann").try_now().unwrap().insert("new");
    sim.run_for(Duration::from_secs(20));
    assert_eq!(users[2].get("ann"), Some("old"), "partitioned peer should keep its value");
    assert_eq!(sim.node(peers[0]).live_members(), 1);
    sim.mend();
    sim.run_until("invalidation arrives", Duration::from_secs(40), |_| {
        users[2].get("ann").is_none()
    });
    sim.crash(peers[0]);
    sim.run_until("crash is detected", Duration::from_secs(10), Sim::agree);
}
