//! Disables one safeguard at a time, and expects a checker to object.

use weft::sim::Draw;

use super::checkers::Property;
use super::cluster::Settings;
use super::scenarios::{self, SEEDS, Scenario};
use crate::leader::InjectedBugs;

/// Most bugs show with the first seed. The rest allow for changes that shift the random choices.
const SEEDS_MAX: u64 = 30;

#[track_caller]
fn assert_caught(scenario: Scenario, property: Property, inject: fn(&mut InjectedBugs)) {
    let mut settings = Settings::default();
    inject(&mut settings.bugs);
    let is_violated =
        |seed, settings| scenario(Draw::new(seed), settings).finish().contains_key(&property);
    let seed = (0..SEEDS_MAX).find(|&seed| is_violated(seed, settings.clone()));
    let seed = seed.unwrap_or_else(|| panic!("{property:?} held despite {:?}", settings.bugs));
    let needs_bug = SEEDS.contains(&seed) || !is_violated(seed, Settings::default());
    assert!(needs_bug, "seed {seed} violates {property:?} even without the bug");
}

#[test]
fn leading_before_loading_is_caught() {
    assert_caught(scenarios::joins, Property::Available, |bugs| bugs.ranks_while_loading = true);
}

#[test]
fn ignoring_a_pause_is_caught() {
    assert_caught(scenarios::leader_pauses, Property::Linearizable, |bugs| {
        bugs.ignores_pauses = true
    });
}

#[test]
fn skipping_the_handover_is_caught() {
    assert_caught(scenarios::rolling_restart, Property::Available, |bugs| {
        bugs.skips_handover = true
    });
}

#[test]
fn responding_before_the_records_is_caught() {
    assert_caught(scenarios::joins, Property::ReadYourWrites, |bugs| bugs.responds_early = true);
}

#[test]
fn resending_after_an_unknown_outcome_is_caught() {
    assert_caught(scenarios::leader_crashes, Property::AtMostOnce, |bugs| {
        bugs.resends_unknown = true
    });
}

#[test]
fn ignoring_the_staleness_bound_is_caught() {
    assert_caught(scenarios::deaf_agent, Property::Fresh, |bugs| bugs.ignores_staleness = true);
}

#[test]
fn ignoring_watches_is_caught() {
    assert_caught(scenarios::joins, Property::Linearizable, |bugs| bugs.ignores_watches = true);
}

#[test]
fn reclaiming_during_a_partition_is_caught() {
    assert_caught(scenarios::outcast, Property::Durable, |bugs| {
        bugs.reclaims_while_partitioned = true
    });
}

#[test]
fn evicting_by_one_agents_limit_is_caught() {
    assert_caught(scenarios::outcast, Property::Durable, |bugs| bugs.trusts_own_limit = true);
}

#[test]
fn dropping_relayed_packets_is_caught() {
    assert_caught(scenarios::bad_link, Property::Available, |bugs| bugs.drops_relayed = true);
}
