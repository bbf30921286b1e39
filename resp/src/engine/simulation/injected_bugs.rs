//! Disables one safeguard at a time, and expects a checker to object.

use weft::sim::Draw;

use super::checkers::Property;
use super::cluster::Settings;
use super::scenarios::{self, Scenario, seeds};
use crate::bugs::Bug;

/// Most bugs show with the first seed. The rest allow for changes that shift the random choices.
const SEEDS_MAX: u64 = 30;

#[track_caller]
fn assert_caught(scenario: Scenario, property: Property, bug: Bug) {
    let settings = Settings { bug: Some(bug), ..Settings::default() };
    let is_violated =
        |seed, settings| scenario(Draw::new(seed), settings).finish().contains_key(&property);
    let seed = (0..SEEDS_MAX).find(|&seed| is_violated(seed, settings.clone()));
    let seed = seed.unwrap_or_else(|| panic!("{property:?} held despite {bug:?}"));
    let needs_bug = seeds().contains(&seed) || !is_violated(seed, Settings::default());
    assert!(needs_bug, "seed {seed} violates {property:?} even without the bug");
}

#[test]
fn leading_before_loading_is_caught() {
    assert_caught(scenarios::joins, Property::Available, Bug::RanksWhileLoading);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn ignoring_a_pause_is_caught() {
    assert_caught(scenarios::leader_pauses, Property::Linearizable, Bug::IgnoresPauses);
}

#[test]
fn skipping_the_handover_is_caught() {
    assert_caught(scenarios::rolling_restart, Property::Available, Bug::SkipsHandover);
}

#[test]
fn responding_before_the_records_is_caught() {
    assert_caught(scenarios::joins, Property::ReadYourWrites, Bug::RespondsEarly);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn resending_after_an_unknown_outcome_is_caught() {
    assert_caught(scenarios::leader_crashes, Property::AtMostOnce, Bug::ResendsUnknown);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn ignoring_the_staleness_bound_is_caught() {
    assert_caught(scenarios::deaf_agent, Property::Fresh, Bug::IgnoresStaleness);
}

#[test]
fn ignoring_watches_is_caught() {
    assert_caught(scenarios::joins, Property::Linearizable, Bug::IgnoresWatches);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn reclaiming_during_a_partition_is_caught() {
    assert_caught(scenarios::outcast, Property::Durable, Bug::ReclaimsWhilePartitioned);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn evicting_by_one_agents_limit_is_caught() {
    assert_caught(scenarios::outcast, Property::Durable, Bug::TrustsOwnLimit);
}

#[test]
fn dropping_relayed_packets_is_caught() {
    assert_caught(scenarios::bad_link, Property::Available, Bug::DropsRelayed);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn reporting_a_handover_as_an_outage_is_caught() {
    assert_caught(scenarios::rolling_restart, Property::Healthy, Bug::ReportsBriefRefusals);
}
