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
    let told = Arc::clone(&done);
    guard.defer(move || told.store(true, Release));
    move || done.load(Acquire)
}

#[test]
fn what_is_deferred_waits_for_a_guard_of_another_thread_and_no_longer() {
    let collector = collector();
    let slot = collector.register();
    let (read, reads) = mpsc::sync_channel(1);
    let (leave, leaves) = mpsc::sync_channel::<()>(1);
    let reader = thread::spawn(move || {
        let guard = collector.register().pin();
        read.send(()).expect("main thread is waiting");
        leaves.recv().expect("main thread sends the signal");
        drop(guard);
    });
    reads.recv().expect("reader pins");
    let done = defer(&slot.pin());
    for _ in 0..10 {
        collector.collect();
        assert!(!done(), "deferred work ran while a reader was pinned");
    }
    leave.send(()).expect("reader is waiting");
    reader.join().expect("reader does not panic");
    collector.collect();
    collector.collect();
    assert!(done());
}

#[test]
fn many_removals_bring_memory_back_without_being_told() {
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
fn threads_that_live_one_after_the_other_have_the_same_number() {
    let number = || thread::spawn(|| pin().thread()).join().expect("thread does not panic");
    // Tests that run concurrently occupy slots too.
    let highest = (0..1_000).map(|_| number()).max().expect("range is not empty");
    assert!(highest < 500, "{highest}");
    let both = [pin().thread(), number()];
    assert_ne!(both[0], both[1]);
}

#[test]
fn a_thread_can_read_in_the_destructors_that_end_it() {
    struct Late(mpsc::SyncSender<usize>);
    impl Drop for Late {
        fn drop(&mut self) {
            self.0.send(pin().thread()).expect("receiver is alive");
        }
    }
    thread_local! {
        static LATE: std::cell::RefCell<Option<Late>> = const { std::cell::RefCell::new(None) };
    }
    let (send, receive) = mpsc::sync_channel(1);
    // Test both destruction orders of the two thread-locals.
    for pins_first in [true, false] {
        let send = send.clone();
        let thread = thread::spawn(move || {
            let pinned = pins_first.then(pin);
            LATE.set(Some(Late(send)));
            drop((pinned, pin()));
        });
        thread.join().expect("thread exits without panicking");
        receive.recv().expect("destructor pinned the thread");
    }
}

#[test]
fn a_worker_that_panicked_is_started_anew_when_it_is_woken() {
    let (worker, (tell, told)) = (Worker::new(), mpsc::sync_channel(1));
    worker.wake("panics", || panic!("deliberate worker panic")).unwrap();
    while told.try_recv().is_err() {
        let tell = tell.clone();
        worker.wake("works", move || tell.try_send(()).expect("channel is empty")).unwrap();
        thread::yield_now();
    }
}
