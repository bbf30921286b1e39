//! Reads of leased entries, racing with expiry, revocation, renewal, new grants and sweeps.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use shuttle::thread;

use crate::canary::Canary;
use crate::explore::{ANN, DAN, Key, META, explore, get, store};
use weft_cache_interleaved::{Store, TimeSource};

const LIFETIME: Duration = Duration::from_secs(1);
/// A duration in nanoseconds that exceeds both [`LIFETIME`] and the sweep interval.
const LONG_NANOS: u64 = 10_000_000_000;

/// Returns a manual clock, and a store that uses it and has started its sweep interval.
fn store_with_clock() -> (Arc<AtomicU64>, Store<Canary>) {
    let now = Arc::new(AtomicU64::new(1));
    let read = Arc::clone(&now);
    let store = store(|settings| settings.time = TimeSource::new(move || read.load(SeqCst)));
    store.housekeep();
    (now, store)
}

fn sweep(store: &Store<Canary>) {
    while store.housekeep().is_zero() {}
}

/// Stores a value attached to a lease. Returns `false` if the lease is not active.
fn fill_leased(store: &Store<Canary>, key: Key, lease: &[u8], version: u64) -> bool {
    let ticket = store.begin_fill();
    let Some(tag) = store.lease_tag(lease, ticket) else { return false };
    let meta = weft_cache_interleaved::EntryMeta { tags: &[tag], ..META };
    store.fill(ticket, key.hash, key.name, Canary::new(version), meta).is_ok()
}

#[test]
fn expired_entry_stays_dead_during_regrant_and_sweep() {
    explore(|| {
        let (now, store) = store_with_clock();
        store.keep_lease(b"a", Some(LIFETIME)).unwrap();
        assert!(fill_leased(&store, ANN, b"a", 1));
        now.fetch_add(LONG_NANOS, SeqCst);
        thread::scope(|scope| {
            scope.spawn(|| (0..3).for_each(|_| assert_eq!(get(&store, ANN), None)));
            scope.spawn(|| {
                store.keep_lease(b"a", Some(LIFETIME)).unwrap();
                assert!(fill_leased(&store, DAN, b"a", 2));
                assert_eq!(get(&store, DAN), Some(2), "an entry of the new grant must be found");
            });
            scope.spawn(|| sweep(&store));
        });
        assert_eq!((get(&store, ANN), get(&store, DAN)), (None, Some(2)));
        store.check_invariants();
    });
}

#[test]
fn leased_entry_survives_renewal_and_sweep() {
    explore(|| {
        let (now, store) = store_with_clock();
        store.keep_lease(b"a", Some(3 * Duration::from_nanos(LONG_NANOS))).unwrap();
        assert!(fill_leased(&store, ANN, b"a", 1));
        now.fetch_add(LONG_NANOS, SeqCst);
        thread::scope(|scope| {
            scope.spawn(|| (0..3).for_each(|_| assert_eq!(get(&store, ANN), Some(1))));
            scope.spawn(|| (0..2).for_each(|_| _ = store.keep_lease(b"a", None).unwrap()));
            scope.spawn(|| sweep(&store));
        });
        assert_eq!(get(&store, ANN), Some(1));
        store.check_invariants();
    });
}

#[test]
fn revoked_entry_stays_dead_when_the_slot_is_reused() {
    explore(|| {
        let (_now, store) = store_with_clock();
        store.keep_lease(b"a", Some(LIFETIME)).unwrap();
        assert!(fill_leased(&store, ANN, b"a", 1));
        thread::scope(|scope| {
            scope.spawn(|| {
                store.end_lease(b"a");
                (0..2).for_each(|_| assert_eq!(get(&store, ANN), None, "found a dead entry"));
            });
            scope.spawn(|| (0..2).for_each(|_| _ = fill_leased(&store, ANN, b"a", 2)));
            scope.spawn(|| {
                for lease in [b"b", b"c"] {
                    // The table has only two lease slots.
                    let _ = store.keep_lease(lease, Some(LIFETIME));
                }
            });
        });
        assert_eq!(get(&store, ANN), None, "found a dead entry");
        store.check_invariants();
    });
}
