//! Concurrent writes to one key that reach the source in a different order than they complete.

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, BOB, Source, explore, finish_write, get, store, write};
use weft_cache_interleaved::Store;

/// Scheduling points between a source change and the completion of its write.
const COMMIT_STEPS: usize = 4;

/// Begins a write, changes the source, and completes the write after a delay.
fn change(source: &Source, store: &Store<Canary>) {
    let ticket = store.begin_fill();
    source.change(|version| {
        (0..COMMIT_STEPS).for_each(|_| canary::step());
        finish_write(store, ANN, ticket, version);
    });
}

#[test]
fn racing_writers_leave_no_stale_value() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    change(&source, &store);
                    source.get(&store, ANN);
                });
            }
        });
        let found = get(&store, ANN);
        assert!(found.is_none_or(|found| found == source.read()), "stale value {found:?} remains");
        store.check_invariants();
    });
}

#[test]
fn racing_writers_and_loads_leave_no_stale_value() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| (0..2).for_each(|_| change(&source, &store)));
            }
            scope.spawn(|| (0..2).for_each(|_| source.get_or_load(&store, ANN)));
        });
        let found = get(&store, ANN);
        assert!(found.is_none_or(|found| found == source.read()), "stale value {found:?} remains");
        store.check_invariants();
    });
}

#[test]
fn write_survives_unrelated_invalidations() {
    explore(|| {
        let store = store(|_| {});
        thread::scope(|scope| {
            scope.spawn(|| {
                write(&store, ANN, 1);
                assert_eq!(get(&store, ANN), Some(1), "an unrelated operation removed the entry");
            });
            scope.spawn(|| {
                write(&store, BOB, 1);
                store.remove(BOB.hash);
            });
            scope.spawn(|| {
                store.remove_prefix(b"user/b");
                while store.housekeep().is_zero() {}
            });
        });
        assert_eq!((get(&store, ANN), get(&store, BOB)), (Some(1), None));
        store.check_invariants();
    });
}
