//! Tests of the publish queue, including lost records and lost wake-ups under concurrency.

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use pollster::block_on;

use super::*;

/// Every test normally takes under a second, so reaching this timeout indicates a lost wake-up.
const TIMEOUT: Duration = Duration::from_secs(60);

fn record(hash: u64) -> Outgoing {
    let (kind, namespace) = (RecordKind::Key, Namespace::new("users").unwrap());
    Outgoing {
        kind,
        namespace,
        hash: KeyHash(hash),
        text: None,
        note: None,
        others: Box::default(),
        change: None,
    }
}

fn queue_without_waker(capacity: usize) -> PublishQueue {
    PublishQueue::new(capacity, Box::new(|| {}))
}

/// Reserves one slot, waiting for capacity as a cache's callers do.
fn reserve(queue: &PublishQueue) -> Result<Slots<'_>, Closed> {
    loop {
        let notified = queue.wait_for_capacity();
        match queue.try_reserve(1, Priority::Normal) {
            Ok(slots) => return Ok(slots),
            Err(TryReserveError::Closed(closed)) => return Err(closed),
            Err(_) => block_on(notified),
        }
    }
}

fn drain(queue: &PublishQueue, max: usize, sink: impl FnMut(Outgoing)) -> usize {
    let mut drain = queue.drain();
    std::iter::from_fn(|| drain.pop(|_| true)).take(max).map(sink).count()
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::yield_now();
    }
}

/// A wake-up signal that, like the event loop's, remembers a notification sent before the wait.
#[derive(Default)]
struct Signal {
    is_set: Mutex<bool>,
    condvar: Condvar,
    wakeups: AtomicUsize,
}

impl Signal {
    fn notify(&self) {
        self.wakeups.fetch_add(1, SeqCst);
        *self.is_set.lock().unwrap() = true;
        self.condvar.notify_one();
    }

    fn wait(&self) {
        let is_set = self.is_set.lock().unwrap();
        let (mut is_set, timeout) =
            self.condvar.wait_timeout_while(is_set, TIMEOUT, |is_set| !*is_set).unwrap();
        assert!(!timeout.timed_out(), "missed a wake-up");
        *is_set = false;
    }
}

fn queue_with_signal(capacity: usize) -> (Arc<PublishQueue>, Arc<Signal>) {
    let signal = Arc::new(Signal::default());
    let notifier = Arc::clone(&signal);
    (Arc::new(PublishQueue::new(capacity, Box::new(move || notifier.notify()))), signal)
}

#[test]
fn dropped_slot_is_released() {
    let queue = queue_without_waker(2);
    let first = queue.try_reserve(1, Priority::Normal).unwrap();
    let mut second = queue.try_reserve(1, Priority::Normal).unwrap();
    assert_eq!(queue.try_reserve(1, Priority::Normal).unwrap_err(), TryReserveError::Backpressure);
    drop(first);
    queue.try_reserve(1, Priority::Normal).unwrap().push(record(1));
    second.push(record(2));
    assert_eq!(queue.try_reserve(1, Priority::Normal).unwrap_err(), TryReserveError::Backpressure);
    assert_eq!((queue.len(), queue.in_use(), queue.capacity()), (2, 2, 2));
    assert_eq!(queue.pop(|_| true), Some(record(1)));
    assert_eq!(queue.pop(|_| true), Some(record(2)));
    assert_eq!((queue.pop(|_| true), queue.in_use()), (None, 0));
}

#[test]
fn reserved_slots_remain_usable_after_close() {
    let queue = queue_without_waker(4);
    reserve(&queue).unwrap().push(record(1));
    let mut slot = reserve(&queue).unwrap();
    queue.close();
    assert_eq!(reserve(&queue).unwrap_err(), Closed);
    assert_eq!(
        queue.try_reserve(1, Priority::Normal).unwrap_err(),
        TryReserveError::Closed(Closed)
    );
    slot.push(record(2));
    assert_eq!(queue.in_use(), 2);
    assert_eq!(queue.pop(|_| true), Some(record(1)));
    assert_eq!(queue.pop(|_| true), Some(record(2)));
    assert_eq!(queue.in_use(), 0);
}

#[test]
fn closing_wakes_every_waiter() {
    let queue = queue_without_waker(1);
    reserve(&queue).unwrap().push(record(1));
    let about_to_wait = AtomicUsize::new(0);
    thread::scope(|scope| {
        let wait = || {
            about_to_wait.fetch_add(1, SeqCst);
            reserve(&queue).err()
        };
        let waiting: Vec<_> = (0..4).map(|_| scope.spawn(wait)).collect();
        wait_until("all are about to wait", || about_to_wait.load(SeqCst) == 4);
        queue.close();
        for thread in waiting {
            assert_eq!(thread.join().unwrap(), Some(Closed));
        }
    });
}

#[test]
fn waiters_are_woken_under_sustained_overload() {
    let queue = queue_without_waker(64);
    (0..64).for_each(|hash| queue.try_reserve(1, Priority::Normal).unwrap().push(record(hash)));
    let waiting = [queue.wait_for_capacity(), queue.wait_for_capacity()];
    for hash in 0..8 {
        queue.pop(|_| true).unwrap();
        queue.try_reserve(1, Priority::Normal).unwrap().push(record(hash));
    }
    for listener in waiting {
        assert!(listener.now_or_never().is_some(), "the waiter should have been woken");
    }
}

#[test]
fn only_the_first_push_wakes_a_sleeping_loop() {
    let (queue, signal) = queue_with_signal(8);
    let wakeups = || signal.wakeups.load(SeqCst);
    reserve(&queue).unwrap().push(record(1));
    assert!(!queue.prepare_sleep(|_| true), "should not sleep while a record is queued");
    reserve(&queue).unwrap().push(record(2));
    assert_eq!(wakeups(), 0, "an awake loop should not be woken");
    assert_eq!(drain(&queue, 8, drop), 2);
    assert!(queue.prepare_sleep(|_| true));
    reserve(&queue).unwrap().push(record(3));
    reserve(&queue).unwrap().push(record(4));
    assert_eq!(wakeups(), 1);
    queue.cancel_sleep();
    assert_eq!(drain(&queue, 8, drop), 2);
    assert!(queue.prepare_sleep(|_| true));
    queue.cancel_sleep();
    reserve(&queue).unwrap().push(record(5));
    assert_eq!(wakeups(), 1, "a loop that woke for another reason should not be woken again");
}

/// Closes the queue on drop, so that a failed consumer does not leave producers blocked.
struct CloseOnDrop<'a>(&'a PublishQueue);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Asserts that every record arrives, in order per producer, and returns the number of wake-ups.
/// Producers push in bursts, so that the consumer sleeps in between.
fn run_producers(capacity: usize, producers: u64, per_producer: u64, burst: u64) -> usize {
    let (queue, signal) = queue_with_signal(capacity);
    let stop = AtomicBool::new(false);
    let consumed = AtomicUsize::new(0);
    thread::scope(|scope| {
        for producer in 0..producers {
            let (queue, consumed) = (&queue, &consumed);
            scope.spawn(move || {
                for number in 0..per_producer {
                    if number % burst == 0 && producer == 0 {
                        let before = consumed.load(SeqCst);
                        wait_until("the consumer makes progress", || {
                            queue.len() == 0 || consumed.load(SeqCst) > before
                        });
                    }
                    reserve(queue).unwrap().push(record(producer << 32 | number));
                }
            });
        }
        scope.spawn(|| {
            let _end = CloseOnDrop(&queue);
            let mut next = vec![0; usize::try_from(producers).unwrap()];
            while next.iter().sum::<u64>() < producers * per_producer {
                let count = drain(&queue, 64, |record| {
                    let from = usize::try_from(record.hash.0 >> 32).unwrap();
                    assert_eq!(record.hash.0 & 0xffff_ffff, next[from]);
                    next[from] += 1;
                });
                consumed.fetch_add(count, SeqCst);
                if count == 0 && queue.prepare_sleep(|_| true) {
                    signal.wait();
                    queue.cancel_sleep();
                }
            }
            stop.store(true, SeqCst);
        });
    });
    assert!(stop.load(SeqCst) && queue.pop(|_| true).is_none() && queue.in_use() == 0);
    signal.wakeups.load(SeqCst)
}

#[test]
fn four_producers_lose_nothing() {
    run_producers(65_536, 4, 100_000, 1_000);
}

#[test]
fn four_producers_lose_nothing_through_a_narrow_queue() {
    run_producers(3, 4, 20_000, 1);
}

#[test]
fn no_wake_up_is_missed() {
    // One producer that waits until all is consumed makes the consumer sleep nearly every time.
    let wakeups = run_producers(64, 1, 100_000, 1);
    assert!(wakeups > 100, "expected the consumer to sleep often, got {wakeups} wake-ups");
}

fn high(hash: u64) -> Outgoing {
    let note = Note { priority: Priority::High, ..Note::default() };
    Outgoing { note: Some(Arc::new(note)), ..record(hash) }
}

#[test]
fn high_priority_bypasses_a_full_queue() {
    let queue = queue_without_waker(2);
    (0..2).for_each(|hash| reserve(&queue).unwrap().push(record(hash)));
    assert_eq!(queue.try_reserve(1, Priority::Normal).unwrap_err(), TryReserveError::Backpressure);
    queue.try_reserve(1, Priority::High).unwrap().push(high(7));
    assert_eq!((queue.queued(), queue.len(), queue.in_use()), ([2, 1], 3, 3));
    queue.close();
    assert_eq!(queue.try_reserve(1, Priority::High).unwrap_err(), TryReserveError::Closed(Closed));
    assert!(!queue.is_done(true));
    assert_eq!(queue.pop(|_| true), Some(high(7)));
    assert_eq!(queue.pop(|priority| priority == Priority::High), None);
    assert_eq!(drain(&queue, 8, drop), 2);
    assert!(queue.is_done(true));
}

#[test]
fn loop_accepting_only_high_priority_ignores_normal_pushes() {
    let (queue, signal) = queue_with_signal(8);
    let wakeups = || signal.wakeups.load(SeqCst);
    reserve(&queue).unwrap().push(record(1));
    assert!(queue.prepare_sleep(|priority| priority == Priority::High));
    reserve(&queue).unwrap().push(record(2));
    assert_eq!(wakeups(), 0, "a normal record should not wake the loop");
    queue.try_reserve(1, Priority::High).unwrap().push(high(7));
    assert_eq!(wakeups(), 1);
}

#[test]
fn reservation_fails_above_the_text_byte_limit() {
    let queue = queue_without_waker(8);
    let long =
        |hash| Outgoing { text: Some(vec![0; TEXT_BYTES_MAX / 2 + 1].into()), ..record(hash) };
    (0..2).for_each(|hash| reserve(&queue).unwrap().push(long(hash)));
    let notified = queue.wait_for_capacity();
    assert_eq!(queue.try_reserve(1, Priority::Normal).unwrap_err(), TryReserveError::Backpressure);
    assert_eq!(drain(&queue, 1, drop), 1);
    assert!(notified.now_or_never().is_some(), "the waiter should have been woken");
    assert!(queue.try_reserve(1, Priority::Normal).is_ok());
}

#[test]
fn run_of_records_wakes_waiters_when_it_passes_the_low_water_mark() {
    // The first run takes the permits from 160 to 96, past the mark at 150.
    let queue = queue_without_waker(160);
    (0..160).for_each(|hash| reserve(&queue).unwrap().push(record(hash)));
    // Dequeuing 70 records wakes only the 70 oldest waiters, unless the mark wakes them all.
    let waiters: Vec<_> = (0..100).map(|_| queue.wait_for_capacity()).collect();
    assert_eq!(drain(&queue, 70, drop), 70);
    assert_eq!(queue.in_use(), 90);
    assert!(waiters.into_iter().all(|waiter| waiter.now_or_never().is_some()));
}
