//! Loads that race with every kind of invalidation.

use shuttle::thread;
use weft_proto::shards::{ShardSet, shard_of};

use crate::canary::Canary;
use crate::explore::{ANN, BOB, CAT, DAN, META, Source, TAG, explore, look, store, write};
use weft_cache_interleaved::{EntryMeta, Pattern, Store};

/// Runs two loading readers against one invalidating writer. Asserts that no read returns a version
/// older than the one announced before the read.
fn nothing_stale(invalidate: fn(&Store<Canary>, u64)) {
    explore(move || {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| (0..2).for_each(|_| source.look_or_load(&store, ANN)));
            }
            scope.spawn(|| {
                for _ in 0..2 {
                    source.change(|version| invalidate(&store, version));
                }
            });
        });
        source.look(&store, ANN);
        source.look_or_load(&store, ANN);
        assert_eq!(look(&store, ANN), Some(2), "an uncontended load must be stored");
        store.check_invariants();
    });
}

#[test]
fn nothing_stale_is_found_after_the_removal_of_a_key() {
    nothing_stale(|store, _| store.remove(ANN.hash));
}

#[test]
fn nothing_stale_is_found_after_a_batch_was_applied() {
    nothing_stale(|store, _| store.apply(&[DAN.hash.0, ANN.hash.0, BOB.hash.0, CAT.hash.0]));
}

#[test]
fn nothing_stale_is_found_after_a_flush_of_an_area() {
    nothing_stale(|store, _| {
        let mut area = ShardSet::NONE;
        area.insert(shard_of(ANN.hash));
        store.flush(&area);
    });
}

#[test]
fn nothing_stale_is_found_after_a_tag_was_invalidated() {
    nothing_stale(|store, _| store.remove_tag(TAG));
}

#[test]
fn nothing_stale_is_found_after_a_prefix_was_invalidated() {
    nothing_stale(|store, _| store.remove_prefix(b"user/"));
}

#[test]
fn nothing_stale_is_found_after_a_pattern_was_invalidated() {
    nothing_stale(|store, _| store.remove_pattern(&Pattern::new(b"us*r/*").unwrap()));
}

#[test]
fn what_was_made_of_a_key_s_old_value_does_not_outlive_a_cascade() {
    const MADE_OF_ANN: u32 = 11;
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| source.change(|_| store.cascade(ANN.hash, MADE_OF_ANN)));
            scope.spawn(|| {
                let ticket = store.begin_fill();
                let ann = look(&store, ANN).unwrap_or_else(|| source.read());
                let meta = EntryMeta { tags: &[MADE_OF_ANN], ..META };
                // The fill may be rejected.
                let _ = store.fill(ticket, BOB.hash, BOB.name, Canary::new(ann), meta);
            });
        });
        assert_ne!(look(&store, BOB), Some(0), "a value derived from the old version survived");
        store.check_invariants();
    });
}

#[test]
fn nothing_stale_is_found_after_a_write() {
    nothing_stale(|store, version| write(store, ANN, version));
}

#[test]
fn nothing_stale_is_found_after_everything_was_cleared() {
    // A clear takes one step per hash shard, so this scenario is smaller to keep the search space
    // manageable.
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| source.look_or_load(&store, ANN)));
            scope.spawn(|| source.change(|_| store.clear()));
        });
        source.look(&store, ANN);
    });
}
