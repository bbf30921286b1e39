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

/// Returns a record that has an entry of its own.
fn record(hash: u64) -> Outgoing {
    Outgoing { kind: RecordKind::Cascade, ..key("users", hash) }
}

fn key(namespace: &str, hash: u64) -> Outgoing {
    Outgoing::plain_key(Namespace::new(namespace).unwrap(), KeyHash(hash))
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

fn drain(queue: &PublishQueue, max: usize, sink: impl FnMut(Entry)) -> usize {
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
    assert_eq!(queue.pop(|_| true), Some(vec![record(1)]));
    assert_eq!(queue.pop(|_| true), Some(vec![record(2)]));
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
    assert_eq!(queue.pop(|_| true), Some(vec![record(1)]));
    assert_eq!(queue.pop(|_| true), Some(vec![record(2)]));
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
    assert!(!queue.prepare_sleep(|_| WakeFor::Any), "should not sleep while a record is queued");
    reserve(&queue).unwrap().push(record(2));
    assert_eq!(wakeups(), 0, "an awake loop should not be woken");
    assert_eq!(drain(&queue, 8, drop), 2);
    assert!(queue.prepare_sleep(|_| WakeFor::Any));
    reserve(&queue).unwrap().push(record(3));
    reserve(&queue).unwrap().push(record(4));
    assert_eq!(wakeups(), 1);
    queue.cancel_sleep();
    assert_eq!(drain(&queue, 8, drop), 2);
    assert!(queue.prepare_sleep(|_| WakeFor::Any));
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
                    let hash = producer << 32 | number;
                    let record = if number % 7 == 0 { record(hash) } else { key("users", hash) };
                    reserve(queue).unwrap().push(record);
                }
            });
        }
        scope.spawn(|| {
            let _end = CloseOnDrop(&queue);
            let mut next = vec![0; usize::try_from(producers).unwrap()];
            while next.iter().sum::<u64>() < producers * per_producer {
                let count = drain(&queue, 64, |Entry { record, run }| {
                    for hash in [record.hash.0].into_iter().chain(run) {
                        let from = usize::try_from(hash >> 32).unwrap();
                        assert_eq!(hash & 0xffff_ffff, next[from]);
                        next[from] += 1;
                    }
                });
                consumed.fetch_add(count, SeqCst);
                if count == 0 && queue.prepare_sleep(|_| WakeFor::Any) {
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
    assert_eq!(queue.pop(|_| true), Some(vec![high(7)]));
    assert_eq!(queue.pop(|priority| priority == Priority::High), None);
    assert_eq!(drain(&queue, 8, drop), 2);
    assert!(queue.is_done(true));
}

#[test]
fn loop_accepting_only_high_priority_ignores_normal_pushes() {
    let (queue, signal) = queue_with_signal(8);
    let wakeups = || signal.wakeups.load(SeqCst);
    reserve(&queue).unwrap().push(record(1));
    assert!(queue.prepare_sleep(|it| [WakeFor::Nothing, WakeFor::Any][it as usize]));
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
fn drain_wakes_waiters_when_it_passes_the_low_water_mark() {
    // The first release takes the permits from 160 to 96, past the mark at 150.
    let queue = queue_without_waker(160);
    (0..160).for_each(|hash| reserve(&queue).unwrap().push(record(hash)));
    // Dequeuing 70 records wakes only the 70 oldest waiters, unless the mark wakes them all.
    let waiters: Vec<_> = (0..100).map(|_| queue.wait_for_capacity()).collect();
    assert_eq!(drain(&queue, 70, drop), 70);
    assert_eq!(queue.in_use(), 90);
    assert!(waiters.into_iter().all(|waiter| waiter.now_or_never().is_some()));
}

#[test]
fn run_ends_at_any_other_record_and_counts_each_key() {
    let queue = queue_without_waker(8);
    let entries = [
        vec![key("users", 1), key("users", 2)],
        vec![record(3)],
        vec![key("users", 4)],
        vec![key("carts", 5), key("carts", 6)],
        vec![Outgoing { text: Some([7].into()), ..key("carts", 7) }],
        vec![key("users", 8)],
    ];
    entries.iter().flatten().for_each(|record| reserve(&queue).unwrap().push(record.clone()));
    assert_eq!(queue.try_reserve(1, Priority::Normal).unwrap_err(), TryReserveError::Backpressure);
    let mut left = 8;
    for entry in entries {
        assert_eq!((queue.len(), queue.in_use()), (left, left));
        left -= entry.len();
        assert_eq!(queue.pop(|_| true), Some(entry));
    }
    assert_eq!((queue.pop(|_| true), queue.len(), queue.in_use()), (None, 0, 0));
}

#[test]
fn run_is_bounded_and_shared_by_single_and_bulk_pushes() {
    let queue = queue_without_waker(1_024);
    reserve(&queue).unwrap().push(key("users", 0));
    let (users, hashes) = (Namespace::new("users").unwrap(), Vec::from_iter(1..600));
    queue.try_reserve(hashes.len(), Priority::Normal).unwrap().push_keys(&users, &hashes);
    let runs = Vec::from_iter(std::iter::from_fn(|| queue.pop(|_| true)));
    assert_eq!(Vec::from_iter(runs.iter().map(Vec::len)), [RUN_KEYS_MAX, RUN_KEYS_MAX, 88]);
    assert!(runs.iter().flatten().map(|record| record.hash.0).eq(0..600));
}

#[test]
fn write_cannot_ride_ahead_of_a_key() {
    let queue = queue_without_waker(8);
    let (mut change, _outcome) = Change::new((None, false), (0, Duration::ZERO));
    change.riders = Some(Arc::new(Riders::new(Namespace::new("users").unwrap())));
    reserve(&queue).unwrap().push(key("users", 1));
    reserve(&queue).unwrap().push(Outgoing { change: Some(Arc::new(change)), ..record(2) });
    assert!(queue.riders().is_some());
    reserve(&queue).unwrap().push(key("users", 3));
    assert!(queue.riders().is_none());
}

#[test]
fn gathering_loop_is_woken_only_by_a_due_record() {
    let urgent = Arc::new(Note { urgent: true, ..Note::default() });
    let (change, _outcome) = Change::new((None, false), (0, Duration::ZERO));
    for records in [
        vec![Outgoing { note: Some(urgent), ..record(1) }],
        vec![Outgoing { change: Some(Arc::new(change)), ..record(1) }],
        vec![Outgoing { kind: RecordKind::Namespace, ..record(0) }],
        vec![Outgoing { text: Some(vec![0; TEXT_BYTES_MAX / 2].into()), ..record(1) }],
        vec![key("users", 1), record(2), key("users", 3)],
    ] {
        let (queue, signal) = queue_with_signal(8);
        reserve(&queue).unwrap().push(key("users", 0));
        assert!(queue.prepare_sleep(|_| WakeFor::Due));
        for record in records {
            assert_eq!(signal.wakeups.load(SeqCst), 0);
            reserve(&queue).unwrap().push(record);
        }
        assert_eq!(signal.wakeups.load(SeqCst), 1);
        assert!(!queue.prepare_sleep(|_| WakeFor::Due));
        drain(&queue, 8, drop);
        assert!(!queue.has_due());
    }
}
