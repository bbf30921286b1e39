//! Tests of values whose destructors run application code.

use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use super::{Plain, apart, store};
use crate::{EntryMeta, Settings, Store, TimeSource};

/// A value whose destructor acquires its lock, if it has one.
#[derive(Clone)]
struct Value(Option<Arc<Mutex<()>>>);

impl Drop for Value {
    fn drop(&mut self) {
        if let Some(gate) = &self.0 {
            drop(gate.lock().unwrap());
        }
    }
}

#[test]
fn while_too_many_values_wait_for_their_drop_nothing_is_stored_and_invalidations_go_on() {
    let store = store(16);
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock().unwrap();
    store.put(apart(0), b"k", Value(Some(Arc::clone(&gate))));
    let mut written = 0;
    while !store.is_clogged() {
        store.put(apart(written % 50), b"k", Value(None));
        written += 1;
        assert!(written < 200_000, "the drop backlog is unbounded");
    }
    assert!(written > 60_000, "the backlog was full after only {written} writes");
    let fill = |number| {
        let ticket = store.begin_fill();
        store.fill(ticket, apart(number), b"k", Value(None), EntryMeta::default())
    };
    let held = (0..50).find(|&number| store.look(apart(number), b"k").is_some()).unwrap();
    store.remove(apart(held));
    assert!(store.look(apart(held), b"k").is_none());

    drop(closed);
    while store.is_clogged() {
        thread::yield_now();
    }
    fill(77).unwrap();
    assert!(store.look(apart(77), b"k").is_some());
    while store.stats().leaving > 0 {
        store.free();
    }
}

#[test]
fn a_value_that_panics_as_it_is_dropped_takes_no_others_memory_along() {
    #[derive(Clone)]
    struct Panics(Arc<()>);
    impl Drop for Panics {
        fn drop(&mut self) {
            assert_eq!(Arc::strong_count(&self.0), 0, "deliberate destructor panic");
        }
    }
    let store = store(1_000);
    let alive = Arc::new(());
    (0..500).for_each(|number| store.put(apart(number), b"k", Panics(Arc::clone(&alive))));
    (0..250).for_each(|number| store.remove(apart(number)));
    let refused = store.begin_fill();
    store.remove(apart(1));
    assert!(!store.store(refused, apart(1), b"k", Panics(Arc::clone(&alive))));
    drop(store.hold(Panics(Arc::clone(&alive))));
    while Arc::strong_count(&alive) > 251 || store.stats().leaving > 0 {
        store.free();
    }
    drop(store);
    assert_eq!(Arc::strong_count(&alive), 1, "remaining values are dropped inline with the store");
}

#[test]
fn a_large_cache_of_plain_values_is_freed_by_another_thread_than_drops_it() {
    /// Reports the thread that drops it.
    struct Told(mpsc::SyncSender<thread::ThreadId>);
    impl Drop for Told {
        fn drop(&mut self) {
            self.0.send(thread::current().id()).expect("receiver is alive");
        }
    }
    for (entries, is_own) in [(100, true), (10_000, false)] {
        let settings = Settings { is_foreign: false, ..Settings::new(TimeSource::default()) };
        let mut store = Store::new(settings).unwrap();
        let (told, tells) = mpsc::sync_channel(entries as usize);
        for number in 0..entries {
            let ticket = store.begin_fill();
            store
                .fill(ticket, apart(number), b"k", Told(told.clone()), EntryMeta::default())
                .unwrap();
        }
        drop(told);
        store.retire();
        drop(store);
        // The iterator ends when the last value is dropped.
        let by: Vec<_> = tells.iter().map(|thread| thread == thread::current().id()).collect();
        assert_eq!(by, vec![is_own; entries as usize]);
    }
}
