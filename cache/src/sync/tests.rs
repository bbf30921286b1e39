//! Tests of epoch reclamation, thread slots and background workers.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;
use std::thread;

use super::atomic::Ordering::{Acquire, Release};
use super::epoch::Collector;
use super::{Guard, Worker, pin};

fn collector() -> &'static Collector {
    Box::leak(Box::new(Collector::new()))
}

/// Defers a closure, and returns a function that reports whether it has run.
fn defer(guard: &Guard) -> impl Fn() -> bool + use<> {
    let done = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&done);
    guard.defer(move || flag.store(true, Release));
    move || done.load(Acquire)
}

#[test]
fn deferred_work_runs_once_other_threads_unpin() {
    let collector = collector();
    let slot = collector.register();
    let (pinned_tx, pinned_rx) = mpsc::sync_channel(1);
    let (unpin_tx, unpin_rx) = mpsc::sync_channel::<()>(1);
    let reader = thread::spawn(move || {
        let guard = collector.register().pin();
        pinned_tx.send(()).expect("main thread is waiting");
        unpin_rx.recv().expect("main thread sends the signal");
        drop(guard);
    });
    pinned_rx.recv().expect("reader pins");
    let done = defer(&slot.pin());
    for _ in 0..10 {
        collector.collect();
        assert!(!done(), "deferred work ran while a reader was pinned");
    }
    unpin_tx.send(()).expect("reader is waiting");
    reader.join().expect("reader does not panic");
    collector.collect();
    collector.collect();
    assert!(done());
}

#[test]
fn deferring_many_closures_triggers_collection() {
    let slot = collector().register();
    let first = defer(&slot.pin());
    let mut removals = 0;
    while !first() {
        slot.pin().defer(|| {});
        removals += 1;
        assert!(removals < 1_000, "no collection was triggered");
    }
}

#[test]
fn slots_of_exited_threads_are_reused() {
    let number = || thread::spawn(|| pin().thread()).join().expect("thread does not panic");
    // Tests that run concurrently occupy slots too.
    let highest = (0..1_000).map(|_| number()).max().expect("range is not empty");
    assert!(highest < 500, "{highest}");
    let both = [pin().thread(), number()];
    assert_ne!(both[0], both[1]);
}

#[test]
fn pin_works_in_thread_local_destructor() {
    struct PinOnDrop(mpsc::SyncSender<usize>);
    impl Drop for PinOnDrop {
        fn drop(&mut self) {
            self.0.send(pin().thread()).expect("receiver is alive");
        }
    }
    thread_local! {
        static LATE: std::cell::RefCell<Option<PinOnDrop>> = const { std::cell::RefCell::new(None) };
    }
    let (send, receive) = mpsc::sync_channel(1);
    // Test both destruction orders of the two thread-locals.
    for pins_first in [true, false] {
        let send = send.clone();
        let thread = thread::spawn(move || {
            let pinned = pins_first.then(pin);
            LATE.set(Some(PinOnDrop(send)));
            drop((pinned, pin()));
        });
        thread.join().expect("thread exits without panicking");
        receive.recv().expect("destructor pinned the thread");
    }
}

#[test]
fn worker_restarts_on_wake_after_panic() {
    let (worker, (tx, rx)) = (Worker::new(), mpsc::sync_channel(1));
    worker.wake("panics", || panic!("deliberate worker panic")).unwrap();
    while rx.try_recv().is_err() {
        let tx = tx.clone();
        worker.wake("works", move || tx.try_send(()).expect("channel is empty")).unwrap();
        thread::yield_now();
    }
}
