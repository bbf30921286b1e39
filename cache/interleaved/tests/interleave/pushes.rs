//! Pushed values that race with local loads, writes and invalidations.

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, Source, explore, get, store};
use weft_cache_interleaved::{EntryMeta, Store};

/// Scheduling points between a source change and its record's arrival, and between that and the
/// push.
const DELIVERY_STEPS: usize = 4;

fn versioned() -> Store<Canary> {
    store(|settings| settings.version_of = Some(Canary::version))
}

/// Simulates a source change by another peer, and the arrival of its record.
fn remote_write(source: &Source, store: &Store<Canary>) {
    source.change(|version| {
        (0..DELIVERY_STEPS).for_each(|_| canary::step());
        let Some(replacement) = store.outdate(ANN.hash, ANN.name, version) else { return };
        (0..DELIVERY_STEPS).for_each(|_| canary::step());
        let _ = store.push(replacement, ANN.hash, ANN.name, Canary::new(version));
    });
}

fn load(source: &Source, store: &Store<Canary>) {
    if source.get(store, ANN).is_none() {
        let ticket = store.begin_fill();
        let loaded = Canary::new(source.read());
        let _ = store.fill(ticket, ANN.hash, ANN.name, loaded, EntryMeta::default());
    }
}

fn assert_not_stale(source: &Source, store: &Store<Canary>) {
    let found = get(store, ANN);
    assert!(found.is_none_or(|found| found == source.read()), "stale value {found:?} remains");
    store.check_invariants();
}

#[test]
fn racing_pushes_and_loads_leave_no_stale_value() {
    explore(|| {
        let (store, source) = (versioned(), Source::new());
        load(&source, &store);
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| (0..2).for_each(|_| remote_write(&source, &store)));
            }
            scope.spawn(|| (0..2).for_each(|_| load(&source, &store)));
        });
        assert_not_stale(&source, &store);
    });
}

#[test]
fn push_is_rejected_after_a_local_change() {
    let changes: [fn(&Source, &Store<Canary>); 4] = [
        |source, store| source.change(|_| store.remove(ANN.hash)),
        |source, store| source.change(|_| store.apply(&[ANN.hash.0])),
        |source, store| source.change(|_| store.remove_prefix(b"user/")),
        |source, store| {
            let ticket = store.begin_fill();
            source.change(|version| {
                let value = Canary::new(version);
                let _ = store.write(ticket, ANN.hash, ANN.name, value, EntryMeta::default());
            });
        },
    ];
    for change in changes {
        explore(move || {
            let (store, source) = (versioned(), Source::new());
            load(&source, &store);
            thread::scope(|scope| {
                scope.spawn(|| remote_write(&source, &store));
                scope.spawn(|| change(&source, &store));
            });
            assert_not_stale(&source, &store);
        });
    }
}
