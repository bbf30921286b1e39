//! Loading-cache operations that race with an invalidation: refresh-ahead, serving an expired value
//! when a load is slow or fails, and revalidation of an unchanged value.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, META, Source, explore, get, store, write};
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
fn get_stale(store: &Store<Canary>) -> Option<u64> {
    store.peek_stale(ANN.hash, ANN.name, |entry, _| entry.value().read())
}

fn load(store: &Store<Canary>, source: &Source, meta: EntryMeta<'_>) {
    let ticket = store.begin_fill();
    let loaded = Canary::new(source.read());
    canary::step();
    let _ = store.fill(ticket, ANN.hash, ANN.name, loaded, meta);
}

#[test]
fn refresh_does_not_restore_an_invalidated_value() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| load(&store, &source, META));
            scope.spawn(|| {
                source.get(&store, ANN);
                source.get(&store, ANN);
            });
            scope.spawn(|| {
                source.change(|_| store.remove(ANN.hash));
                source.get(&store, ANN);
            });
        });
        source.get(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn grace_period_does_not_serve_an_invalidated_value() {
    explore(|| {
        let ((store, now), source) = (with_grace(), Source::new());
        write(&store, ANN, 0);
        now.fetch_add(HOUR.as_nanos() as u64 * 3 / 2, Ordering::Relaxed);
        assert_eq!(
            (get(&store, ANN), get_stale(&store)),
            (None, Some(0)),
            "the entry is in its grace period"
        );
        thread::scope(|scope| {
            scope.spawn(|| load(&store, &source, EntryMeta::default()));
            scope.spawn(|| {
                source.check_fresh(|| get_stale(&store));
                source.check_fresh(|| get_stale(&store));
            });
            scope.spawn(|| {
                source.change(|_| store.remove(ANN.hash));
                source.check_fresh(|| get_stale(&store));
            });
        });
        source.check_fresh(|| get_stale(&store));
        store.check_invariants();
    });
}

#[test]
fn revalidated_value_is_not_kept_after_a_source_change() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| {
                // After the load starts, the loader reads the cached value and finds it unchanged.
                let ticket = store.begin_fill();
                let cached = store.peek(ANN.hash, ANN.name, |entry| entry.value().read());
                let unchanged = cached.filter(|&cached| cached == source.read());
                canary::step();
                if let Some(same) = unchanged {
                    let _ = store.fill(ticket, ANN.hash, ANN.name, Canary::new(same), META);
                }
            });
            scope.spawn(|| {
                source.change(|_| store.remove(ANN.hash));
                source.get(&store, ANN);
            });
        });
        source.get(&store, ANN);
        store.check_invariants();
    });
}
