//! Tests of federation hits: hits on values that came from another region.

use std::time::Duration;

use super::expiry::store;
use super::{StoreExt, hash_of};
use crate::{EntryMeta, Store};

const SECOND: Duration = Duration::from_secs(1);

fn fill_from_other_region(store: &Store<u64>, key: u64) -> bool {
    store.try_fill(store.begin_fill().for_other_region(), hash_of(key), b"k", key)
}

fn counts(store: &Store<u64>) -> (u64, u64) {
    (store.stats().hits, store.stats().federation_hits)
}

#[test]
fn federation_hits_count_each_kind_of_lookup_once() {
    let (_, store) = store(|_| {});
    assert!(fill_from_other_region(&store, 1));
    store.put(hash_of(2), b"k", 2);
    assert_eq!((store.get(hash_of(1), b"k"), store.get(hash_of(2), b"k")), (Some(1), Some(2)));
    assert_eq!(counts(&store), (2, 1));
    store.with_all(&[(hash_of(1), b"k"), (hash_of(2), b"k")], |_| ());
    store.with_stale(hash_of(1), b"k", |_, _| ());
    assert_eq!(counts(&store), (5, 3));
    let view = store.peek(hash_of(1), b"k", |entry| {
        (entry.is_from_other_region(), entry.expires_in(), entry.has_passed(0.0))
    });
    assert_eq!(view, Some((true, None, false)), "the placeholder expiry must stay hidden");
    store.clear();
    assert_eq!((store.get(hash_of(1), b"k"), counts(&store)), (None, (5, 3)));
}

#[test]
fn federation_mark_does_not_weaken_the_fence() {
    let (_, store) = store(|_| {});
    let invalidations: [fn(&Store<u64>); 3] =
        [|store| store.remove(hash_of(1)), |store| store.remove_prefix(b"k"), Store::clear];
    for invalidate in invalidations {
        assert!(fill_from_other_region(&store, 1));
        let ticket = store.begin_fill().for_other_region();
        invalidate(&store);
        assert!(store.fill(ticket, hash_of(1), b"k", 0, EntryMeta::default()).is_err());
        assert_eq!(store.get(hash_of(1), b"k"), None);
    }
}

#[test]
fn federation_mark_leaves_the_time_to_idle_in_effect() {
    let (time, store) = store(|settings| settings.idle = Some(10 * SECOND));
    assert!(fill_from_other_region(&store, 1));
    for (pause, found) in [(8, Some(1)), (8, Some(1)), (11, None)] {
        time.advance(pause * SECOND, &store);
        assert_eq!(store.get(hash_of(1), b"k"), found);
    }
    assert_eq!(counts(&store), (2, 2));
}

#[test]
fn federation_mark_follows_the_latest_push() {
    let (_, store) = store(|settings| settings.version_of = Some(|&version: &u64| version));
    let (hash, key) = (hash_of(1), b"k");
    store.put(hash, key, 1);
    let remote = store.outdate(hash, key, 2).unwrap().for_other_region();
    store.push(remote, hash, key, 2).unwrap();
    assert_eq!((store.get(hash, key), counts(&store)), (Some(2), (1, 1)));
    store.push(store.outdate(hash, key, 3).unwrap(), hash, key, 3).unwrap();
    assert_eq!((store.get(hash, key), counts(&store)), (Some(3), (2, 1)));
}
