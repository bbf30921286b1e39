//! Soft invalidations that race with hard invalidations, sweeps and readers that extend expiry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use shuttle::thread;

use crate::canary::Canary;
use crate::explore::{ANN, Key, TAG, explore, get, store, write};
use weft_cache_interleaved::{Store, TimeSource};

/// Nanoseconds by which each read advances the clock: a few ticks.
const STEP: u64 = 1 << 26;

/// Reads with stale values allowed.
fn get_stale(store: &Store<Canary>, key: Key) -> Option<u64> {
    store.with_stale(key.hash, key.name, |entry, _| entry.value().read())
}

fn sweep(store: &Store<Canary>) {
    while store.housekeep().is_zero() {}
}

fn soften_then_remove(soften: fn(&Store<Canary>), remove: fn(&Store<Canary>)) {
    explore(move || {
        let now = Arc::new(AtomicU64::new(1));
        let store = store(|settings| {
            settings.keeps_stale = true;
            settings.idle = Some(Duration::from_secs(3_600));
            settings.time = TimeSource::new(move || now.fetch_add(STEP, Ordering::Relaxed));
        });
        write(&store, ANN, 1);
        thread::scope(|scope| {
            scope.spawn(|| {
                soften(&store);
                assert_eq!(get(&store, ANN), None, "a normal read returned a stale value");
                remove(&store);
                assert_eq!(get_stale(&store, ANN), None, "a stale read returned a removed value");
            });
            scope.spawn(|| _ = get(&store, ANN));
            scope.spawn(|| sweep(&store));
        });
        assert_eq!((get(&store, ANN), get_stale(&store, ANN)), (None, None));
        while !store.is_empty() {
            sweep(&store); // repeats until the pause between sweeps has elapsed
        }
        store.check_invariants();
    });
}

#[test]
fn soft_key_invalidation_serves_only_stale_reads_until_removal() {
    soften_then_remove(|store| store.soften(&[ANN.hash.0]), |store| store.remove(ANN.hash));
}

#[test]
fn soft_tag_invalidation_serves_only_stale_reads_until_removal() {
    soften_then_remove(|store| store.soften_tag(TAG), |store| store.remove_tag(TAG));
}

#[test]
fn prefix_invalidation_removes_an_entry_made_stale_by_tag() {
    soften_then_remove(|store| store.soften_tag(TAG), |store| store.remove_prefix(b"user/"));
}
