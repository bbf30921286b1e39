//! Pushed values that race with local loads, writes and invalidations.

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, Source, explore, look, store};
use weft_cache_interleaved::{EntryMeta, Store};

/// Scheduling points between a source change and its record's arrival, and between that and the
/// push.
const WAY_STEPS: usize = 4;

fn versioned() -> Store<Canary> {
    store(|settings| settings.version_of = Some(Canary::version))
}

/// Simulates a source change by another peer, and the arrival of its record.
fn arrives(source: &Source, store: &Store<Canary>) {
    source.change(|version| {
        (0..WAY_STEPS).for_each(|_| canary::step());
        let Some(replacement) = store.outdate(ANN.hash, ANN.name, version) else { return };
        (0..WAY_STEPS).for_each(|_| canary::step());
        let _ = store.push(replacement, ANN.hash, ANN.name, Canary::new(version));
    });
}

fn load(source: &Source, store: &Store<Canary>) {
    if source.look(store, ANN).is_none() {
        let ticket = store.begin_fill();
        let loaded = Canary::new(source.read());
        let _ = store.fill(ticket, ANN.hash, ANN.name, loaded, EntryMeta::default());
    }
}

fn nothing_older_stays(source: &Source, store: &Store<Canary>) {
    let found = look(store, ANN);
    assert!(found.is_none_or(|found| found == source.read()), "stale value {found:?} remains");
    store.check_invariants();
}

#[test]
fn of_pushes_and_loads_in_any_order_no_older_value_stays() {
    explore(|| {
        let (store, source) = (versioned(), Source::new());
        load(&source, &store);
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| (0..2).for_each(|_| arrives(&source, &store)));
            }
            scope.spawn(|| (0..2).for_each(|_| load(&source, &store)));
        });
        nothing_older_stays(&source, &store);
    });
}

#[test]
fn a_push_is_not_stored_after_a_change_that_was_made_here() {
    let ways: [fn(&Source, &Store<Canary>); 4] = [
        |source, store| source.change(|_| store.remove(ANN.hash)),
        |source, store| source.change(|_| store.apply(&[ANN.hash.0])),
        |source, store| source.change(|_| store.remove_prefix(b"user/")),
        |source, store| {
            let begun = store.begin_fill();
            source.change(|version| {
                let value = Canary::new(version);
                let _ = store.write(begun, ANN.hash, ANN.name, value, EntryMeta::default());
            });
        },
    ];
    for change in ways {
        explore(move || {
            let (store, source) = (versioned(), Source::new());
            load(&source, &store);
            thread::scope(|scope| {
                scope.spawn(|| arrives(&source, &store));
                scope.spawn(|| change(&source, &store));
            });
            nothing_older_stays(&source, &store);
        });
    }
}
