//! Tests of the dynamic and the hot time to live, with a manual clock.

use std::time::Duration;

use super::expiry::{ManualClock, store};
use super::{StoreExt, hash_of};
use crate::{AdaptiveTtl, DynamicTtl, EntryMeta, HotTtl, Settings, Store};

const SECOND: Duration = Duration::from_secs(1);
const HOT: u64 = 1;
const COLD: u64 = 2;

/// Starts at 30 s. Reads at most 2 s apart add 10 s, up to 60 s. Others subtract 5 s, down to 10 s.
fn dynamic(configure: impl FnOnce(&mut Settings<u64>)) -> (ManualClock, Store<u64>) {
    let (time, store) = store(|settings| {
        settings.ttl = Some(30 * SECOND);
        configure(settings);
    });
    let ttl = DynamicTtl::between(10 * SECOND, 60 * SECOND).gap(2 * SECOND);
    let ttl = ttl.increment(10 * SECOND).decrement(5 * SECOND);
    store.set_adaptive_ttl(0, Some(AdaptiveTtl::Dynamic(ttl)));
    (time, store)
}

/// Keys live for 30 s, or for 300 s if they have more than three hits in 10 s.
fn hot() -> (ManualClock, Store<u64>) {
    let (time, store) = store(|settings| settings.ttl = Some(30 * SECOND));
    let ttl = HotTtl::new(300 * SECOND).threshold(3).window(10 * SECOND);
    store.set_adaptive_ttl(0, Some(AdaptiveTtl::Hot(ttl)));
    (time, store)
}

/// Reads a key, loading it on a miss.
fn read(store: &Store<u64>, key: u64) {
    if store.get(hash_of(key), b"k").is_none() {
        assert!(store.try_fill(store.begin_fill(), hash_of(key), b"k", key));
    }
}

/// Returns the total lifetime of a key's entry, rounded to seconds.
fn lifetime(store: &Store<u64>, key: u64) -> Option<u64> {
    let total = store.peek(hash_of(key), b"k", |entry| Some(entry.age()? + entry.expires_in()?));
    total.flatten().map(|total| total.as_secs_f64().round() as u64)
}

/// Reads a key after each of `count` pauses, and returns its lifetime after each read.
fn lifetimes(
    (time, store): &(ManualClock, Store<u64>),
    key: u64,
    count: usize,
    pause: Duration,
) -> Vec<u64> {
    let step = |_| {
        time.advance(pause, store);
        read(store, key);
        lifetime(store, key).unwrap()
    };
    (0..count).map(step).collect()
}

#[test]
fn dynamic_ttl_of_a_hot_key_grows_to_the_maximum() {
    let fixture = dynamic(|_| {});
    assert_eq!(lifetimes(&fixture, HOT, 6, SECOND), [30, 40, 50, 60, 60, 60]);
    let (time, store) = &fixture;
    lifetimes(&fixture, HOT, 54, SECOND);
    time.advance(2 * SECOND, store);
    assert_eq!(store.get(hash_of(HOT), b"k"), None, "no hit may extend an entry beyond 60 s");
    read(store, HOT);
    assert!(lifetime(store, HOT) >= Some(55), "the next value must inherit the history");
}

#[test]
fn dynamic_ttl_of_a_cold_key_shrinks_to_the_minimum() {
    let fixture = dynamic(|_| {});
    assert_eq!(lifetimes(&fixture, COLD, 4, 3 * SECOND), [30, 25, 20, 15]);
    let missing = lifetimes(&fixture, COLD + 1, 6, 40 * SECOND);
    assert_eq!(missing, [30, 25, 20, 15, 10, 10], "loads must count as reads");
}

#[test]
fn dynamic_ttl_shrinks_again_from_the_maximum() {
    let fixture = dynamic(|_| {});
    assert_eq!(lifetimes(&fixture, HOT, 4, SECOND), [30, 40, 50, 60]);
    assert_eq!(lifetimes(&fixture, HOT, 3, 3 * SECOND), [55, 50, 45]);
}

#[test]
fn sweep_follows_an_expiry_that_a_hit_has_shortened() {
    let fixture = dynamic(|_| {});
    let (time, store) = &fixture;
    for _ in 0..4 {
        time.advance(3 * SECOND, store);
        (0..600).for_each(|key| read(store, key));
    }
    time.advance(13 * SECOND, store);
    // Keys without a slot in the history keep their 30 s. The others had 15 s.
    let live = (0..600).filter(|&key| lifetime(store, key).is_some()).count();
    assert!(live < 100 && store.len() == live, "{} entries, of which {live} are live", store.len());
}

#[test]
fn dynamic_ttl_ignores_writes_peeks_and_entries_with_their_own_ttl() {
    let (_, store) = dynamic(|settings| settings.idle = Some(SECOND));
    for _ in 0..5 {
        store.put(hash_of(COLD), b"k", 0);
        assert_eq!(lifetime(&store, COLD), Some(30));
    }
    let meta = EntryMeta { ttl: Some(20 * SECOND), ..EntryMeta::default() };
    store.write(store.begin_fill(), hash_of(HOT), b"k", 0, meta).unwrap();
    (0..5).for_each(|_| read(&store, HOT));
    assert_eq!(lifetime(&store, HOT), Some(20));
}

#[test]
fn dynamic_ttl_keeps_the_jitter() {
    let (_, store) = dynamic(|settings| settings.jitter = 0.5);
    let mut all = Vec::new();
    for key in 0..50 {
        (0..5).for_each(|_| read(&store, key));
        all.push(lifetime(&store, key).unwrap());
    }
    all.sort_unstable();
    assert!((30..35).contains(&all[0]) && (55..=60).contains(&all[49]), "{all:?}");
}

#[test]
fn hot_ttl_applies_above_the_threshold_until_the_key_cools() {
    let fixture = hot();
    let (time, store) = &fixture;
    assert_eq!(lifetimes(&fixture, HOT, 4, SECOND), [30; 4], "one load and three hits");
    assert_eq!(store.stats().hot_keys, 0);
    assert_eq!((lifetimes(&fixture, HOT, 1, SECOND), store.stats().hot_keys), (vec![300], 1));
    store.put(hash_of(HOT), b"k", 0);
    assert_eq!(lifetime(store, HOT), Some(300), "a new value of a hot key");
    time.advance(20 * SECOND, store);
    assert_eq!(store.stats().hot_keys, 0);
    store.put(hash_of(HOT), b"k", 0);
    assert_eq!(lifetime(store, HOT), Some(30));
    assert_eq!(lifetimes(&fixture, COLD, 30, 4 * SECOND), [30; 30], "three hits in any window");
}

#[test]
fn hot_ttl_counts_hits_across_the_edge_of_a_window() {
    let fixture = hot();
    let (time, store) = &fixture;
    lifetimes(&fixture, HOT, 2, SECOND);
    time.advance(9 * SECOND, store);
    (0..2).for_each(|_| read(store, HOT));
    assert_eq!(store.stats().hot_keys, 0);
    time.advance(SECOND, store);
    (0..2).for_each(|_| read(store, HOT));
    assert_eq!((lifetime(store, HOT), store.stats().hot_keys), (Some(300), 1));
}

#[test]
fn hot_ttl_counts_each_key_of_a_multi_key_read_once() {
    let (_, store) = hot();
    read(&store, HOT);
    for hot_keys in [0, 0, 0, 1] {
        store.with_all(&[(hash_of(HOT), b"k")], |_| ());
        assert_eq!(store.stats().hot_keys, hot_keys);
    }
}

#[test]
fn a_million_keys_neither_grow_the_history_nor_displace_a_hot_key() {
    assert_eq!(store::<u64>(|_| {}).1.history_bytes(), 0);
    let (_, store) = dynamic(|_| {});
    let bytes = store.history_bytes();
    assert_eq!(bytes, 32 << 10);
    (0..4).for_each(|_| read(&store, HOT));
    // Only the history is exercised, because a million fills take long without optimisation.
    (10..1_000_010).for_each(|key| store.observe_load(hash_of(key).0, b"k"));
    assert_eq!(store.history_bytes(), bytes);
    store.put(hash_of(HOT), b"k", 0);
    assert_eq!(lifetime(&store, HOT), Some(60));
    assert_eq!(dynamic(|settings| settings.capacity = 1 << 20).1.history_bytes(), 1 << 20);
}

#[test]
fn removing_an_adaptive_ttl_restores_the_configured_one() {
    let (_, store) = hot();
    (0..5).for_each(|_| read(&store, HOT));
    store.set_adaptive_ttl(0, None);
    store.put(hash_of(HOT), b"k", 0);
    assert_eq!((lifetime(&store, HOT), store.stats().hot_keys), (Some(30), 0));
}
