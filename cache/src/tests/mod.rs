//! Shared test helpers, and tests of key lookup and the invalidation fence.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::thread;

use weft_proto::id::KeyHash;
use weft_proto::shards::ShardSet;

use super::{EntryMeta, NotStored, Pattern, Settings, Store, Ticket, TimeSource};

mod adaptive;
mod bulk_invalidation;
mod capacity;
mod drops;
mod expiry;
mod federation;
mod hit_ratio;
mod model;
mod patterns;
mod policy;
mod push;
mod reclaim;
mod removal;
mod resizing;
mod stale;

/// Convenience methods that use default metadata and clone values out of the store.
trait StoreExt<V> {
    fn get(&self, hash: KeyHash, key: &[u8]) -> Option<V>;
    fn peek_cloned(&self, hash: KeyHash, key: &[u8]) -> Option<V>;
    /// Performs a write with an instantaneous source change. If overtaken, it only removes the key.
    fn put(&self, hash: KeyHash, key: &[u8], value: V);
    fn try_fill(&self, ticket: Ticket, hash: KeyHash, key: &[u8], value: V) -> bool;
}

impl<V: Clone + Send + Sync + 'static> StoreExt<V> for Store<V> {
    fn get(&self, hash: KeyHash, key: &[u8]) -> Option<V> {
        self.with(hash, key, |entry| entry.value().clone())
    }

    fn peek_cloned(&self, hash: KeyHash, key: &[u8]) -> Option<V> {
        self.peek(hash, key, |entry| entry.value().clone())
    }

    fn put(&self, hash: KeyHash, key: &[u8], value: V) {
        let _ = self.write(self.begin_fill(), hash, key, value, EntryMeta::default());
    }

    fn try_fill(&self, ticket: Ticket, hash: KeyHash, key: &[u8], value: V) -> bool {
        self.fill(ticket, hash, key, value, EntryMeta::default()).is_ok()
    }
}

fn store<V: Send + Sync + 'static>(capacity: usize) -> Store<V> {
    Store::new(Settings { capacity, ..Settings::new(TimeSource::default()) }).unwrap()
}

/// Returns a well-mixed hash, so that different numbers share neither a bucket nor a fingerprint.
fn hash_of(number: u64) -> KeyHash {
    let mut hash = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash = (hash ^ hash >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    KeyHash(hash ^ hash >> 32)
}

#[test]
fn keys_with_the_same_hash_are_distinct_and_removed_together() {
    let store = store(100);
    let hash = KeyHash(42);
    store.put(hash, b"one", 1);
    store.put(hash, b"two", 2);
    store.put(hash, b"two", 22);
    assert_eq!((store.get(hash, b"one"), store.get(hash, b"two")), (Some(1), Some(22)));
    assert_eq!((store.get(hash, b"three"), store.len()), (None, 2));
    store.check_invariants();
    store.remove(hash);
    assert_eq!((store.get(hash, b"one"), store.get(hash, b"two"), store.len()), (None, None, 0));
    let stats = store.stats();
    assert_eq!((stats.hits, stats.misses, stats.writes, stats.invalidated), (2, 3, 3, 2));
}

#[test]
fn batch_of_any_size_removes_and_fences_exactly_its_keys() {
    for size in [0, 1, 2, 16, 17, 127, 128, 1_000] {
        let store = store(100_000);
        (0..size + 10).for_each(|number| store.put(hash_of(number), b"k", number));
        let ticket = store.begin_fill();
        store.apply(&(0..size).map(|number| hash_of(number).0).collect::<Vec<_>>());
        for number in 0..size + 10 {
            assert_eq!(store.get(hash_of(number), b"k"), (number >= size).then_some(number));
            assert!(number >= size || !store.try_fill(ticket, hash_of(number), b"k", number));
        }
        store.check_invariants();
    }
}

#[test]
fn keys_and_tags_of_any_length_are_stored_exactly() {
    let store = store(1_000);
    for (number, len) in [0, 1, 7, 8, 22, 23, 300, 65_536].into_iter().enumerate() {
        let (hash, key) = (hash_of(number as u64), vec![7; len]);
        let tags: Vec<u32> = (0..number as u32).collect();
        let meta = EntryMeta { tags: &tags, ..EntryMeta::default() };
        store.write(store.begin_fill(), hash, &key, len, meta).unwrap();
        store.peek(hash, &key, |entry| assert_eq!(entry.key(), key)).unwrap();
        assert_eq!(store.get(hash, &vec![7; len + 1]), None);
        assert!(len == 0 || store.get(hash, &vec![8; len]).is_none());
    }
}

#[test]
fn colliding_keys_that_differ_in_one_byte_are_told_apart() {
    let store = store(1_000);
    for len in 1..=40 {
        let (hash, key) = (hash_of(len as u64), vec![7; len]);
        store.put(hash, &key, len);
        assert_eq!(store.get(hash, &key), Some(len));
        for index in 0..len {
            let mut other = key.clone();
            other[index] = 8;
            assert_eq!(store.get(hash, &other), None, "byte {index} of {len}");
        }
    }
}

#[test]
fn fill_is_rejected_after_any_kind_of_invalidation() {
    const HASH: KeyHash = KeyHash(1);
    let invalidations: [fn(&Store<u8>); 9] = [
        |store| store.put(HASH, b"key", 9),
        |store| store.remove(HASH),
        |store| store.apply(&[5 << 40, 1]),
        |store| store.apply(&[1; 100]),
        Store::clear,
        |store| {
            let mut hash_shard = ShardSet::NONE;
            hash_shard.insert(0);
            store.flush(&hash_shard);
        },
        |store| store.remove_tag(7),
        |store| store.remove_prefix(b"ke"),
        |store| store.remove_pattern(&Pattern::new(b"k*y").unwrap()),
    ];
    for (number, invalidate) in invalidations.iter().enumerate() {
        let store = store(100);
        let tagged = EntryMeta { tags: &[3, 7], ..EntryMeta::default() };
        let ticket = store.begin_fill();
        invalidate(&store);
        let before = store.peek_cloned(HASH, b"key");
        assert_eq!(
            store.fill(ticket, HASH, b"key", 1, tagged),
            Err(NotStored::Overtaken),
            "{number}"
        );
        assert_eq!(store.peek_cloned(HASH, b"key"), before);
        store.fill(store.begin_fill(), HASH, b"key", 2, tagged).unwrap();
        assert_eq!(store.get(HASH, b"key"), Some(2));
        invalidate(&store);
        assert_eq!(
            store.get(HASH, b"key"),
            before,
            "case {number} must also remove the existing entry"
        );
        assert_eq!((store.stats().fills, store.stats().fills_refused), (1, 1));
    }
}

#[test]
fn unrelated_invalidation_rejects_and_removes_nothing() {
    let store = store(100);
    let (hash, tagged) = (hash_of(6), EntryMeta { tags: &[7], ..EntryMeta::default() });
    store.fill(store.begin_fill(), hash, b"k", 1, tagged).unwrap();
    let ticket = store.begin_fill();
    let mut other = ShardSet::ALL;
    let hash_shard = weft_proto::shards::shard_of(hash);
    other = ShardSet::from_words(other.words().map(|word| word & !(1 << (hash_shard % 64))));
    store.remove(hash_of(5));
    store.flush(&other);
    store.remove_tag(8);
    store.remove_prefix(b"x");
    store.remove_pattern(&Pattern::new(b"k?").unwrap());
    assert_eq!(store.get(hash, b"k"), Some(1));
    store.fill(ticket, hash, b"k", 2, tagged).unwrap();
    assert_eq!(store.get(hash, b"k"), Some(2));
}

#[test]
fn overtaken_write_only_removes_the_key() {
    const HASH: KeyHash = KeyHash(1);
    let tagged = EntryMeta { tags: &[7], ..EntryMeta::default() };
    let invalidations: [fn(&Store<u8>); 6] = [
        |store| store.put(HASH, b"key", 9),
        |store| store.remove(HASH),
        Store::clear,
        |store| store.remove_tag(7),
        |store| store.remove_prefix(b"ke"),
        |store| store.remove_pattern(&Pattern::new(b"k*y").unwrap()),
    ];
    for (number, invalidate) in invalidations.iter().enumerate() {
        let store = store(100);
        let (write, load) = (store.begin_fill(), store.begin_fill());
        invalidate(&store);
        // Loaded after the invalidation, but possibly before the write reached the source.
        store.fill(store.begin_fill(), HASH, b"key", 8, tagged).unwrap();
        let overtaken = store.write(write, HASH, b"key", 1, tagged);
        assert_eq!(
            (overtaken, store.get(HASH, b"key")),
            (Err(NotStored::Overtaken), None),
            "{number}"
        );
        assert!(
            !store.try_fill(load, HASH, b"key", 2),
            "an overtaken write must still fence out earlier loads"
        );
        store.write(store.begin_fill(), HASH, b"key", 3, tagged).unwrap();
        assert_eq!(store.get(HASH, b"key"), Some(3));
        invalidate(&store);
        assert_ne!(
            store.get(HASH, b"key"),
            Some(3),
            "case {number} must also remove the existing entry"
        );
        store.check_invariants();
    }
}

#[test]
fn destructor_may_call_the_store() {
    #[derive(Clone)]
    struct Reentrant(Arc<Store<Self>>);
    impl Drop for Reentrant {
        fn drop(&mut self) {
            self.0.len();
        }
    }
    let store = Arc::new(store(1));
    store.put(KeyHash(0), b"k", Reentrant(Arc::clone(&store)));
    store.put(KeyHash(0), b"k", Reentrant(Arc::clone(&store))); // replaces
    store.put(KeyHash(1), b"k", Reentrant(Arc::clone(&store))); // evicts
    let ticket = store.begin_fill();
    store.remove(KeyHash(1));
    store.try_fill(ticket, KeyHash(1), b"k", Reentrant(Arc::clone(&store))); // is rejected
    store.put(KeyHash(2), b"k", Reentrant(Arc::clone(&store)));
    store.clear();
    while Arc::strong_count(&store) > 1 {
        store.housekeep();
    }
}

/// A versioned source that is invalidated after each change, as an application would do. Each
/// cached value is the version that was loaded.
struct Source {
    versions: Vec<AtomicU64>,
    /// The latest version whose invalidation has returned.
    announced: Vec<AtomicU64>,
}

/// Runs several loading readers against one writer, which invalidates through `announce`. Asserts
/// that no read returns a version older than the one announced before the read.
fn assert_no_stale_reads(announce: impl Fn(&Store<u64>, usize, u64) + Sync) {
    const CHANGES: u64 = 60_000;
    let hash = |number: usize| hash_of(number as u64);
    let store = store(1_000);
    let zeros = || (0..4).map(|_| AtomicU64::new(0)).collect();
    let source = Source { versions: zeros(), announced: zeros() };
    thread::scope(|scope| {
        for reader in 0..3 {
            let (store, source) = (&store, &source);
            scope.spawn(move || {
                let mut round = reader;
                while source.announced[3].load(Acquire) < CHANGES {
                    round += 1;
                    let number = round % 4;
                    let floor = source.announced[number].load(Acquire);
                    if let Some(found) = store.get(hash(number), b"k") {
                        assert!(found >= floor, "found {found} after {floor} was announced");
                        continue;
                    }
                    let ticket = store.begin_fill();
                    let loaded = source.versions[number].load(Acquire);
                    if round % 3 == 0 {
                        thread::yield_now(); // some loads are slow
                    }
                    store.try_fill(ticket, hash(number), b"k", loaded);
                }
            });
        }
        scope.spawn(|| {
            for version in 1..=CHANGES {
                for number in 0..4 {
                    source.versions[number].store(version, Release);
                    announce(&store, number, version);
                    source.announced[number].store(version, Release);
                }
            }
        });
    });
    let stats = store.stats();
    assert!(stats.fills > 0 && stats.fills_refused > 0, "no load raced with a change: {stats:?}");
}

#[test]
fn concurrent_reads_are_not_stale_after_an_invalidation() {
    assert_no_stale_reads(|store, number, _| store.remove(hash_of(number as u64)));
}

#[test]
fn concurrent_reads_are_not_stale_after_a_write() {
    assert_no_stale_reads(|store, number, version| {
        store.put(hash_of(number as u64), b"k", version);
        if version % 2 == 0 {
            store.clear();
        }
    });
}
