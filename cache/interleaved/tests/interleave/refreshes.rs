//! Loading-cache operations that race with an invalidation: refresh-ahead, serving an expired value
//! when a load is slow or fails, and revalidation of an unchanged value.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, META, Source, explore, look, store, write};
use weft_cache_interleaved::{EntryMeta, Store, TimeSource};

/// Returns a store with a one-hour TTL and a one-hour grace period, and its clock.
fn with_grace() -> (Store<Canary>, Arc<AtomicU64>) {
    let now = Arc::new(AtomicU64::new(1));
    let clock = Arc::clone(&now);
    let store = store(|settings| {
        settings.ttl = Some(HOUR);
        settings.grace = Some(HOUR);
        settings.time = TimeSource::new(move || clock.load(Ordering::Relaxed));
    });
    (store, now)
}

const HOUR: Duration = Duration::from_secs(3_600);

/// Reads the fallback value that a caller gets when its load is slow or fails.
fn shown(store: &Store<Canary>) -> Option<u64> {
    store.peek_stale(ANN.hash, ANN.name, |entry, _| entry.value().read())
}

fn load(store: &Store<Canary>, source: &Source, meta: EntryMeta<'_>) {
    let ticket = store.begin_fill();
    let loaded = Canary::new(source.read());
    canary::step();
    let _ = store.fill(ticket, ANN.hash, ANN.name, loaded, meta);
}

#[test]
fn a_refresh_brings_nothing_back_that_was_invalidated() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| load(&store, &source, META));
            scope.spawn(|| {
                source.look(&store, ANN);
                source.look(&store, ANN);
            });
            scope.spawn(|| {
                source.change(|_| store.remove(ANN.hash));
                source.look(&store, ANN);
            });
        });
        source.look(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn who_would_wait_too_long_is_shown_nothing_that_was_invalidated() {
    explore(|| {
        let ((store, now), source) = (with_grace(), Source::new());
        write(&store, ANN, 0);
        now.fetch_add(HOUR.as_nanos() as u64 * 3 / 2, Ordering::Relaxed);
        assert_eq!(
            (look(&store, ANN), shown(&store)),
            (None, Some(0)),
            "the entry is in its grace period"
        );
        thread::scope(|scope| {
            scope.spawn(|| load(&store, &source, EntryMeta::default()));
            scope.spawn(|| {
                source.asked(|| shown(&store));
                source.asked(|| shown(&store));
            });
            scope.spawn(|| {
                source.change(|_| store.remove(ANN.hash));
                source.asked(|| shown(&store));
            });
        });
        source.asked(|| shown(&store));
        store.check_invariants();
    });
}

#[test]
fn what_a_source_says_is_unchanged_is_not_kept_after_its_change() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| {
                // After the load starts, the loader reads the cached value and finds it unchanged.
                let ticket = store.begin_fill();
                let here = store.peek(ANN.hash, ANN.name, |entry| entry.value().read());
                let unchanged = here.filter(|&here| here == source.read());
                canary::step();
                if let Some(same) = unchanged {
                    let _ = store.fill(ticket, ANN.hash, ANN.name, Canary::new(same), META);
                }
            });
            scope.spawn(|| {
                source.change(|_| store.remove(ANN.hash));
                source.look(&store, ANN);
            });
        });
        source.look(&store, ANN);
        store.check_invariants();
    });
}
