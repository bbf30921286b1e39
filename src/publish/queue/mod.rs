//! The bounded publish queue, which passes records from application threads to the event loop.
//!
//! A caller reserves a slot before it changes anything, so a rejected call has no effect and no
//! record is discarded. [`PublishQueue::try_reserve`] fails while the queue is full, and
//! [`PublishQueue::wait_for_capacity`] signals when to retry. The first record pushed wakes a
//! sleeping loop. While the loop lets records gather, only one that is *due* does: a record that
//! must not wait, or one that finds the queue half full.
//!
//! One permit is in use for each reserved slot or queued key; a group is one record with a permit
//! per key. [`Slots`] are held briefly, but a [`WriteSlot`] is held for as long as the application
//! keeps a write in flight. Writes may therefore use only part of the queue, and a closing queue
//! waits for slots but not for writes.
//!
//! High-priority records have their own lane, which is drained first. The bytes of queued keys,
//! tags and patterns are limited too. The normal lane has a reserve beyond its capacity for
//! invalidations that were dropped unfinished and cannot wait. The reserve shares the lane because
//! consistency tokens and the freshness horizon rely on its first-in, first-out order.
//!
//! Invariant, per lane: records queued <= permits in use <= capacity plus reserve.

mod backlog;
mod drain;

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;
use thiserror::Error;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use weft_cache::sync::Home;
use weft_proto::id::{KeyHash, Namespace};
use weft_proto::time::Times;
use weft_proto::wire::note::{Note, Priority};
use weft_proto::wire::record::{Record, RecordKind};

use self::backlog::Backlog;
pub(crate) use self::backlog::{Entry, RUN_KEYS_MAX, WakeFor};
use super::change::Change;
use super::riders::Riders;
use crate::types::PublishError;

/// The maximum capacity: about a gigabyte of records, excluding their keys.
pub(crate) const QUEUE_RECORDS_MAX: usize = 1 << 24;
/// The capacity of the high-priority lane. With a longer backlog, priority would be pointless.
const HIGH_RECORDS_MAX: usize = 1_024;
/// Records of dropped invalidations that may exceed the capacity. Enough for a burst of cancelled
/// requests, at about 100 kB.
const DROPPED_RECORDS_MAX: usize = 1_024;
/// Namespaces that may wait for a flush once that reserve is full. More than a service usually has.
const FLUSHES_MAX: usize = 256;
/// The queued text (keys, tags and patterns) above which reservations fail: a hundred times the
/// send window. Slots that are already reserved may exceed it by one text each.
const TEXT_BYTES_MAX: usize = 32 << 20;
/// Waiting publishers are woken when this fraction of the queue is free, instead of after each
/// record, because waking a thread costs as much as draining a hundred records.
///
/// Under sustained overload, new callers take slots as soon as they are freed, so that level is
/// never reached. Each time this fraction has been dequeued, as many of the oldest waiters are
/// therefore woken too.
const WAKE_DIVISOR: usize = 16;
/// In-flight writes may hold this fraction of the slots, so that writes that never finish (a leaked
/// future, a hung transaction) leave capacity for other calls.
const WRITES_DIVISOR: usize = 2;

/// The allocator's overhead per allocation.
pub(crate) const ALLOCATION_BYTES: usize = 32;
/// How long a leaving peer waits for in-flight writes. With the two seconds that the protocol then
/// needs, leaving stays within its limit of three seconds.
pub(crate) const WRITE_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Flag in `Lane::permits`: no more slots can be reserved.
const CLOSED: u64 = 1 << 63;
/// Flag in `Lane::permits`: in-flight writes can no longer publish.
const ENDED: u64 = 1 << 62;
/// One in-flight write in `Lane::permits`. The write's permit is counted separately.
const WRITE: u64 = 1 << 31;
/// The bits of `Lane::permits` that count the permits in use.
const IN_USE: u64 = WRITE - 1;
const _: () = assert!((QUEUE_RECORDS_MAX as u64) < IN_USE);

/// Unpacks the number of permits in use, and how many of them belong to writes.
const fn counts(permits: u64) -> (usize, usize) {
    // Truncation: both have 31 bits.
    ((permits & IN_USE) as usize, ((permits & !(CLOSED | ENDED)) / WRITE) as usize)
}

/// A record in the publish queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outgoing {
    pub(crate) kind: RecordKind,
    pub(crate) namespace: Namespace,
    /// The key's hash; zero for other kinds.
    pub(crate) hash: KeyHash,
    /// The tag, prefix or pattern, or the key if the namespace transmits keys.
    pub(crate) text: Option<Box<[u8]>>,
    /// The annotation, such as a reason or targets.
    pub(crate) note: Option<Arc<Note>>,
    /// The other keys of a group, which are delivered and invalidated atomically with the first.
    /// Each uses a queue slot.
    pub(crate) others: Box<[OtherKey]>,
    /// The precondition and reply channel of a replicated write.
    pub(crate) change: Option<Arc<Change>>,
}

/// A key's hash, and its text if the namespace transmits keys.
pub(crate) type OtherKey = (KeyHash, Option<Box<[u8]>>);

impl Outgoing {
    /// Returns a key invalidation without a text or annotation.
    pub(crate) fn plain_key(namespace: Namespace, hash: KeyHash) -> Self {
        let (kind, others) = (RecordKind::Key, Box::default());
        Self { kind, namespace, hash, text: None, note: None, others, change: None }
    }

    fn is_plain_key(&self) -> bool {
        matches!(self, Self { kind: RecordKind::Key, text: None, note: None, change: None, .. })
            && self.others.is_empty()
    }

    /// Returns `true` if a caller waits for the record, or it flushes a namespace.
    fn is_urgent(&self) -> bool {
        self.change.is_some()
            || self.kind == RecordKind::Namespace
            || self.note.as_ref().is_some_and(|note| note.urgent)
    }

    pub(crate) fn priority(&self) -> Priority {
        self.note.as_ref().map_or(Priority::Normal, |note| note.priority)
    }

    fn text_bytes(&self) -> usize {
        let others = self.others.iter().filter_map(|(_, text)| text.as_ref());
        self.text.iter().chain(others).map(|text| text.len()).sum()
    }

    /// Returns an upper estimate of the memory that the record owns.
    pub(crate) fn heap_bytes(&self) -> usize {
        let others = self.others.iter().filter_map(|(_, text)| text.as_ref());
        let texts = self.text.iter().chain(others).map(|text| text.len() + ALLOCATION_BYTES);
        // A note may own a reason.
        let note = self.note.as_ref().map_or(0, |_| 3 * size_of::<Note>());
        texts.sum::<usize>() + size_of_val(&*self.others) + note
    }

    /// Borrows the record in the form that the protocol takes.
    pub(crate) fn record(&self) -> Record<'_> {
        let Self { kind, namespace, hash, text, note, .. } = self;
        let (text, note) = (text.as_deref(), note.as_deref());
        Record { kind: *kind, namespace, hash: *hash, text, note }
    }

    /// Returns one protocol record for each key of the group.
    pub(crate) fn records(&self) -> Vec<Record<'_>> {
        let first = self.record();
        let others = self.others.iter();
        let others =
            others.map(|(hash, text)| Record { hash: *hash, text: text.as_deref(), ..first });
        std::iter::once(first).chain(others).collect()
    }

    /// Returns the number of keys, and so of sequence numbers. A record without a key counts as
    /// one.
    pub(crate) const fn keys(&self) -> usize {
        1 + self.others.len()
    }
}

/// The event loop has stopped accepting records, or runs in another process. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("cannot publish: this peer has left the mesh")]
pub(crate) struct Closed;

/// The reason why a reservation failed. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum TryReserveError {
    /// All slots are in use. The event loop frees them as it publishes.
    #[error("the publish queue is full")]
    Backpressure,
    /// In-flight writes have reached their share of the slots.
    #[error("more than {max} writes are in flight")]
    TooManyWrites {
        /// The maximum number of in-flight writes.
        max: usize,
    },
    /// See [`Closed`].
    #[error(transparent)]
    Closed(#[from] Closed),
}

impl From<TryReserveError> for PublishError {
    fn from(error: TryReserveError) -> Self {
        match error {
            TryReserveError::Backpressure => Self::Backpressure,
            TryReserveError::TooManyWrites { max } => Self::TooManyWrites { max },
            TryReserveError::Closed(Closed) => Self::Closed,
        }
    }
}

/// The queue for one priority.
#[derive(Debug)]
struct Lane {
    /// [`CLOSED`], [`ENDED`] and the counts of permits and writes, packed into one word so that a
    /// reservation is a single atomic operation.
    permits: CachePadded<AtomicU64>,
    records: Backlog,
    /// The permits available to callers that can wait.
    capacity: usize,
    /// Waiting publishers are woken when the permits in use fall to this.
    low_water: usize,
}

impl Lane {
    fn new(capacity: usize) -> Self {
        Self {
            capacity,
            permits: CachePadded::new(AtomicU64::new(0)),
            records: Backlog::default(),
            low_water: capacity - (capacity / WAKE_DIVISOR).max(1),
        }
    }

    /// Returns the number of permits in use, and how many of them belong to writes.
    fn counts(&self) -> (usize, usize) {
        counts(self.permits.load(SeqCst))
    }
}

/// A bounded multi-producer, single-consumer queue of records, with one lane per priority.
pub(crate) struct PublishQueue {
    /// Indexed by priority.
    lanes: [Lane; Priority::COUNT],
    /// The total size of the queued texts.
    text_bytes: CachePadded<AtomicUsize>,
    /// The number of dequeued records between two wake-ups of the oldest waiters, and the number of
    /// waiters woken each time.
    wake_batch: usize,
    /// The number of keys dequeued since those wake-ups. Written only by the event loop.
    popped: AtomicUsize,
    writes_max: usize,
    /// The size of the reserve for dropped invalidations.
    dropped_max: usize,
    /// Lets the simulator enforce the capacity strictly in runs that drop no invalidation.
    #[cfg(feature = "sim")]
    reserve_used: std::sync::atomic::AtomicBool,
    /// Namespaces whose flush from [`push_flush`](Self::push_flush) is still queued.
    flushes: Mutex<BTreeSet<Namespace>>,
    capacity_freed: Arc<Notify>,
    /// Each waiter holds a clone, so the reference count gives the number of waiters.
    waiters: Arc<()>,
    /// The time that publishers spent waiting for capacity.
    wait_times: Arc<Mutex<Times>>,
    waker: Box<dyn Fn() + Send + Sync>,
    /// The process that runs the event loop, for detecting forks.
    home: Home,
}

impl PublishQueue {
    /// Creates a queue for `capacity` records, clamped to between 1 and [`QUEUE_RECORDS_MAX`].
    ///
    /// Producer threads call `waker` to wake the event loop. They may call it just before the loop
    /// sleeps, so the wake-up must not be lost.
    pub(crate) fn new(capacity: usize, waker: Box<dyn Fn() + Send + Sync>) -> Self {
        let capacity = capacity.clamp(1, QUEUE_RECORDS_MAX);
        let dropped_max = capacity.min(DROPPED_RECORDS_MAX);
        Self {
            lanes: [Lane::new(capacity), Lane::new(capacity.min(HIGH_RECORDS_MAX))],
            dropped_max,
            #[cfg(feature = "sim")]
            reserve_used: false.into(),
            flushes: Mutex::default(),
            text_bytes: CachePadded::new(AtomicUsize::new(0)),
            wake_batch: (capacity / WAKE_DIVISOR).max(1),
            popped: AtomicUsize::new(0),
            writes_max: (capacity / WRITES_DIVISOR).max(1),
            capacity_freed: Arc::default(),
            waiters: Arc::default(),
            wait_times: Arc::default(),
            waker,
            home: Home::here(),
        }
    }

    /// Reserves slots for `records` records without waiting.
    ///
    /// Fails with [`TryReserveError::Backpressure`] if too few are free, and with
    /// [`TryReserveError::Closed`] after closing.
    #[inline]
    pub(crate) fn try_reserve(
        &self,
        records: usize,
        priority: Priority,
    ) -> Result<Slots<'_>, TryReserveError> {
        let lane = &self.lanes[priority as usize];
        self.acquire(lane, records, 0, lane.capacity)?;
        Ok(Slots { queue: self, lane, remaining: records })
    }

    /// Like [`try_reserve`](Self::try_reserve) at normal priority, but may use the reserve.
    pub(crate) fn try_reserve_for_dropped(
        &self,
        records: usize,
    ) -> Result<Slots<'_>, TryReserveError> {
        let lane = self.writes_lane();
        #[cfg(feature = "sim")]
        self.reserve_used.store(true, Relaxed);
        self.acquire(lane, records, 0, lane.capacity + self.dropped_max)?;
        Ok(Slots { queue: self, lane, remaining: records })
    }

    /// Queues a record that invalidates a whole namespace, even if the reserve is full.
    ///
    /// Does nothing if an earlier such flush is still queued: it is published after this call, so
    /// it covers the caller's change too.
    ///
    /// # Errors
    /// [`TryReserveError::Backpressure`] if [`FLUSHES_MAX`] other namespaces are waiting, and
    /// [`TryReserveError::Closed`] after closing.
    pub(crate) fn push_flush(&self, flush: Outgoing) -> Result<(), TryReserveError> {
        let lane = self.writes_lane();
        let mut flushes = self.flushes.lock().unwrap_or_else(PoisonError::into_inner);
        if flushes.contains(&flush.namespace) {
            return Ok(());
        }
        if flushes.len() >= FLUSHES_MAX {
            return Err(TryReserveError::Backpressure);
        }
        // SeqCst: as in `acquire`. The limit on `flushes` guarantees a free slot.
        let acquire = |permits| (permits & CLOSED == 0).then_some(permits + 1);
        lane.permits.try_update(SeqCst, SeqCst, acquire).map_err(|_| Closed)?;
        flushes.insert(flush.namespace.clone());
        self.push(lane, flush);
        Ok(())
    }

    /// Queues the records that stand in for the writes in flight, although the queue is closed. At
    /// two for each write, they are no more than its capacity.
    pub(crate) fn push_for_open_writes(&self, records: Vec<Outgoing>) {
        let lane = self.writes_lane();
        // The cast widens.
        lane.permits.fetch_add(records.len() as u64, SeqCst);
        records.into_iter().for_each(|record| self.push(lane, record));
    }

    /// Reserves slots for a write of at least one key. Each key counts as one in-flight write.
    ///
    /// Fails like [`try_reserve`](Self::try_reserve), or with [`TryReserveError::TooManyWrites`].
    pub(crate) fn try_begin(self: &Arc<Self>, keys: usize) -> Result<WriteSlot, TryReserveError> {
        self.acquire(self.writes_lane(), keys, keys, self.capacity())?;
        Ok(WriteSlot { queue: Arc::clone(self), reserved: keys })
    }

    /// Returns the lane that writes use.
    const fn writes_lane(&self) -> &Lane {
        &self.lanes[Priority::Normal as usize]
    }

    #[inline]
    fn acquire(
        &self,
        lane: &Lane,
        records: usize,
        writes: usize,
        limit: usize,
    ) -> Result<(), TryReserveError> {
        // SeqCst: these loads are the second half of a waiter's handshake; see `release`. The
        // exchange reads what `release` wrote, so the pop that freed the slot is visible here.
        let has_bytes = self.text_bytes.load(SeqCst) <= TEXT_BYTES_MAX;
        let mut permits = lane.permits.load(SeqCst);
        loop {
            let (in_use, in_flight) = counts(permits);
            if permits & CLOSED != 0 || !self.home.is_here() {
                return Err(Closed.into());
            }
            if in_flight + writes > self.writes_max {
                return Err(TryReserveError::TooManyWrites { max: self.writes_max });
            }
            if records > limit.saturating_sub(in_use) || !has_bytes {
                return Err(TryReserveError::Backpressure);
            }
            // Both casts widen, and the checks above keep the counts within their fields.
            let updated = permits + records as u64 + writes as u64 * WRITE;
            match lane.permits.compare_exchange_weak(permits, updated, SeqCst, SeqCst) {
                Ok(_) => return Ok(()),
                Err(current) => permits = current,
            }
        }
    }

    /// Returns a future that completes when a slot may be free or the queue is closed.
    ///
    /// Create it before retrying a reservation, and await it only if the retry fails. See
    /// `release`.
    pub(crate) fn wait_for_capacity(&self) -> CapacityWait {
        let mut notified = Box::pin(Arc::clone(&self.capacity_freed).notified_owned());
        notified.as_mut().enable(); // register now, so that waiters are woken in FIFO order
        let (times, started_at) = (Arc::clone(&self.wait_times), Instant::now());
        CapacityWait { notified, _waiter: Arc::clone(&self.waiters), times, started_at }
    }

    /// Returns the distribution of the time that publishers waited for capacity.
    pub(crate) fn wait_times(&self) -> Times {
        *self.wait_times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `true` if a queued record of normal priority must not be held back.
    pub(crate) fn has_due(&self) -> bool {
        self.writes_lane().records.has_due()
    }

    /// Releases permits, and wakes the waiters once enough are free. `amount` is their number, or
    /// `1 + WRITE` for the permit of a write.
    ///
    /// No wake-up is lost. A caller waits only after it has subscribed to `capacity_freed` and then
    /// seen all permits in use. The count must fall from there through the low-water mark, and the
    /// thread that takes it there notifies subscribers afterwards. All four steps are SeqCst and so
    /// totally ordered: either the caller sees a free slot, or this function sees the caller.
    ///
    /// The same argument applies to the text bytes and their limit.
    fn release(&self, lane: &Lane, amount: u64) {
        let before = lane.permits.fetch_sub(amount, SeqCst);
        if (counts(before - amount).0..counts(before).0).contains(&lane.low_water) {
            self.capacity_freed.notify_waiters();
        }
    }

    /// Releases an unused slot, and wakes a leaving event loop that may be waiting for it. See
    /// `is_done`.
    fn abandon(&self, lane: &Lane, amount: u64) {
        self.release(lane, amount);
        if lane.permits.load(SeqCst) & CLOSED != 0 {
            (self.waker)();
        }
    }

    /// Fails all waiting and future reservations with [`Closed`]. Queued records remain, and
    /// reserved slots can still be used. See [`is_done`](Self::is_done).
    pub(crate) fn close(&self) {
        self.stop(CLOSED);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.writes_lane().permits.load(SeqCst) & CLOSED != 0
    }

    fn stop(&self, flags: u64) {
        for lane in &self.lanes {
            lane.permits.fetch_or(flags, SeqCst);
        }
        self.capacity_freed.notify_waiters();
    }

    /// Returns `true` if the closed queue has drained and can receive no more records.
    ///
    /// In-flight writes count as pending unless `abandon_writes` is set. Abandoned writes fail to
    /// publish when they finish.
    pub(crate) fn is_done(&self, abandon_writes: bool) -> bool {
        if self.lanes[Priority::High as usize].counts().0 > 0 {
            return false;
        }
        let lane = self.writes_lane();
        let permits = lane.permits.load(SeqCst);
        let (in_use, writes) = counts(permits);
        if in_use > writes || (writes > 0 && !abandon_writes) {
            return false;
        }
        // Fails if a write has just finished, whose record must be dequeued first.
        lane.permits.compare_exchange(permits, permits | ENDED, SeqCst, SeqCst).is_ok()
    }

    /// Closes the queue and fails in-flight writes, because the event loop has ended.
    pub(crate) fn end(&self) {
        self.stop(CLOSED | ENDED);
        self.drop_changes();
    }

    /// Discards the queued records if the event loop has ended, which closes the reply channels of
    /// replicated writes. Call this after pushing such a write too, since the loop may have ended
    /// concurrently.
    pub(crate) fn drop_changes(&self) {
        let lane = self.writes_lane();
        while lane.permits.load(SeqCst) & ENDED != 0 && lane.records.pop().is_some() {}
    }

    /// Announces that the event loop is about to sleep, and which records of each priority wake it.
    ///
    /// Returns `true` if the loop may sleep; the next push of such a record then calls the waker.
    /// Returns `false`, with the announcement withdrawn, if one is already queued.
    #[must_use]
    pub(crate) fn prepare_sleep(&self, wake_for: impl Fn(Priority) -> WakeFor) -> bool {
        let is_idle =
            |priority| self.lanes[priority as usize].records.prepare_sleep(wake_for(priority));
        let may_sleep = is_idle(Priority::Normal) && is_idle(Priority::High);
        if !may_sleep {
            self.cancel_sleep();
        }
        may_sleep
    }

    /// Withdraws the announcement of [`prepare_sleep`](Self::prepare_sleep), whatever woke the
    /// event loop. The loop must check the queue again before it next sleeps.
    pub(crate) fn cancel_sleep(&self) {
        self.lanes.iter().for_each(|lane| lane.records.cancel_sleep());
    }

    #[inline]
    fn push(&self, lane: &Lane, record: Outgoing) {
        if self.enqueue(lane, record) {
            self.wake();
        }
    }

    /// Queues a record, and returns whether the event loop must be woken.
    #[inline]
    fn enqueue(&self, lane: &Lane, record: Outgoing) -> bool {
        if record.is_plain_key() {
            let is_due = self.is_half_full(lane);
            return lane.records.push_keys(&record.namespace, &[record.hash.0], is_due);
        }
        let bytes = record.text_bytes();
        if bytes > 0 {
            self.text_bytes.fetch_add(bytes, SeqCst);
        }
        let is_due = record.is_urgent() || self.is_half_full(lane);
        lane.records.push(record, is_due)
    }

    #[inline]
    fn push_keys(&self, lane: &Lane, namespace: &Namespace, hashes: &[u64]) {
        if lane.records.push_keys(namespace, hashes, self.is_half_full(lane)) {
            self.wake();
        }
    }

    #[inline]
    fn is_half_full(&self, lane: &Lane) -> bool {
        lane.counts().0 >= lane.capacity / 2 || self.text_bytes.load(Relaxed) >= TEXT_BYTES_MAX / 2
    }

    /// Returns the group that a write can join without overtaking a queued record.
    pub(crate) fn riders(&self) -> Option<Arc<Riders>> {
        let is_open = self.home.is_here() && !self.is_closed();
        is_open.then(|| self.writes_lane().records.riders()).flatten()
    }

    /// Returns `false` in a fork of the process that runs the event loop.
    pub(crate) fn is_here(&self) -> bool {
        self.home.is_here()
    }

    /// Wakes the event loop.
    pub(crate) fn wake(&self) {
        (self.waker)();
    }

    /// Returns the number of queued records by priority. A group counts as one, and so does each
    /// key of a run.
    pub(crate) fn queued(&self) -> [usize; Priority::COUNT] {
        self.lanes.each_ref().map(|lane| lane.records.len())
    }

    /// Returns the total number of queued records.
    pub(crate) fn len(&self) -> usize {
        self.queued().iter().sum()
    }

    /// Returns the number of permits held by queued records, reserved slots and in-flight writes.
    pub(crate) fn in_use(&self) -> usize {
        self.lanes.iter().map(|lane| lane.counts().0).sum()
    }

    /// Returns the number of in-flight writes.
    pub(crate) fn writes(&self) -> usize {
        self.writes_lane().counts().1
    }

    /// Returns the error that every new write gets until another is finished, if there is one.
    pub(crate) fn write_refusal(&self) -> Option<PublishError> {
        let max = self.writes_max;
        (self.writes() >= max).then_some(PublishError::TooManyWrites { max })
    }

    /// Returns the capacity of the normal-priority lane.
    pub(crate) const fn capacity(&self) -> usize {
        self.writes_lane().capacity
    }

    #[cfg(feature = "planted")]
    pub(crate) fn inject(&self, bugs: crate::bugs::Bugs) {
        self.writes_lane().records.inject(bugs);
    }

    /// Returns the capacity, plus the reserve once a dropped invalidation has needed it.
    #[cfg(feature = "sim")]
    pub(crate) fn limit(&self) -> usize {
        let reserve = self.dropped_max + FLUSHES_MAX;
        self.capacity() + if self.reserve_used.load(Relaxed) { reserve } else { 0 }
    }
}

impl fmt::Debug for PublishQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublishQueue")
            .field("len", &self.len())
            .field("in_use", &self.in_use())
            .field("capacity", &self.capacity())
            .finish_non_exhaustive()
    }
}

/// A future that completes when the queue may have capacity, or has been closed.
#[derive(Debug)]
#[must_use = "futures do nothing unless polled"]
pub struct CapacityWait {
    notified: Pin<Box<OwnedNotified>>,
    _waiter: Arc<()>,
    times: Arc<Mutex<Times>>,
    started_at: Instant,
}

impl Future for CapacityWait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.notified.as_mut().poll(context));
        self.times.lock().unwrap_or_else(PoisonError::into_inner).note(self.started_at.elapsed());
        Poll::Ready(())
    }
}

/// Briefly held queue slots. Unused ones are released on drop.
#[derive(Debug)]
#[must_use = "slots that are dropped publish nothing"]
pub(crate) struct Slots<'a> {
    queue: &'a PublishQueue,
    lane: &'a Lane,
    remaining: usize,
}

impl Slots<'_> {
    /// Queues a record. This succeeds even after the queue was closed.
    ///
    /// # Panics
    ///
    /// Panics if more records are pushed than were reserved.
    #[inline]
    pub(crate) fn push(&mut self, record: Outgoing) {
        self.spend(record.keys());
        debug_assert!(std::ptr::eq(self.lane, &self.queue.lanes[record.priority() as usize]));
        self.queue.push(self.lane, record);
    }

    /// Like [`push`](Self::push) with the [plain record](Outgoing::plain_key) of each hash.
    #[inline]
    pub(crate) fn push_keys(&mut self, namespace: &Namespace, hashes: &[u64]) {
        self.spend(hashes.len());
        self.queue.push_keys(self.lane, namespace, hashes);
    }

    /// Passes permits to a record. They are released when it is dequeued.
    #[inline]
    fn spend(&mut self, keys: usize) {
        self.remaining = self.remaining.checked_sub(keys).expect("invariant: a slot for each key");
    }
}

impl Drop for Slots<'_> {
    fn drop(&mut self) {
        (0..self.remaining).for_each(|_| self.queue.abandon(self.lane, 1));
    }
}

/// The queue slots of an in-flight write, one per key. They are released on drop.
#[derive(Debug)]
#[must_use = "a write slot that is dropped publishes nothing"]
pub(crate) struct WriteSlot {
    queue: Arc<PublishQueue>,
    /// The number of slots to release on drop.
    reserved: usize,
}

impl WriteSlot {
    /// Queues the write's record, which must have one key per slot. Returns `false`, and publishes
    /// nothing, if the event loop has ended or runs in another process.
    pub(crate) fn push(self, record: Outgoing) -> bool {
        self.finish(record, true)
    }

    /// Like [`push`](Self::push), for a caller that wakes the event loop itself.
    pub(crate) fn push_without_waking(self, record: Outgoing) -> bool {
        self.finish(record, false)
    }

    #[inline]
    fn finish(mut self, record: Outgoing, wakes: bool) -> bool {
        if !self.queue.home.is_here() {
            return false;
        }
        debug_assert_eq!(record.keys(), self.reserved, "expected one slot per key");
        let lane = self.queue.writes_lane();
        // The cast widens.
        let writes = WRITE * self.reserved as u64;
        let finish = |permits| (permits & ENDED == 0).then(|| permits - writes);
        if lane.permits.try_update(SeqCst, SeqCst, finish).is_err() {
            return false;
        }
        self.reserved = 0; // the permits pass to the record, as in `Slots::push`
        if self.queue.enqueue(lane, record) && wakes {
            self.queue.wake();
        }
        true
    }

    /// Returns `true` if the text limit allows the record to carry more than its key.
    pub(crate) fn accepts_text(&self) -> bool {
        self.queue.text_bytes.load(Relaxed) <= TEXT_BYTES_MAX
    }
}

impl Drop for WriteSlot {
    fn drop(&mut self) {
        let lane = self.queue.writes_lane();
        (0..self.reserved).for_each(|_| self.queue.abandon(lane, 1 + WRITE));
    }
}

#[cfg(test)]
mod tests;
