//! Reads of leased entries, racing with expiry, revocation, renewal, new grants and sweeps.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use shuttle::thread;

use crate::canary::Canary;
use crate::explore::{ANN, DAN, Key, META, explore, look, store};
use weft_cache_interleaved::{Store, TimeSource};

const LIFETIME: Duration = Duration::from_secs(1);
/// A duration in nanoseconds that exceeds both [`LIFETIME`] and the sweep interval.
const LONG: u64 = 10_000_000_000;

/// Returns a manual clock, and a store that uses it and has started its sweep interval.
fn timed() -> (Arc<AtomicU64>, Store<Canary>) {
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
fn hang(store: &Store<Canary>, key: Key, lease: &[u8], version: u64) -> bool {
    let ticket = store.begin_fill();
    let Some(tag) = store.lease_tag(lease, ticket) else { return false };
    let meta = weft_cache_interleaved::EntryMeta { tags: &[tag], ..META };
    store.fill(ticket, key.hash, key.name, Canary::new(version), meta).is_ok()
}

#[test]
fn what_went_with_its_lease_is_not_found_while_that_begins_anew_and_is_swept() {
    explore(|| {
        let (now, store) = timed();
        store.keep_lease(b"a", Some(LIFETIME)).unwrap();
        assert!(hang(&store, ANN, b"a", 1));
        now.fetch_add(LONG, SeqCst);
        thread::scope(|scope| {
            scope.spawn(|| (0..3).for_each(|_| assert_eq!(look(&store, ANN), None)));
            scope.spawn(|| {
                store.keep_lease(b"a", Some(LIFETIME)).unwrap();
                assert!(hang(&store, DAN, b"a", 2));
                assert_eq!(look(&store, DAN), Some(2), "an entry of the new grant must be found");
            });
            scope.spawn(|| sweep(&store));
        });
        assert_eq!((look(&store, ANN), look(&store, DAN)), (None, Some(2)));
        store.check_invariants();
    });
}

#[test]
fn what_hangs_on_a_lease_is_found_while_that_is_kept_alive_and_a_sweep_passes() {
    explore(|| {
        let (now, store) = timed();
        store.keep_lease(b"a", Some(3 * Duration::from_nanos(LONG))).unwrap();
        assert!(hang(&store, ANN, b"a", 1));
        now.fetch_add(LONG, SeqCst);
        thread::scope(|scope| {
            scope.spawn(|| (0..3).for_each(|_| assert_eq!(look(&store, ANN), Some(1))));
            scope.spawn(|| (0..2).for_each(|_| _ = store.keep_lease(b"a", None).unwrap()));
            scope.spawn(|| sweep(&store));
        });
        assert_eq!(look(&store, ANN), Some(1));
        store.check_invariants();
    });
}

#[test]
fn what_hung_on_a_revoked_lease_is_not_found_though_another_gets_its_place() {
    explore(|| {
        let (_now, store) = timed();
        store.keep_lease(b"a", Some(LIFETIME)).unwrap();
        assert!(hang(&store, ANN, b"a", 1));
        thread::scope(|scope| {
            scope.spawn(|| {
                store.end_lease(b"a");
                (0..2).for_each(|_| assert_eq!(look(&store, ANN), None, "found a dead entry"));
            });
            scope.spawn(|| (0..2).for_each(|_| _ = hang(&store, ANN, b"a", 2)));
            scope.spawn(|| {
                for lease in [b"b", b"c"] {
                    // The table has only two lease slots.
                    let _ = store.keep_lease(lease, Some(LIFETIME));
                }
            });
        });
        assert_eq!(look(&store, ANN), None, "found a dead entry");
        store.check_invariants();
    });
}
