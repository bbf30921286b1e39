//! Tests of bucket arrays that grow and shrink. `scripts/sanitize.sh` runs the threaded ones under
//! Miri.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use weft_proto::id::KeyHash;

use super::expiry::{self, ManualClock};
use super::{StoreExt, hash_of, store};
use crate::raw::IS_REFUSED;
use crate::store::FREE_INTERVAL;
use crate::sync::pin;
use crate::{EntryMeta, Settings, Store, TimeSource};

const DEFAULT_CAPACITY: usize = 1_000_000;

/// Returns a hash of the first table shard. Fingerprints are distinct for 32,768 numbers in a row.
fn in_one_shard(number: u64) -> KeyHash {
    KeyHash(number << 49 | hash_of(number).0 & 0xffc0_ffff_ffff)
}

fn store_with_clock(capacity: usize) -> (ManualClock, Store<u64>) {
    expiry::store(|settings| settings.capacity = capacity)
}

fn put_all(store: &Store<u64>, numbers: impl Iterator<Item = u64>) {
    numbers.for_each(|number| store.put(in_one_shard(number), b"k", number));
}

/// Runs a complete sweep to its end, which readers of other tests can delay.
fn sweep(store: &Store<u64>) {
    store.remove_prefix(b"nothing");
    while store.housekeep() != FREE_INTERVAL {}
}

#[test]
fn table_follows_the_entries_and_not_the_capacity() {
    let (time, store) = store_with_clock(DEFAULT_CAPACITY);
    let empty = store.table_bytes();
    assert_eq!(empty, 64 * 128);
    for entries in [1_000, 10_000, 100_000] {
        for number in store.len() as u64..entries {
            store.put(hash_of(number), &number.to_be_bytes(), number);
        }
        let each = store.table_bytes() as u64 / entries;
        assert!(each <= 56, "{each} bytes for each of {entries} entries");
        assert_eq!(store.len() as u64, entries);
    }
    assert!(
        (0..100_000)
            .all(|number| store.get(hash_of(number), &number.to_be_bytes()) == Some(number))
    );
    let full = store.table_bytes();
    store.clear();
    while store.housekeep() != FREE_INTERVAL {}
    assert_eq!((store.len(), store.table_bytes()), (0, full), "the cache may be filled again");
    time.advance(Duration::from_secs(10), &store);
    assert_eq!(store.table_bytes(), empty);
}

#[test]
fn large_arrays_are_freed_without_waiting_for_the_housekeeper() {
    let (_time, store) = store_with_clock(10 * DEFAULT_CAPACITY);
    let garbage = Arc::new(());
    let deferred = Arc::clone(&garbage);
    pin().defer(move || drop(deferred));
    put_all(&store, 0..30_000);
    assert_eq!(Arc::strong_count(&garbage), 1, "earlier garbage is still waiting");
}

#[test]
fn removal_spares_a_neighbour_that_a_full_array_would_keep_apart() {
    let store = store(DEFAULT_CAPACITY);
    let (kept, removed) = (KeyHash(7 << 49), KeyHash(7 << 49 | 1 << 31));
    store.put(kept, b"k", 1);
    store.remove(removed);
    assert_eq!(store.get(kept, b"k"), Some(1));
}

#[test]
fn entries_in_the_order_of_a_scan_are_all_kept() {
    for entries in [200, 3_000, 12_000] {
        let (from, to) = (store(DEFAULT_CAPACITY), store(DEFAULT_CAPACITY));
        put_all(&from, 0..entries);
        let (mut numbers, mut cursor) = (Vec::new(), Some(0));
        while let Some(start) = cursor {
            cursor = from.scan(start, |entry| numbers.push(*entry.value()));
        }
        put_all(&to, numbers.into_iter());
        assert_eq!((to.len() as u64, to.stats().evictions), (entries, 0));
        assert!(to.table_bytes() <= 2 * from.table_bytes());
        to.check_invariants();
    }
}

#[test]
fn turnover_below_the_capacity_evicts_nothing() {
    // Just below the load at which the array doubles, so that overflow buckets run out.
    const ENTRIES: u64 = 180;
    let store = store(DEFAULT_CAPACITY);
    put_all(&store, 0..ENTRIES);
    let before = store.table_bytes();
    for number in 0..100_000 {
        store.remove(in_one_shard(number));
        store.put(in_one_shard(number + ENTRIES), b"k", number);
    }
    assert_eq!((store.len() as u64, store.stats().evictions), (ENTRIES, 0));
    assert!((before + 1..4 * before).contains(&store.table_bytes()));
    store.check_invariants();
}

#[test]
fn resizing_keeps_hit_counts_and_deadlines() {
    let (time, store) = store_with_clock(DEFAULT_CAPACITY);
    let meta = EntryMeta { ttl: Some(Duration::from_secs(60)), ..EntryMeta::default() };
    for number in 0..100 {
        store.fill(store.begin_fill(), in_one_shard(number), &[number as u8], 0, meta).unwrap();
    }
    [7, 7, 9].into_iter().for_each(|key| _ = store.get(in_one_shard(key), &[key as u8]));
    put_all(&store, 100..2_000);
    store.check_invariants();
    (100..2_000).for_each(|number| store.remove(in_one_shard(number)));
    sweep(&store);
    store.check_invariants();
    assert_eq!(store.hottest(2), [[7], [9]]);
    // A periodic sweep visits only the chains that are due.
    time.advance(Duration::from_secs(70), &store);
    assert_eq!((store.len(), store.stats().expired), (0, 100));
}

#[test]
fn probation_survives_growth_under_a_weight_limit() {
    let weigher: crate::settings::Weigher<u64> = Arc::new(|_, &value| value as u32);
    let settings = Settings::new(TimeSource::default());
    let store = Store::new(Settings { weigher: Some((weigher, 4_000)), ..settings }).unwrap();
    // Ever lighter entries make the arrays grow while the limit binds.
    for (round, weight) in (0..).zip([64, 16, 4, 1]) {
        for number in round * 10_000..round * 10_000 + 6_000 {
            store.put(hash_of(number), b"k", weight);
            (0..2).for_each(|_| _ = store.get(hash_of(number), b"k"));
            if number % 200 == 0 {
                store.check_invariants();
            }
        }
    }
    assert!(store.len() > 2_000, "{}", store.len());
}

#[test]
fn scan_visits_each_lasting_entry_once_across_resizes() {
    // With few lasting entries, one bucket of the small array spans several steps of the large one.
    for (lasting, period) in [(20, 3), (20, 7), (20, 21), (500, 1), (500, 2), (500, 5)] {
        let (_, store) = store_with_clock(DEFAULT_CAPACITY);
        put_all(&store, 0..lasting);
        let (mut seen, mut cursor, mut step) = (Vec::new(), Some(0), 0);
        while let Some(from) = cursor.filter(|&from| from < store.scan_end() / 64) {
            if step % (2 * period) == 0 {
                put_all(&store, lasting..8_000);
            } else if step % period == 0 {
                (lasting..8_000).for_each(|number| store.remove(in_one_shard(number)));
                sweep(&store);
            }
            cursor = store.scan(from, |entry| seen.push(*entry.value()));
            step += 1;
        }
        seen.retain(|&number| number < lasting);
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(0..lasting), "resized every {period} steps");
    }
}

#[test]
fn sweep_removes_every_dead_entry_across_growth() {
    const DEAD: u64 = 14_000;
    let (_, store) = store_with_clock(8 * DEFAULT_CAPACITY);
    let tagged = EntryMeta { tags: &[7], ..EntryMeta::default() };
    for number in 0..DEAD {
        store.fill(store.begin_fill(), in_one_shard(number), b"dead", number, tagged).unwrap();
    }
    store.remove_tag(7);
    assert_eq!(store.housekeep(), Duration::ZERO);
    let (swept, before) = (store.stats().expired, store.table_bytes());
    assert!((1..DEAD).contains(&swept), "the sweep must pause within the shard: {swept}");
    put_all(&store, DEAD..3 * DEAD);
    assert!(store.table_bytes() > before);
    while store.housekeep() != FREE_INTERVAL {}
    assert_eq!((store.stats().expired, store.len() as u64), (DEAD, 2 * DEAD));
}

#[test]
fn refused_allocation_leaves_fewer_entries_until_memory_returns() {
    let (_, store) = store_with_clock(DEFAULT_CAPACITY);
    put_all(&store, 0..100);
    let before = store.table_bytes();
    IS_REFUSED.set(true);
    for number in 100..5_000 {
        store.put(in_one_shard(number), b"k", number);
        assert_eq!(store.peek_cloned(in_one_shard(number), b"k"), Some(number));
    }
    sweep(&store);
    IS_REFUSED.set(false);
    let kept = store.len() as u64;
    assert_eq!((store.table_bytes(), store.stats().evictions), (before, 5_000 - kept));
    store.check_invariants();
    sweep(&store);
    put_all(&store, 5_000..10_000);
    assert!(store.len() as u64 >= 5_000, "{}", store.len());
    store.check_invariants();
}

#[test]
fn colliding_keys_survive_growth_and_sweeps() {
    // Twelve chains of eight keys use every overflow bucket of an array with 64 primary ones.
    let (_, store) = store_with_clock(1_024);
    for number in 0..96 {
        store.put(KeyHash(number << 49 | (number % 12) << 28), b"k", number);
    }
    (0..3).for_each(|_| sweep(&store));
    assert_eq!(store.len(), 96);
    store.check_invariants();
}

#[test]
fn threaded_readers_see_every_change_during_resizes() {
    let (rounds, entries) = if cfg!(miri) { (2, 14) } else { (200, 400) };
    let (_, store) = store_with_clock(1_024);
    let (announced, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    put_all(&store, 0..1);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Acquire) {
                let floor = announced.load(Acquire);
                let found = store.get(in_one_shard(0), b"k").expect("the key is never absent");
                assert!(found >= floor, "found {found} after {floor} was stored");
                thread::yield_now();
            }
        });
        scope.spawn(|| {
            while !is_done.load(Acquire) {
                let (mut found, mut cursor) = (0, Some(0));
                while let Some(from) = cursor {
                    cursor = store.scan(from, |entry| found += u32::from(entry.key() == b"k"));
                }
                assert_eq!(found, 1);
                thread::yield_now();
            }
        });
        for round in 0..rounds {
            for number in 1..entries {
                store.put(in_one_shard(number), b"other", number);
                store.put(in_one_shard(0), b"k", round * entries + number);
                announced.store(round * entries + number, Release);
            }
            (1..entries).for_each(|number| store.remove(in_one_shard(number)));
            sweep(&store);
        }
        is_done.store(true, Release);
    });
    assert_eq!((store.len(), store.table_bytes()), (1, 128));
}
