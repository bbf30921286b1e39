//! Seeded runs of transfers under faults, and of random commands on two sides of a partition.

use weft::sim::Draw;
use weft_test_support::seeds::long_sweep;

use super::super::checkers::{Property, Violations};
use super::super::cluster::Settings;
use super::super::scenarios::{self, Scenario};
use super::check_validity;
use super::healing::{LARGE, TYPES, diverge, fill};
use crate::bugs::Bug;

/// Most bugs show with the first seed. The rest allow for changes that shift the random choices.
const SEEDS_MAX: u64 = 10;
/// What each side may do to the key `$`. `@` is another key, and `#` an element.
const CONFLICTS: [&str; 12] = [
    "RENAME $ @",
    "RENAME $ @",
    "RENAME $ @",
    "SREM $ #",
    "HDEL $ #",
    "ZREM $ #",
    "LREM $ 0 #",
    "COPY $ @ REPLACE",
    "DEL $",
    "EXPIRE $ 9000",
    "SET $ #",
    "SADD $ #",
];

fn transfers(scenario: Scenario, seed: u64, bug: Option<Bug>) -> Violations {
    let settings = Settings { has_transfers: true, bug, ..Settings::default() };
    scenario(Draw::new(seed), settings).finish()
}

/// Two leaders change the same collections, of which some are large and the others nearly empty.
fn conflicts(seed: u64, bug: Option<Bug>) -> Option<(Property, String)> {
    const KEYS: usize = 32;
    let mut rng = Draw::new(seed);
    let setup = (0..KEYS).flat_map(|key| {
        fill(key % TYPES.len(), &format!("k{key}"), if key < KEYS / 4 { LARGE } else { 2 })
    });
    let sides = [0, 1].map(|side| {
        let command = |number| {
            let key = format!("k{}", rng.below(KEYS));
            let command = rng.pick(&CONFLICTS).replace('$', &key).replace('#', &side.to_string());
            command.replace('@', &format!("new{side}:{}", number % 50))
        };
        (0..2 * KEYS).map(command).collect::<Vec<_>>()
    });
    let settings = Settings { bug, ..Settings::default() };
    check_validity(&mut diverge(settings, &setup.collect::<Vec<_>>(), [&sides[0], &sides[1]]).0)
}

#[test]
fn transfers_keep_their_totals_at_the_limits() {
    let kinds = [scenarios::stalls, scenarios::rolling_restart, scenarios::leader_crashes];
    for seed in long_sweep(0..3, 0..12) {
        let violations = transfers(kinds[seed as usize % kinds.len()], seed, None);
        assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
    }
}

#[test]
fn conflicting_commands_heal_to_a_valid_database() {
    for seed in long_sweep(0..3, 0..12) {
        for bug in [None, Some(Bug::RenamesInPlace)] {
            assert_eq!(conflicts(seed, bug), None, "seed {seed}");
        }
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn skipping_the_rollback_is_caught() {
    assert!(
        transfers(scenarios::stalls, 0, Some(Bug::SkipsRollback)).contains_key(&Property::Atomic)
    );
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn sharing_a_collection_is_caught() {
    assert!((0..SEEDS_MAX).any(|seed| conflicts(seed, Some(Bug::SharesCollections)).is_some()));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn counting_an_empty_collection_is_caught() {
    assert!(
        (0..SEEDS_MAX).any(|seed| conflicts(seed, Some(Bug::CountsEmptyCollections)).is_some())
    );
}
