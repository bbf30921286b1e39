//! Sweeps of the application, and searches for its injected bugs.

use std::sync::Arc;

use weft_test_support::seeds::long_sweep;

use super::plan::{Drill, Incident, MS, Moment, Operation, PEERS_MAX, Repeat, SECOND};
use super::schema::{Kind, Way};
use super::writes::Transaction;
use super::*;
use crate::sim::wake_flag::lock;

/// The number of seeds within which an injected bug must be detected.
const SEARCH_SEEDS: u64 = 200;

/// Reports all failed seeds, so that a long sweep need not be repeated for each.
fn assert_pass(seeds: impl Iterator<Item = u64>) {
    let failed = Vec::from_iter(seeds.filter(|&seed| {
        let findings = play(seed, None);
        findings.iter().for_each(|finding| println!("seed {seed}: {finding}"));
        !findings.is_empty()
    }));
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

#[test]
fn caches_follow_the_database_with_defaults() {
    assert_pass(long_sweep(0..12, 0..80).filter(|&seed| Plan::new(seed).repeat == Repeat::Unset));
}

#[test]
fn caches_follow_the_database_with_repeat_after() {
    assert_pass(long_sweep(0..12, 0..80).filter(|&seed| Plan::new(seed).repeat != Repeat::Unset));
}

#[test]
fn joiners_of_a_large_mesh_leave_nothing_stale() {
    assert_pass((0..).filter(|&seed| Plan::new(seed).peers == PEERS_MAX).take(1));
}

/// A read is refused one load, and the next is cancelled just before it would have returned.
#[test]
fn query_that_is_cancelled_late_is_not_one_of_a_reads_two_loads() {
    assert_eq!(check(Plan::new(102_186), None), [""; 0]);
}

/// One hedge is not needed after all, and another takes over from a `fetch`.
#[test]
fn hedge_that_ends_at_once_leaves_the_budget_to_other_keys() {
    for seed in [10_340, 11_607, 10_089] {
        assert_eq!(check(Plan::random(seed), None), [""; 0]);
    }
}

#[test]
fn refresh_keeps_the_attachments_of_the_entry_that_its_loader_saw() {
    for seed in [202, 432] {
        assert_eq!(check(Plan::without_costs(seed), None), [""; 0]);
    }
}

#[test]
fn derived_entry_is_not_taken_from_a_released_peer() {
    for seed in [0, 3] {
        let sharing = plan_for(StalenessBug::SharesAfterRepeat, seed);
        let plan = Plan { kinds: &[Kind::User, Kind::Page], has_released_peer: true, ..sharing };
        assert_eq!(check(plan, None), [""; 0]);
    }
}

#[test]
fn intent_that_its_only_acknowledger_has_evicted_is_still_published() {
    let plain = plan_for(StalenessBug::AnnouncesWithoutAck, 0);
    let log_age = Some(200 * MS);
    let mut fleet = Fleet::start(Plan { peers: 4, log_age, ..plain });
    let (context, services) = (Arc::clone(&fleet.context), Vec::from_iter(fleet.live().cloned()));
    fleet.stop_requests();
    fleet.run_for(SECOND);
    services[2].warm_up(0);
    lock(&context.checker).connected_since = None;
    fleet.sim.split(&[0, 1], &[2, 3], true);
    let writer = Arc::clone(&services[1]);
    services[1].mesh.runtime().spawn(async move { Transaction::run(&writer, Way::Write, 0).await });
    let has_committed = || lock(&context.checker).changes.iter().any(|it| it.lands.is_some());
    assert!(fleet.run_until(SECOND, has_committed));
    fleet.kill(&services[1]);
    fleet.run_for(3 * SECOND);
    assert!(services[2].peek(Kind::User, 0).is_some(), "the old value is still cached");
    fleet.settle();
    assert_eq!(fleet.findings(), [""; 0]);
}

#[test]
fn everyday_operations_reload_only_what_may_be_stale() {
    use Operation::{Absence, CutLink, Deployment, Restart};
    let findings = long_sweep(0..4, 0..16).flat_map(|seed| {
        let operation = [CutLink, Deployment, Restart, Absence][(seed % 4) as usize];
        check(Plan::without_costs(seed / 4 + 2).with_operation(operation), None)
    });
    assert_eq!(Vec::from_iter(findings), [""; 0]);
}

fn assert_drills_pass(drills: &[Drill]) {
    let plans = long_sweep(0..1, 0..8)
        .flat_map(|seed| drills.iter().map(move |&drill| Plan::for_drill(drill, seed)));
    let findings = Vec::from_iter(plans.flat_map(|plan| check(plan, None)));
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

#[test]
fn drill_of_writes_stays_within_its_queries() {
    assert_drills_pass(&[Drill::Writes, Drill::Overlap]);
}

#[test]
fn drill_of_a_crash_reloads_only_the_open_keys_in_time() {
    use Moment::{Begun, Committed, Dropped, Queued, Submitted};
    assert_drills_pass(&[Begun, Submitted, Dropped, Committed, Queued].map(Drill::Crash));
}

#[test]
fn drill_of_changing_members_keeps_the_intents() {
    assert_drills_pass(&[Drill::FalseVerdict, Drill::Replacement]);
}

/// The writer is a seed, and so learns of the first joiner before that has adopted its stream.
#[test]
fn drill_of_a_replacement_renews_intents_after_the_join() {
    assert_pass([100_395, 100_723].into_iter());
}

#[test]
fn drill_of_an_unpublished_commit_ends_fresh() {
    assert_drills_pass(&[Drill::HungWrite, Drill::Bypass]);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn drill_of_a_crash_needs_few_records_in_a_large_mesh() {
    let plan = Plan::for_drill(Drill::Crash(Moment::Committed), 0);
    assert_eq!(check(Plan { peers: 100, ..plan }, None), [""; 0]);
}

fn assert_incidents_pass(incidents: &[Incident], seeds: u64) {
    let plans = long_sweep(1..2, 0..seeds)
        .flat_map(|seed| incidents.iter().map(move |&it| Plan::for_incident(it, seed)));
    let findings = Vec::from_iter(plans.flat_map(|plan| check(plan, None)));
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

#[test]
fn incident_of_failed_writes_costs_little_more_than_in_a_plain_cache() {
    use Incident::{FailingWrites, Flood, Outage, Overflow};
    assert_incidents_pass(&[FailingWrites, Flood, Overflow, Outage], 6);
}

#[test]
fn incident_of_slow_loads_costs_little_more_than_in_a_plain_cache() {
    assert_incidents_pass(&[Incident::Stall, Incident::SlowQueries, Incident::Hang], 6);
}

#[test]
fn incident_of_late_commits_leaves_no_nested_entry_stale() {
    assert_incidents_pass(&[Incident::LateCommits], 16);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn seed_replays_exactly() {
    let totals = || run(Plan::new(1)).sim.totals();
    assert_eq!(totals(), totals());
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn every_injected_bug_is_detected() {
    for &(name, bug) in BUGS {
        // A change to the protocol can outdate these seeds, which only costs time.
        let known = match bug {
            StalenessBug::SharesAfterRepeat => 31,
            _ => 0,
        };
        let mut seeds = [known].into_iter().chain(0..SEARCH_SEEDS);
        let rule = match bug {
            StalenessBug::RepeatsEachDrop
            | StalenessBug::ForgetsSlowLoads
            | StalenessBug::HedgesEveryLoad => "queries:",
            StalenessBug::SharesOverflow => "entries lost:",
            StalenessBug::DoubtsRefusals => "failed reads:",
            StalenessBug::SharesUncommitted
            | StalenessBug::GuardIgnoresLoads
            | StalenessBug::TrustsOtherTasks
            | StalenessBug::KeepsPlainLoads
            | StalenessBug::CancelKeepsLoads => "uncommitted:",
            StalenessBug::AnnouncesWithoutAck
            | StalenessBug::BeginsUnannounced
            | StalenessBug::ResolvesEarly
            | StalenessBug::OnlyFirstRankPublishes
            | StalenessBug::VerdictResolves
            | StalenessBug::DropResolves
            | StalenessBug::SkipsJoiners => "killed writer:",
            StalenessBug::IntentsInvalidate
            | StalenessBug::IgnoresResolutions
            | StalenessBug::IgnoresOldestOpen
            | StalenessBug::ForgetsEarlyResolutions
            | StalenessBug::StrictByDefault
            | StalenessBug::AllLoadsPrivate => "loads:",
            StalenessBug::EveryHolderPublishes => "records:",
            StalenessBug::TrustsOpenWrites => "open write:",
            StalenessBug::NoDefaultRepeat => "healthy mesh:",
            StalenessBug::NeverExpires => "time to live:",
            _ => "",
        };
        let is_detected = |&seed: &u64| play(seed, Some(bug)).iter().any(|it| it.starts_with(rule));
        let seed = seeds.find(is_detected).expect(name);
        println!("{name} is detected by seed {seed}");
        assert_eq!(check(plan_for(bug, seed), None), [""; 0], "without {name}");
    }
}
