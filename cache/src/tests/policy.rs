//! Tests of the adaptive TTL, and of policy changes that affect existing entries.

use std::sync::Arc;
use std::time::Duration;

use super::expiry::store;
use super::{Plain, apart};
use crate::{KeyPolicy, Times};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn what_is_in_use_lives_longer_up_to_a_limit_and_the_rest_does_not() {
    let (hand, store) = store(|settings| {
        settings.ttl = Some(10 * SECOND);
        settings.growth = Some((1.5, 60 * SECOND));
    });
    store.put(apart(1), b"used", 1);
    store.put(apart(2), b"not", 2);
    hand.pass(9 * SECOND, &store);
    assert_eq!(store.get(apart(1), b"used"), Some(1));
    hand.pass(4 * SECOND, &store);
    assert_eq!((store.get(apart(1), b"used"), store.get(apart(2), b"not")), (Some(1), None));
    // The lifetime grows from 10 s to 15 s, 22 s and so on.
    (0..10).for_each(|_| assert_eq!(store.get(apart(1), b"used"), Some(1)));
    hand.pass(46 * SECOND, &store);
    assert_eq!(store.get(apart(1), b"used"), Some(1));
    hand.pass(2 * SECOND, &store);
    assert_eq!(store.get(apart(1), b"used"), None, "the maximum lifetime is one minute");
}

#[test]
fn a_life_that_grows_by_its_policy_does_not_idle_away() {
    let (hand, store) = store(|settings| {
        settings.ttl = Some(10 * SECOND);
        settings.idle = Some(5 * SECOND);
        let ttl_max = |key: &[u8]| (key[0] > 0).then_some(60 * SECOND);
        let of = move |key: &[u8]| KeyPolicy {
            number: key[0],
            ttl_max: ttl_max(key),
            ..KeyPolicy::default()
        };
        settings.policy_of = Some(Arc::new(of));
    });
    store.set_times(1, &Times { growth: Some(2.0), ..Times::default() });
    store.put(apart(1), &[1], 1);
    store.put(apart(2), &[0], 2);
    hand.pass(9 * SECOND, &store);
    assert_eq!((store.get(apart(1), &[1]), store.get(apart(2), &[0])), (Some(1), None));
    hand.pass(9 * SECOND, &store);
    assert_eq!(store.get(apart(1), &[1]), Some(1));
}

#[test]
fn entries_follow_their_policy_when_it_changes() {
    let (hand, store) = store(|settings| {
        settings.ttl = Some(10 * SECOND);
        let of = |key: &[u8]| KeyPolicy { number: key[0], ..KeyPolicy::default() };
        settings.policy_of = Some(Arc::new(of));
    });
    let grace = |seconds| Times { grace: Some(seconds * SECOND), ..Times::default() };
    store.put(apart(1), &[0], 1);
    store.put(apart(2), &[255], 2);
    store.set_times(255, &grace(5));
    let shown = |number: u64, key: u8| {
        store.with_stale(apart(number), &[key], |entry, is_stale| (*entry.value(), is_stale))
    };
    hand.pass(12 * SECOND, &store);
    assert_eq!((shown(1, 0), shown(2, 255)), (None, Some((2, true))));
    store.set_times(255, &grace(1));
    assert_eq!(shown(2, 255), None);
}
