//! Tests of removal listeners and scans.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use super::expiry::{self, ManualClock};
use super::{StoreExt, hash_of};
use crate::{RemovalCause, Store};

const TIMEOUT: Duration = Duration::from_secs(30);

type Removals = Receiver<(Vec<u8>, u32, RemovalCause)>;

fn store_with_listener(capacity: usize) -> (ManualClock, Store<u32>, Removals) {
    let (tx, removals) = mpsc::sync_channel(1_000);
    let (time, store) = expiry::store(|settings| {
        settings.capacity = capacity;
        settings.ttl = Some(Duration::from_secs(60));
        settings.listener = Some(Box::new(move |removal| {
            tx.send((removal.key.to_vec(), *removal.value, removal.cause)).unwrap();
            assert_ne!(*removal.value, 13, "deliberate listener panic");
        }));
    });
    (time, store, removals)
}

#[test]
fn listener_receives_each_removal_with_its_cause() {
    let (time, store, removals) = store_with_listener(1_000);
    let expect_removal = |cause, value| {
        store.free();
        assert_eq!(removals.recv_timeout(TIMEOUT), Ok((b"k".to_vec(), value, cause)));
    };
    for value in [1, 13, 3] {
        store.put(hash_of(1), b"k", value);
    }
    expect_removal(RemovalCause::Replaced, 1);
    expect_removal(RemovalCause::Replaced, 13);
    store.remove(hash_of(1));
    expect_removal(RemovalCause::Invalidated, 3);
    store.put(hash_of(1), b"k", 4);
    store.remove_prefix(b"k");
    time.advance(Duration::from_secs(1), &store);
    expect_removal(RemovalCause::Invalidated, 4);
    store.put(hash_of(1), b"k", 5);
    time.advance(Duration::from_secs(70), &store);
    expect_removal(RemovalCause::Expired, 5);
    let load = store.begin_fill();
    store.remove(hash_of(1));
    assert!(!store.try_fill(load, hash_of(1), b"k", 6));
    store.free();
    assert!(removals.try_recv().is_err(), "a rejected fill is not a removal");
}

#[test]
fn listener_receives_evictions() {
    let (_, store, removals) = store_with_listener(10);
    for number in 0..100 {
        store.put(hash_of(number), &number.to_le_bytes(), 7);
    }
    store.free();
    for _ in 0..100 - store.len() {
        assert_eq!(removals.recv_timeout(TIMEOUT).unwrap().2, RemovalCause::Evicted);
    }
}

#[test]
fn scan_visits_each_live_entry_once() {
    let (time, store) = expiry::store(|settings| settings.capacity = 100_000);
    for number in 0..5_000_u32 {
        store.put(hash_of(number.into()), &number.to_le_bytes(), number);
    }
    store.remove(hash_of(7));
    store.remove_prefix(&8_u32.to_le_bytes());
    time.advance(Duration::from_secs(3), &store);
    let (mut seen, mut next) = (BTreeMap::new(), Some(0));
    while let Some(cursor) = next {
        next = store.scan(cursor, |entry| {
            assert_eq!(seen.insert(*entry.value(), entry.age().unwrap()), None);
        });
    }
    let expected = (0..5_000).filter(|number| ![7, 8].contains(number));
    assert!(seen.keys().copied().eq(expected));
    let age = Duration::from_secs(3);
    assert!(
        seen.values().all(|&actual| actual >= age && actual < age + Duration::from_millis(100))
    );
}
