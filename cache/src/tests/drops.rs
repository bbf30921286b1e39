//! Tests of values whose destructors run application code.

use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use super::{StoreExt, hash_of, store};
use crate::sync::collect_rest;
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
fn full_drop_backlog_blocks_inserts_but_not_invalidations() {
    let store = store(16);
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock().unwrap();
    store.put(hash_of(0), b"k", Value(Some(Arc::clone(&gate))));
    let mut written = 0;
    while !store.is_clogged() {
        store.put(hash_of(written % 50), b"k", Value(None));
        written += 1;
        assert!(written < 200_000, "the drop backlog is unbounded");
    }
    assert!(written > 60_000, "the backlog was full after only {written} writes");
    let fill = |number| {
        let ticket = store.begin_fill();
        store.fill(ticket, hash_of(number), b"k", Value(None), EntryMeta::default())
    };
    let cached =
        (0..50).find(|&number| store.peek_cloned(hash_of(number), b"k").is_some()).unwrap();
    store.remove(hash_of(cached));
    assert!(store.peek_cloned(hash_of(cached), b"k").is_none());

    drop(closed);
    while store.is_clogged() {
        thread::yield_now();
    }
    fill(77).unwrap();
    assert!(store.peek_cloned(hash_of(77), b"k").is_some());
    while store.stats().leaving > 0 {
        store.free();
    }
}

#[test]
fn panicking_destructor_does_not_leak_other_values() {
    #[derive(Clone)]
    struct Panics(Arc<()>);
    impl Drop for Panics {
        fn drop(&mut self) {
            assert_eq!(Arc::strong_count(&self.0), 0, "deliberate destructor panic");
        }
    }
    let store = store(1_000);
    let alive = Arc::new(());
    (0..500).for_each(|number| store.put(hash_of(number), b"k", Panics(Arc::clone(&alive))));
    (0..250).for_each(|number| store.remove(hash_of(number)));
    let refused = store.begin_fill();
    store.remove(hash_of(1));
    assert!(!store.try_fill(refused, hash_of(1), b"k", Panics(Arc::clone(&alive))));
    drop(store.hold(Panics(Arc::clone(&alive))));
    while Arc::strong_count(&alive) > 251 || store.stats().leaving > 0 {
        store.free();
    }
    drop(store);
    assert_eq!(Arc::strong_count(&alive), 1, "remaining values are dropped inline with the store");
}

#[test]
fn small_cache_of_plain_values_is_freed_inline() {
    let (mut store, value) = (store(1_000), Arc::new(String::new()));
    (0..100).for_each(|number| store.put(hash_of(number), b"k", Arc::clone(&value)));
    store.retire();
    assert_eq!(store.len(), 100);
    drop(store);
    assert_eq!(Arc::strong_count(&value), 1);
}

#[test]
fn large_cache_of_plain_values_is_freed_on_the_drop_thread() {
    let (mut store, value) = (store(20_000), Arc::new(String::new()));
    (0..10_000).for_each(|number| store.put(hash_of(number), b"k", Arc::clone(&value)));
    store.retire();
    assert_eq!(store.len(), 0, "the entries have left the store, which is still alive");
    while Arc::strong_count(&value) > 1 {
        thread::yield_now();
    }
}

/// Reports the thread that drops it.
#[derive(Clone)]
struct DropReporter(mpsc::SyncSender<thread::ThreadId>);

impl Drop for DropReporter {
    fn drop(&mut self) {
        self.0.send(thread::current().id()).expect("receiver is alive");
    }
}

#[test]
fn housekeeping_runs_no_destructor_that_writers_may_run() {
    let settings = Settings { is_foreign: false, ..Settings::new(TimeSource::default()) };
    let (store, (tx, rx)) = (Store::new(settings).unwrap(), mpsc::sync_channel(100));
    (0..100).for_each(|number| store.put(hash_of(number), b"k", DropReporter(tx.clone())));
    store.clear();
    let mut threads = Vec::new();
    while threads.len() < 100 {
        store.housekeep();
        threads.extend(rx.try_iter());
    }
    assert!(!threads.contains(&thread::current().id()));
}

#[test]
fn destructors_left_by_writers_run_on_the_drop_thread() {
    for entries in [100, 10_000] {
        let settings = Settings { is_foreign: false, ..Settings::new(TimeSource::default()) };
        let mut store = Store::new(settings).unwrap();
        let (tx, rx) = mpsc::sync_channel(entries as usize);
        for number in 0..entries {
            let ticket = store.begin_fill();
            store
                .fill(ticket, hash_of(number), b"k", DropReporter(tx.clone()), EntryMeta::default())
                .unwrap();
        }
        drop(tx);
        // These wait for the collector, which any thread may run after the store is gone.
        store.apply(&(0..entries).map(|number| hash_of(number).0).step_by(2).collect::<Vec<_>>());
        store.retire();
        drop(store);
        while !collect_rest() {}
        // The iterator ends when the last value is dropped.
        let dropped_inline: Vec<_> =
            rx.iter().map(|thread| thread == thread::current().id()).collect();
        assert_eq!(dropped_inline, vec![false; entries as usize]);
    }
}
