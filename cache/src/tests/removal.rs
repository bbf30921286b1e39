//! Tests of removal listeners and scans.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use super::expiry::{self, Hand};
use super::{Plain, apart};
use crate::{RemovalCause, Store};

const PATIENCE: Duration = Duration::from_secs(30);

type Told = Receiver<(Vec<u8>, u32, RemovalCause)>;

fn listened(capacity: usize) -> (Hand, Store<u32>, Told) {
    let (tell, told) = mpsc::sync_channel(1_000);
    let (hand, store) = expiry::store(|settings| {
        settings.capacity = capacity;
        settings.ttl = Some(Duration::from_secs(60));
        settings.listener = Some(Box::new(move |removal| {
            tell.send((removal.key.to_vec(), *removal.value, removal.cause)).unwrap();
            assert_ne!(*removal.value, 13, "deliberate listener panic");
        }));
    });
    (hand, store, told)
}

#[test]
fn a_listener_is_told_of_each_entry_that_goes_and_why() {
    let (hand, store, told) = listened(1_000);
    let expects = |cause, value| {
        store.free();
        assert_eq!(told.recv_timeout(PATIENCE), Ok((b"k".to_vec(), value, cause)));
    };
    for value in [1, 13, 3] {
        store.put(apart(1), b"k", value);
    }
    expects(RemovalCause::Replaced, 1);
    expects(RemovalCause::Replaced, 13);
    store.remove(apart(1));
    expects(RemovalCause::Invalidated, 3);
    store.put(apart(1), b"k", 4);
    store.remove_prefix(b"k");
    hand.pass(Duration::from_secs(1), &store);
    expects(RemovalCause::Invalidated, 4);
    store.put(apart(1), b"k", 5);
    hand.pass(Duration::from_secs(70), &store);
    expects(RemovalCause::Expired, 5);
    let load = store.begin_fill();
    store.remove(apart(1));
    assert!(!store.store(load, apart(1), b"k", 6));
    store.free();
    assert!(told.try_recv().is_err(), "a rejected fill is not a removal");
}

#[test]
fn what_makes_room_is_told_of() {
    let (_, store, told) = listened(10);
    for number in 0..100 {
        store.put(apart(number), &number.to_le_bytes(), 7);
    }
    store.free();
    for _ in 0..100 - store.len() {
        assert_eq!(told.recv_timeout(PATIENCE).unwrap().2, RemovalCause::Evicted);
    }
}

#[test]
fn a_scan_shows_each_entry_once_and_no_dead_one() {
    let (hand, store) = expiry::store(|settings| settings.capacity = 100_000);
    for number in 0..5_000_u32 {
        store.put(apart(number.into()), &number.to_le_bytes(), number);
    }
    store.remove(apart(7));
    store.remove_prefix(&8_u32.to_le_bytes());
    hand.pass(Duration::from_secs(3), &store);
    let (mut seen, mut from) = (BTreeMap::new(), Some(0));
    while let Some(place) = from {
        from = store.scan(place, |entry| {
            assert_eq!(seen.insert(*entry.value(), entry.age().unwrap()), None);
        });
    }
    let expected = (0..5_000).filter(|number| ![7, 8].contains(number));
    assert!(seen.keys().copied().eq(expected));
    let age = Duration::from_secs(3);
    assert!(seen.values().all(|&is| is >= age && is < age + Duration::from_millis(100)));
}
