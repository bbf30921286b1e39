//! Concurrent writers that trigger eviction.

use std::sync::Arc;

use shuttle::thread;

use crate::explore::{ANN, BOB, CAT, DAN, explore, get, store, write};

/// The store's weight limit. An entry's weight equals its version.
const WEIGHT_MAX: u64 = 10;

#[test]
fn concurrent_writers_restore_the_weight_limit() {
    explore(|| {
        let store = store(|settings| {
            settings.capacity = 16;
            settings.weigher = Some((Arc::new(|_, value| value.weight()), WEIGHT_MAX));
        });
        write(&store, ANN, 4);
        write(&store, DAN, 4);
        thread::scope(|scope| {
            for (one, other) in [(BOB, CAT), (DAN, ANN)] {
                let store = &store;
                scope.spawn(move || {
                    write(store, one, 6);
                    write(store, other, 5);
                    let weight = store.stats().weight;
                    assert!(
                        weight <= WEIGHT_MAX + 6,
                        "weight {weight} exceeds the limit by more than one write"
                    );
                });
            }
            scope.spawn(|| store.remove(ANN.hash));
        });
        let cached_weight: u64 =
            [ANN, BOB, CAT, DAN].iter().filter_map(|&key| get(&store, key)).sum();
        assert_eq!(
            store.stats().weight,
            cached_weight,
            "the total must equal the sum of the entries' weights"
        );
        assert!(cached_weight <= WEIGHT_MAX, "{cached_weight}");
        store.check_invariants();
    });
}

#[test]
fn concurrent_writers_stay_within_the_capacity() {
    explore(|| {
        let store = store(|_| {});
        thread::scope(|scope| {
            for keys in [[ANN, BOB], [CAT, ANN]] {
                let store = &store;
                scope.spawn(move || {
                    for key in keys {
                        write(store, key, 1);
                        assert!(store.len() <= 2, "the shard of these keys holds two entries");
                    }
                });
            }
            scope.spawn(|| (0..2).for_each(|_| _ = get(&store, ANN)));
        });
        store.check_invariants();
    });
}
