//! Tests of the capacity and weight limits, and of the eviction policy.

use std::sync::Arc;
use std::thread;

use weft_proto::id::KeyHash;

use super::{StoreExt, hash_of, store};
use crate::raw::{CHAIN_MAX, SLOTS};
use crate::{EntryMeta, NotStored, Settings, Store, TimeSource};

#[test]
fn store_fills_nearly_all_of_its_capacity_and_never_exceeds_it() {
    for capacity in [1, 2, 63, 64, 1_000, 5_000, 100_000] {
        let store = store(capacity);
        for number in 0..2 * capacity as u64 + 10 {
            store.put(hash_of(number), b"k", ());
        }
        assert!(store.len() <= capacity, "{} in {capacity}", store.len());
        assert!(store.len() * 10 >= capacity * 9, "{} in {capacity}", store.len());
        if capacity <= 5_000 {
            store.check_invariants();
        }
    }
}

#[test]
fn colliding_keys_evict_only_each_other() {
    // Keys that share the full hash, and keys that share only a bucket.
    let hashers: [fn(u64) -> KeyHash; 2] = [|_| KeyHash(7 << 49), |number| KeyHash(number << 49)];
    for colliding_hash in hashers {
        let store = store(1_000);
        (0..300).for_each(|number| store.put(hash_of(number), b"honest", number));
        let before = store.len();
        for number in 0..500_u64 {
            store.put(colliding_hash(number), &number.to_be_bytes(), number);
            assert_eq!(store.get(colliding_hash(number), &number.to_be_bytes()), Some(number));
        }
        let added = store.len() - before;
        assert!((1..=CHAIN_MAX * SLOTS).contains(&added), "{added}");
        store.check_invariants();
    }
}

#[test]
fn hot_entry_survives_colliding_keys() {
    let store = store(1_000);
    store.put(KeyHash(7), b"honest", 0);
    for number in 1..=500_u64 {
        assert_eq!(
            store.get(KeyHash(7), b"honest"),
            Some(0),
            "evicted after {number} colliding keys"
        );
        store.put(KeyHash(7), &number.to_be_bytes(), number);
        assert!(store.stats().evictions < number, "more than one eviction per insertion");
    }
}

/// Replays a trace of keys, filling on each miss, and returns the number of hits.
fn hits(capacity: usize, trace: impl Iterator<Item = u64>) -> usize {
    let store = store(capacity);
    let hits = trace
        .filter(|&number| {
            let hit = store.get(hash_of(number), b"k").is_some();
            if !hit {
                store.try_fill(store.begin_fill(), hash_of(number), b"k", ());
            }
            hit
        })
        .count();
    store.check_invariants();
    hits
}

#[test]
fn scan_does_not_evict_hot_entries() {
    // Ten passes over the hot keys, then nine cold keys for each hot access.
    let hot = (0..10).flat_map(|_| 0..500);
    let scan = (0..50_000).map(|n| if n % 10 == 0 { n / 10 % 500 } else { 1_000_000 + n });
    let hits = hits(1_000, hot.chain(scan));
    assert!(hits > 9 * 500 + 5_000 * 95 / 100, "{hits}");
}

#[test]
fn cyclic_scan_larger_than_capacity_gets_some_hits() {
    let hits = hits(1_000, (0..20).flat_map(|_| 0..2_000));
    // LRU would get no hits. The optimal hit rate is 50%.
    assert!(hits > 19 * 500, "{hits} of {}", 19 * 2_000);
}

#[test]
fn eviction_adapts_to_a_new_working_set() {
    let phase = |from: u64| (0..40).flat_map(move |_| from..from + 900);
    let hits = hits(1_000, phase(0).chain(phase(10_000)));
    assert!(hits > 2 * 36 * 900, "{hits} of {}", 80 * 900);
}

fn weighted_store(max: u64) -> Store<u32> {
    let weigher: crate::settings::Weigher<u32> = Arc::new(|_, &value| value);
    let settings = Settings::new(TimeSource::default());
    let weigher = Some((weigher, max));
    Store::new(Settings { capacity: 10_000, weigher, ..settings }).unwrap()
}

#[test]
fn total_weight_stays_within_the_limit() {
    let store = weighted_store(10_000);
    for number in 0..5_000 {
        store.put(hash_of(number), b"k", 1 + (number % 100) as u32);
        assert!(store.stats().weight <= 10_000);
    }
    assert!(store.stats().weight > 9_800, "{:?}", store.stats());
    store.check_invariants();
    // Once it is hot, an entry that takes nearly all of the limit fits, whichever shard it is in.
    for _ in 0..3 {
        store.put(hash_of(1), b"big", 9_900);
        assert!(store.stats().weight <= 10_000);
    }
    assert_eq!(store.get(hash_of(1), b"big"), Some(9_900));
    store.put(hash_of(1), b"big", 1);
    (0..5_000).for_each(|number| store.remove(hash_of(number)));
    assert_eq!((store.stats().weight, store.len()), (0, 0));
    store.check_invariants();
}

#[test]
fn rejected_write_invalidates_but_rejected_fill_changes_nothing() {
    let store = weighted_store(100);
    let tags = &[0; 65];
    let cases = [
        (101, EntryMeta::default(), NotStored::TooHeavy { weight: 101, max: 100 }),
        (1, EntryMeta { tags, ..EntryMeta::default() }, NotStored::TooManyTags { tags: 65 }),
    ];
    for (value, meta, error) in cases {
        store.put(hash_of(1), b"k", 60);
        let ticket = store.begin_fill();
        assert_eq!(store.fill(ticket, hash_of(1), b"k", value, meta), Err(error));
        assert_eq!((store.get(hash_of(1), b"k"), store.stats().weight), (Some(60), 60));
        assert_eq!(store.write(ticket, hash_of(1), b"k", value, meta), Err(error));
        assert_eq!((store.get(hash_of(1), b"k"), store.stats().weight), (None, 0));
        assert!(
            !store.try_fill(ticket, hash_of(1), b"k", 1),
            "a rejected write must fence out earlier loads"
        );
    }
}

#[test]
fn concurrent_writers_stay_within_the_limits() {
    let store = weighted_store(20_000);
    thread::scope(|scope| {
        for thread in 0..4_u64 {
            let store = &store;
            scope.spawn(move || {
                for number in 0..20_000 {
                    let number = number * 4 + thread;
                    store.put(hash_of(number), b"k", 1 + (number % 50) as u32);
                    let weight = store.stats().weight;
                    assert!(weight <= 20_000 + 4 * 50, "{weight} with four writers");
                    if number % 7 == 0 {
                        store.remove(hash_of(number / 2));
                    }
                }
            });
        }
    });
    assert!(store.len() <= 10_000 && store.stats().weight <= 20_000);
    store.check_invariants();
}

#[test]
fn every_value_is_dropped_exactly_once() {
    let token = Arc::new(());
    let store = store(1_000);
    thread::scope(|scope| {
        for thread in 0..4_u64 {
            let (store, token) = (&store, &token);
            scope.spawn(move || {
                for round in 0..30_000_u64 {
                    let hash = hash_of((round * 31 + thread) % 2_000);
                    match round % 5 {
                        0 => store.remove(hash),
                        1 | 2 => store.put(hash, b"k", Arc::clone(token)),
                        3 => drop(store.get(hash, b"k")),
                        _ => store.apply(&[hash.0; 70]),
                    }
                    if round % 10_000 == 0 {
                        store.clear();
                    }
                }
            });
        }
    });
    store.check_invariants();
    while store.housekeep().is_zero() {}
    drop(store);
    // Nodes that other threads retired are freed once the epoch advances.
    while Arc::strong_count(&token) > 1 {
        crate::sync::pin().collect();
    }
}

#[test]
fn capacity_misses_count_only_fills_of_evicted_keys() {
    let load = |store: &Store<()>, number| {
        if store.get(hash_of(number), b"k").is_none() {
            store.try_fill(store.begin_fill(), hash_of(number), b"k", ());
        }
    };
    let (small, large, written) = (store(1_000), store(4_000), store(1_000));
    for number in 0..1_500 {
        [&small, &large, &written].into_iter().for_each(|store| load(store, number));
    }
    assert_eq!(small.stats().capacity_misses, 0, "first loads are not capacity misses");
    large.remove(hash_of(7));
    for number in 0..1_500 {
        [&small, &large].into_iter().for_each(|store| load(store, number));
        written.put(hash_of(number), b"k", ());
    }
    let (reloads, counted) = (small.stats().fills - 1_500, small.stats().capacity_misses);
    assert!((reloads / 2..=reloads).contains(&counted), "{counted} of {reloads}");
    assert_eq!((large.stats().capacity_misses, written.stats().capacity_misses), (0, 0));
}

#[test]
fn advice_names_the_limit_that_binds() {
    let advice = |weight_max, keys| {
        let store = weighted_store(weight_max);
        for number in (0..4).flat_map(|_| 0..keys) {
            if store.get(hash_of(number), b"k").is_none() {
                store.try_fill(store.begin_fill(), hash_of(number), b"k", 10);
            }
        }
        (store.stats().suggested_capacity(), store.stats().suggested_max_weight())
    };
    assert_eq!(advice(10_000, 1_500), (None, Some(20_000)));
    assert_eq!(advice(20_000, 1_500), (None, None));
    assert_eq!(advice(80_000, 12_000), (Some(20_000), Some(160_000)));
    assert_eq!(advice(1_000_000, 12_000), (Some(20_000), None));
}

#[test]
fn weight_limit_evicts_the_entry_just_stored_last() {
    for weight_max in [1, 2, 3, 50] {
        let store = weighted_store(weight_max);
        for step in 0..2_000 {
            let (hash, random) = (hash_of(hash_of(step).0 % 20), hash_of(!step).0);
            let weight = 1 + (random % weight_max) as u32;
            store.put(hash, b"k", weight);
            assert_eq!(store.peek_cloned(hash, b"k"), Some(weight), "{step} of {weight_max}");
            assert!(store.stats().weight <= weight_max);
            store.get(hash_of((random >> 32) % 20), b"k");
        }
        store.check_invariants();
    }
    // Keys with one hash cannot be told apart, but must not exceed the limit either.
    let store = weighted_store(10);
    (0..20_u8).for_each(|key| store.put(hash_of(1), &[key], 6));
    assert_eq!((store.len(), store.stats().weight), (1, 6));
}

#[test]
fn hottest_keys_are_live_and_ordered_by_hits() {
    let store = store(10_000);
    (0..200_u8).for_each(|key| store.put(hash_of(key.into()), &[key], ()));
    for key in [5, 5, 9, 7, 7, 7, 8, 8, 8] {
        assert!(store.get(hash_of(key.into()), &[key]).is_some());
    }
    store.remove_prefix(&[8]);
    assert_eq!(store.hottest(3), [[7], [5], [9]]);
    assert_eq!((store.hottest(0).len(), store.hottest(usize::MAX).len()), (0, 199));
    assert_eq!(store.stats().hits, 9);
}
