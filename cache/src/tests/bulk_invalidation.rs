//! Tests of tag and prefix invalidation: unrelated entries survive, and overflow clears the cache.

use super::{StoreExt, hash_of, store};
use crate::store::FREE_INTERVAL;
use crate::{EntryMeta, Store};

const ENTRIES: u64 = 2_000;

/// Returns four odd tags for an entry.
fn tags(number: u64) -> [u32; 4] {
    // Any 31 bits of the hash will do.
    std::array::from_fn(|tag| (hash_of(4 * number + tag as u64).0 >> 33) as u32 | 1)
}

fn key(number: u64) -> Vec<u8> {
    format!("user/{number}").into_bytes()
}

fn populated_store() -> Store<u64> {
    let store = store(2 * ENTRIES as usize);
    for number in 0..ENTRIES {
        let meta = EntryMeta { tags: &tags(number), ..EntryMeta::default() };
        store.fill(store.begin_fill(), hash_of(number), &key(number), number, meta).unwrap();
    }
    store
}

fn count_cached(store: &Store<u64>) -> usize {
    (0..ENTRIES)
        .filter(|&number| store.peek_cloned(hash_of(number), &key(number)).is_some())
        .count()
}

/// Asserts that invalidations that match no entry remove nothing, both in a burst of `burst` and
/// when interleaved with housekeeping.
fn assert_nothing_removed(burst: u64, invalidate: impl Fn(&Store<u64>, u64)) {
    for (count, steps) in [(burst, 0), (200, 1), (200, 3)] {
        let store = populated_store();
        let before = count_cached(&store);
        for number in 0..count {
            invalidate(&store, number);
            (0..steps).for_each(|_| _ = store.housekeep());
        }
        assert_eq!(count_cached(&store), before, "{count}, with {steps} steps after each");
        while store.housekeep().is_zero() {}
        assert_eq!((store.len(), store.stats().overflows), (before, 0));
    }
}

#[test]
fn unrelated_prefixes_remove_nothing() {
    assert_nothing_removed(10_000, |store, number| {
        store.remove_prefix(format!("page/{number}").as_bytes())
    });
}

#[test]
fn unrelated_tags_remove_nothing() {
    assert_nothing_removed(100_000, |store, number| {
        store.remove_tag((hash_of(number).0 as u32) & !1)
    });
}

#[test]
fn load_is_stored_despite_many_unrelated_prefixes() {
    let store = store(100);
    let (unrelated_ticket, ticket) = (store.begin_fill(), store.begin_fill());
    for number in 0..10_000 {
        store.remove_prefix(format!("page/{number}").as_bytes());
        if number % 100 == 0 {
            while store.housekeep().is_zero() {}
        }
    }
    assert!(store.try_fill(unrelated_ticket, hash_of(1), b"user/1", 1));
    store.remove_prefix(b"user/2");
    store.remove_prefix(b"user/2/a");
    while store.housekeep().is_zero() {}
    assert!(!store.try_fill(ticket, hash_of(2), b"user/2/b", 2));
    assert!(store.try_fill(ticket, hash_of(3), b"user/3", 3));
}

#[test]
fn swept_prefixes_are_discarded_to_fit_new_ones() {
    let store = populated_store();
    let (before, ticket) = (count_cached(&store), store.begin_fill());
    // Use less than half of the budget, and then more than the remainder.
    for (count, first) in [(30, 0), (50, 30)] {
        for number in first..first + count {
            store.remove_prefix(&[vec![7; 60_000], key(number)].concat());
        }
        while store.housekeep() != FREE_INTERVAL {}
    }
    assert_eq!((count_cached(&store), store.stats().overflows), (before, 0));
    let old = [vec![7; 60_000], key(0)].concat();
    assert!(
        !store.try_fill(ticket, hash_of(ENTRIES), &old, 1),
        "a load older than a discarded prefix must be rejected"
    );
}

#[test]
fn pending_set_overflow_clears_the_cache_and_is_counted() {
    type Invalidate = fn(&Store<u64>, u64);
    let cases: [(u64, Invalidate); 2] = [
        (1 << 21, |store, number| store.remove_tag(number as u32)),
        (200, |store, number| store.remove_prefix(&[vec![7; 60_000], key(number)].concat())),
    ];
    for (count, invalidate) in cases {
        let store = store(100);
        let ticket = store.begin_fill();
        store.put(hash_of(1), b"k", 1);
        let mut numbers = 0..count;
        while store.stats().overflows == 0 {
            assert_eq!(store.peek_cloned(hash_of(1), b"k"), Some(1));
            assert!(!numbers.is_empty(), "the pending set never overflowed");
            numbers.by_ref().take(50).for_each(|number| invalidate(&store, number));
        }
        assert_eq!(store.peek_cloned(hash_of(1), b"k"), None);
        assert!(
            !store.try_fill(ticket, hash_of(2), b"k", 2),
            "a load older than the overflow must be rejected"
        );
        store.put(hash_of(1), b"k", 3);
        invalidate(&store, count);
        while store.housekeep().is_zero() {}
        assert_eq!((store.peek_cloned(hash_of(1), b"k"), store.stats().overflows), (Some(3), 1));
    }
}

#[test]
fn prefix_covers_its_keys_among_overlapping_prefixes() {
    let prefixes = ["b", "", "a/b/c", "a/b", "a/bb", "a/b/", "a", "a/b/cc/d", "a/c", "a/b/c"];
    let keys = ["a", "a/b", "a/b/c", "a/b/cc", "a/b/cc/d/e", "a/bb", "a/bc", "a/c", "b", "c", ""];
    for first in 0..prefixes.len() {
        let store = store(1_000);
        let mut stored = vec![None; keys.len()];
        for step in 0..4 * prefixes.len() {
            // A deterministic order that differs for each starting point.
            let prefix = prefixes[(first + 7 * step) % prefixes.len()];
            if step % 2 == 0 {
                let number = (first + 3 * step) % keys.len();
                store.put(hash_of(number as u64), keys[number].as_bytes(), step as u64);
                stored[number] = Some(step as u64);
            }
            store.remove_prefix(prefix.as_bytes());
            for (number, key) in keys.iter().enumerate() {
                stored[number] = stored[number].filter(|_| !key.starts_with(prefix));
                let found = store.peek_cloned(hash_of(number as u64), key.as_bytes());
                assert_eq!(found, stored[number], "{key:?} after {prefix:?}, step {step}");
            }
        }
    }
}
