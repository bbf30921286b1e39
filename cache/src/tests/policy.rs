//! Tests of the adaptive TTL, and of policy changes that affect existing entries.

use std::sync::Arc;
use std::time::Duration;

use super::expiry::store;
use super::{StoreExt, hash_of};
use crate::{KeyPolicy, Times};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn hits_extend_the_adaptive_ttl_up_to_its_maximum() {
    let (time, store) = store(|settings| {
        settings.ttl = Some(10 * SECOND);
        settings.growth = Some((1.5, 60 * SECOND));
    });
    store.put(hash_of(1), b"used", 1);
    store.put(hash_of(2), b"not", 2);
    time.advance(9 * SECOND, &store);
    assert_eq!(store.get(hash_of(1), b"used"), Some(1));
    time.advance(4 * SECOND, &store);
    assert_eq!((store.get(hash_of(1), b"used"), store.get(hash_of(2), b"not")), (Some(1), None));
    // The lifetime grows from 10 s to 15 s, 22 s and so on.
    (0..10).for_each(|_| assert_eq!(store.get(hash_of(1), b"used"), Some(1)));
    time.advance(46 * SECOND, &store);
    assert_eq!(store.get(hash_of(1), b"used"), Some(1));
    time.advance(2 * SECOND, &store);
    assert_eq!(store.get(hash_of(1), b"used"), None, "the maximum lifetime is one minute");
}

#[test]
fn adaptive_ttl_policy_overrides_the_default_time_to_idle() {
    let (time, store) = store(|settings| {
        settings.ttl = Some(10 * SECOND);
        settings.idle = Some(5 * SECOND);
        let ttl_max = |key: &[u8]| (key[0] > 0).then_some(60 * SECOND);
        let policy_of = move |key: &[u8]| KeyPolicy {
            number: key[0],
            ttl_max: ttl_max(key),
            ..KeyPolicy::default()
        };
        settings.policy_of = Some(Arc::new(policy_of));
    });
    store.set_times(1, &Times { growth: Some(2.0), ..Times::default() });
    store.put(hash_of(1), &[1], 1);
    store.put(hash_of(2), &[0], 2);
    time.advance(9 * SECOND, &store);
    assert_eq!((store.get(hash_of(1), &[1]), store.get(hash_of(2), &[0])), (Some(1), None));
    time.advance(9 * SECOND, &store);
    assert_eq!(store.get(hash_of(1), &[1]), Some(1));
}

#[test]
fn policy_change_applies_to_existing_entries() {
    let (time, store) = store(|settings| {
        settings.ttl = Some(10 * SECOND);
        let policy_of = |key: &[u8]| KeyPolicy { number: key[0], ..KeyPolicy::default() };
        settings.policy_of = Some(Arc::new(policy_of));
    });
    let grace = |seconds| Times { grace: Some(seconds * SECOND), ..Times::default() };
    store.put(hash_of(1), &[0], 1);
    store.put(hash_of(2), &[255], 2);
    store.set_times(255, &grace(5));
    let get_stale = |number: u64, key: u8| {
        store.with_stale(hash_of(number), &[key], |entry, is_stale| (*entry.value(), is_stale))
    };
    time.advance(12 * SECOND, &store);
    assert_eq!((get_stale(1, 0), get_stale(2, 255)), (None, Some((2, true))));
    store.set_times(255, &grace(1));
    assert_eq!(get_stale(2, 255), None);
}
