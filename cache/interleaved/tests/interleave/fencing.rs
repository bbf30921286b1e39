//! Loads that race with every kind of invalidation.

use shuttle::thread;
use weft_proto::shards::{ShardSet, shard_of};

use crate::canary::Canary;
use crate::explore::{ANN, BOB, CAT, DAN, META, Source, TAG, explore, get, store, write};
use weft_cache_interleaved::{EntryMeta, Pattern, Store};

/// Runs two loading readers against one invalidating writer. Asserts that no read returns a version
/// older than the one announced before the read.
fn assert_no_stale_reads(invalidate: fn(&Store<Canary>, u64)) {
    explore(move || {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| (0..2).for_each(|_| source.get_or_load(&store, ANN)));
            }
            scope.spawn(|| {
                for _ in 0..2 {
                    source.change(|version| invalidate(&store, version));
                }
            });
        });
        source.get(&store, ANN);
        source.get_or_load(&store, ANN);
        assert_eq!(get(&store, ANN), Some(2), "an uncontended load must be stored");
        store.check_invariants();
    });
}

#[test]
fn no_stale_read_after_key_removal() {
    assert_no_stale_reads(|store, _| store.remove(ANN.hash));
}

#[test]
fn no_stale_read_after_batch_removal() {
    assert_no_stale_reads(|store, _| {
        store.apply(&[DAN.hash.0, ANN.hash.0, BOB.hash.0, CAT.hash.0])
    });
}

#[test]
fn no_stale_read_after_unsorted_batch_removal() {
    assert_no_stale_reads(|store, _| store.apply(&[DAN.hash.0, ANN.hash.0]));
}

#[test]
fn no_stale_read_after_hash_shard_flush() {
    assert_no_stale_reads(|store, _| {
        let mut hash_shards = ShardSet::NONE;
        hash_shards.insert(shard_of(ANN.hash));
        store.flush(&hash_shards);
    });
}

#[test]
fn no_stale_read_after_tag_invalidation() {
    assert_no_stale_reads(|store, _| store.remove_tag(TAG));
}

#[test]
fn no_stale_read_after_prefix_invalidation() {
    assert_no_stale_reads(|store, _| store.remove_prefix(b"user/"));
}

#[test]
fn no_stale_read_after_pattern_invalidation() {
    assert_no_stale_reads(|store, _| store.remove_pattern(&Pattern::new(b"us*r/*").unwrap()));
}

#[test]
fn cascade_removes_values_derived_from_the_old_value() {
    const DEPENDS_ON_ANN: u32 = 11;
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| source.change(|_| store.cascade(ANN.hash, DEPENDS_ON_ANN)));
            scope.spawn(|| {
                let ticket = store.begin_fill();
                let ann = get(&store, ANN).unwrap_or_else(|| source.read());
                let meta = EntryMeta { tags: &[DEPENDS_ON_ANN], ..META };
                // The fill may be rejected.
                let _ = store.fill(ticket, BOB.hash, BOB.name, Canary::new(ann), meta);
            });
        });
        assert_ne!(get(&store, BOB), Some(0), "a value derived from the old version survived");
        store.check_invariants();
    });
}

#[test]
fn no_stale_read_after_write() {
    assert_no_stale_reads(|store, version| write(store, ANN, version));
}

#[test]
fn no_stale_read_after_clear() {
    // A clear takes one step per hash shard, so this scenario is smaller to keep the search space
    // manageable.
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| source.get_or_load(&store, ANN)));
            scope.spawn(|| source.change(|_| store.clear()));
        });
        source.get(&store, ANN);
    });
}
