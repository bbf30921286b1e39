//! The bounded publish queue, which passes records from application threads to the event loop.
//!
//! A caller reserves a slot before it changes anything, so a rejected call has no effect and no
//! record is discarded. [`PublishQueue::try_reserve`] fails while the queue is full, and
//! [`PublishQueue::room`] signals when to retry. The first record pushed wakes a sleeping loop.
//!
//! One permit is in use for each reserved slot or queued key; a group is one record with a permit
//! per key. [`Slots`] are held briefly, but a [`Place`] is held for as long as the application
//! keeps a write in flight. Writes may therefore use only part of the queue, and a closing queue
//! waits for slots but not for writes.
//!
//! High-priority records have their own lane, which is drained first. The bytes of queued keys,
//! tags and patterns are limited too. The normal lane has a reserve beyond its capacity for
//! invalidations that were dropped unfinished and cannot wait. The reserve shares the lane because
//! consistency tokens and the freshness horizon rely on its first-in, first-out order.
//!
//! Invariant, per lane: records queued <= permits in use <= capacity plus reserve.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, fence};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use crossbeam::queue::ArrayQueue;
use crossbeam::utils::CachePadded;
use thiserror::Error;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use weft_cache::sync::Home;
use weft_proto::id::{KeyHash, Namespace};
use weft_proto::time::Times;
use weft_proto::wire::note::{Note, Priority};
use weft_proto::wire::record::{Record, RecordKind};

use super::change::Change;
use crate::types::PublishError;

/// The most there can be: a gigabyte of records without their keys.
pub(crate) const QUEUE_RECORDS_MAX: usize = 1 << 24;
/// Records of a high priority that can wait. Whoever has more has no use for a priority.
const HIGH_RECORDS_MAX: usize = 1_024;
/// Records of dropped invalidations that may exceed the capacity. Enough for a burst of cancelled
/// requests, at about 100 kB.
const DROPPED_RECORDS_MAX: usize = 1_024;
/// Namespaces that may wait for a flush once that reserve is full. More than a service usually has.
const FLUSHES_MAX: usize = 256;
/// Bytes of texts (keys, tags, patterns) that may be queued when a place is given: a hundred times what the
/// window takes. All who have a place by then may go beyond it by one text each.
const TEXT_BYTES_MAX: usize = 32 << 20;
/// Waiting publishers are woken when one part in so many is free again, not at each record: waking a thread
/// costs as much as draining a hundred records. Under lasting overload others take places as soon as they
/// are free, and it never comes to that: so the longest waiting are woken also whenever so many records
/// were taken out, as many of them.
const WAKE_PART: usize = 16;
/// One part in so many of the places can be held by writes under way: those that never end (a future
/// that is leaked, a transaction that hangs) leave the rest to everybody else.
const WRITES_PART: usize = 2;

/// How long a peer that leaves waits for writes under way. With the two seconds that the core takes
/// then, leaving stays below the three that it may take.
pub(crate) const WRITES_PATIENCE: Duration = Duration::from_millis(500);

/// In the permits' word: no further places are given.
const CLOSED: u64 = 1 << 63;
/// In the permits' word: writes under way can't publish any more.
const ENDED: u64 = 1 << 62;
/// In the permits' word: one more write is under way. Its permit is counted too.
const WRITE: u64 = 1 << 31;
/// In the permits' word: how many are in use.
const IN_USE: u64 = WRITE - 1;
const _: () = assert!((QUEUE_RECORDS_MAX as u64) < IN_USE);

/// The parts of the permits' word that are counts: permits in use, and writes among them.
const fn counts(permits: u64) -> (usize, usize) {
    // Truncation: both have 31 bits.
    ((permits & IN_USE) as usize, ((permits & !(CLOSED | ENDED)) / WRITE) as usize)
}

/// One record on its way to the loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outgoing {
    /// What it removes elsewhere.
    pub(crate) kind: RecordKind,
    /// Where.
    pub(crate) namespace: Namespace,
    /// The key's hash; zero for other kinds.
    pub(crate) hash: KeyHash,
    /// The tag, the prefix or the pattern; and the key, where the namespace carries keys.
    pub(crate) text: Option<Box<[u8]>>,
    /// What is said of it beside.
    pub(crate) note: Option<Arc<Note>>,
    /// The other keys of its group, which travel and are dropped with it. Each has a place in the queue.
    pub(crate) others: Box<[OtherKey]>,
    /// With a value that is held: on what condition it is written, and who waits for it.
    pub(crate) change: Option<Arc<Change>>,
}

/// A key's hash, and its text where the namespace carries keys.
pub(crate) type OtherKey = (KeyHash, Option<Box<[u8]>>);

impl Outgoing {
    pub(crate) fn priority(&self) -> Priority {
        self.note.as_ref().map_or(Priority::Normal, |note| note.priority)
    }

    fn text_bytes(&self) -> usize {
        let others = self.others.iter().filter_map(|(_, text)| text.as_ref());
        self.text.iter().chain(others).map(|text| text.len()).sum()
    }

    /// As the core takes it.
    pub(crate) fn record(&self) -> Record<'_> {
        let Self { kind, namespace, hash, text, note, .. } = self;
        let (text, note) = (text.as_deref(), note.as_deref());
        Record { kind: *kind, namespace, hash: *hash, text, note }
    }

    /// As the core takes a group.
    pub(crate) fn records(&self) -> Vec<Record<'_>> {
        let first = self.record();
        let others = self.others.iter();
        let others =
            others.map(|(hash, text)| Record { hash: *hash, text: text.as_deref(), ..first });
        std::iter::once(first).chain(others).collect()
    }

    /// How many keys it has, and numbers gets; 1 where it names no key.
    pub(crate) const fn keys(&self) -> usize {
        1 + self.others.len()
    }
}

/// The loop has stopped taking records, or is in another process. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("cannot publish: this peer has left the mesh")]
pub(crate) struct Closed;

/// Why no place was given. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum TryReserveError {
    /// Every place is taken; the loop frees some as it publishes.
    #[error("the publish queue is full")]
    Backpressure,
    /// Writes under way hold all the places that they may.
    #[error("more than {max} writes are in flight")]
    TooManyWrites {
        /// How many there can be.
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

/// Where the records of one priority wait.
#[derive(Debug)]
struct Lane {
    /// [`CLOSED`], [`ENDED`], the permits in use and the writes. One word, so that one step decides.
    permits: CachePadded<AtomicU64>,
    /// Whether the loop sleeps, or is about to, and would take a record from here.
    sleeping: CachePadded<AtomicBool>,
    records: ArrayQueue<Outgoing>,
    /// The permits available to callers that can wait.
    capacity: usize,
    /// Waiting publishers are woken when the permits in use fall to this.
    low_water: usize,
}

impl Lane {
    fn new(capacity: usize, reserve: usize) -> Self {
        Self {
            capacity,
            permits: CachePadded::new(AtomicU64::new(0)),
            sleeping: CachePadded::new(AtomicBool::new(false)),
            records: ArrayQueue::new(capacity + reserve),
            low_water: capacity - (capacity / WAKE_PART).max(1),
        }
    }

    /// Permits in use, and writes among them.
    fn counts(&self) -> (usize, usize) {
        counts(self.permits.load(SeqCst))
    }
}

/// Bounded queues of records, one for each priority, from any thread to the loop.
pub(crate) struct PublishQueue {
    /// By priority.
    lanes: [Lane; Priority::COUNT],
    /// Bytes of the texts that are queued.
    text_bytes: CachePadded<AtomicUsize>,
    /// Records between two wake-ups of those who have waited longest, and how many of them.
    share: usize,
    /// Records taken out, by the loop alone.
    popped: AtomicUsize,
    writes_max: usize,
    /// The size of the reserve for dropped invalidations.
    dropped_max: usize,
    /// Lets the simulator enforce the capacity strictly in runs that drop no invalidation.
    #[cfg(feature = "sim")]
    reserve_used: AtomicBool,
    /// Namespaces whose flush from [`push_flush`](Self::push_flush) is still queued.
    flushes: Mutex<BTreeSet<Namespace>>,
    room: Arc<Notify>,
    /// One more is held by each who waits for room.
    waiting: Arc<()>,
    /// How long they did.
    wait_times: Arc<Mutex<Times>>,
    waker: Box<dyn Fn() + Send + Sync>,
    /// Where the loop is.
    home: Home,
}

impl PublishQueue {
    /// A queue of `capacity` records (at least 1, at most [`QUEUE_RECORDS_MAX`]). `waker` ends the
    /// loop's sleep; it is called from the threads that push, and may be called while the loop is
    /// still on its way to sleep, so the loop must remember it.
    pub(crate) fn new(capacity: usize, waker: Box<dyn Fn() + Send + Sync>) -> Self {
        let capacity = capacity.clamp(1, QUEUE_RECORDS_MAX);
        let dropped_max = capacity.min(DROPPED_RECORDS_MAX);
        // One more for the flush that `pop` has unlisted but whose permit it still holds.
        let reserve = dropped_max + FLUSHES_MAX + 1;
        Self {
            lanes: [Lane::new(capacity, reserve), Lane::new(capacity.min(HIGH_RECORDS_MAX), 0)],
            dropped_max,
            #[cfg(feature = "sim")]
            reserve_used: AtomicBool::new(false),
            flushes: Mutex::default(),
            text_bytes: CachePadded::new(AtomicUsize::new(0)),
            share: (capacity / WAKE_PART).max(1),
            popped: AtomicUsize::new(0),
            writes_max: (capacity / WRITES_PART).max(1),
            room: Arc::default(),
            waiting: Arc::default(),
            wait_times: Arc::default(),
            waker,
            home: Home::here(),
        }
    }

    /// Places for so many records of one priority, if they are free now.
    ///
    /// # Errors
    /// [`TryReserveError::Backpressure`] when they are not, [`TryReserveError::Closed`] after
    /// closing.
    #[inline]
    pub(crate) fn try_reserve(
        &self,
        records: usize,
        priority: Priority,
    ) -> Result<Slots<'_>, TryReserveError> {
        let lane = &self.lanes[priority as usize];
        self.take(lane, records, 0, lane.capacity)?;
        Ok(Slots { queue: self, lane, left: records })
    }

    /// Like [`try_reserve`](Self::try_reserve) at normal priority, but may use the reserve.
    pub(crate) fn try_reserve_for_dropped(
        &self,
        records: usize,
    ) -> Result<Slots<'_>, TryReserveError> {
        let lane = self.writes_lane();
        #[cfg(feature = "sim")]
        self.reserve_used.store(true, Relaxed);
        self.take(lane, records, 0, lane.capacity + self.dropped_max)?;
        Ok(Slots { queue: self, lane, left: records })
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
        // SeqCst: as in `take`. The limit on `flushes` guarantees a free slot.
        let take = |permits| (permits & CLOSED == 0).then_some(permits + 1);
        lane.permits.fetch_update(SeqCst, SeqCst, take).map_err(|_| Closed)?;
        flushes.insert(flush.namespace.clone());
        self.push(lane, flush);
        Ok(())
    }

    /// Places for the keys of a write that begins, at least one; each counts as a write.
    ///
    /// # Errors
    /// As [`try_reserve`](Self::try_reserve), and [`TryReserveError::TooManyWrites`].
    pub(crate) fn try_begin(self: &Arc<Self>, keys: usize) -> Result<Place, TryReserveError> {
        self.take(self.writes_lane(), keys, keys, self.capacity())?;
        Ok(Place { queue: Arc::clone(self), held: keys })
    }

    /// Where the places of writes are.
    const fn writes_lane(&self) -> &Lane {
        &self.lanes[Priority::Normal as usize]
    }

    #[inline]
    fn take(
        &self,
        lane: &Lane,
        records: usize,
        writes: usize,
        limit: usize,
    ) -> Result<(), TryReserveError> {
        // SeqCst: the loads are the second half of a waiting caller's handshake, see `release`.
        // The exchange reads what `release` wrote, so the pop that made the room is visible here.
        let has_bytes = self.text_bytes.load(SeqCst) <= TEXT_BYTES_MAX;
        let mut permits = lane.permits.load(SeqCst);
        loop {
            let (in_use, under_way) = counts(permits);
            if permits & CLOSED != 0 || !self.home.is_here() {
                return Err(Closed.into());
            }
            if under_way + writes > self.writes_max {
                return Err(TryReserveError::TooManyWrites { max: self.writes_max });
            }
            if records > limit.saturating_sub(in_use) || !has_bytes {
                return Err(TryReserveError::Backpressure);
            }
            // Widening, both; they fit, as just compared.
            let more = permits + records as u64 + writes as u64 * WRITE;
            match lane.permits.compare_exchange_weak(permits, more, SeqCst, SeqCst) {
                Ok(_) => return Ok(()),
                Err(now) => permits = now,
            }
        }
    }

    /// Ends when there may be room for one record, or the queue was closed. To be asked for before
    /// another try, and waited for after that has failed: see `release`.
    pub(crate) fn room(&self) -> Room {
        let mut notified = Box::pin(Arc::clone(&self.room).notified_owned());
        notified.as_mut().enable(); // in the order in which they came
        let (times, since) = (Arc::clone(&self.wait_times), Instant::now());
        Room { notified, _waits: Arc::clone(&self.waiting), times, since }
    }

    /// How long publishers waited for room.
    pub(crate) fn wait_times(&self) -> Times {
        *self.wait_times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The queues that have a record, of priorities that the loop `takes`; the highest first.
    fn waiting(&self, takes: impl Fn(Priority) -> bool) -> impl Iterator<Item = &Lane> {
        let lanes = [Priority::High, Priority::Normal];
        let lanes = lanes.map(|priority| (priority, &self.lanes[priority as usize])).into_iter();
        let waits = move |&(priority, lane): &(Priority, &Lane)| {
            !lane.records.is_empty() && takes(priority)
        };
        lanes.filter(waits).map(|(_, lane)| lane)
    }

    /// Whether there is a record of a priority that the loop `takes`.
    pub(crate) fn has(&self, takes: impl Fn(Priority) -> bool) -> bool {
        self.waiting(takes).next().is_some()
    }

    /// The next record of a priority that the loop `takes`. For the loop only.
    pub(crate) fn pop(&self, takes: impl Fn(Priority) -> bool) -> Option<Outgoing> {
        let lane = self.waiting(takes).next()?;
        let record = lane.records.pop()?;
        if record.kind == RecordKind::Namespace && record.priority() == Priority::Normal {
            // If this is not the listed flush, unlisting only permits one redundant flush.
            self.flushes.lock().unwrap_or_else(PoisonError::into_inner).remove(&record.namespace);
        }
        let bytes = record.text_bytes();
        if bytes > 0 {
            let before = self.text_bytes.fetch_sub(bytes, SeqCst);
            if before > TEXT_BYTES_MAX && before - bytes <= TEXT_BYTES_MAX {
                self.room.notify_waiters();
            }
        }
        for _ in 0..record.keys() {
            self.release(lane, 1);
            let popped = self.popped.load(Relaxed).wrapping_add(1);
            self.popped.store(popped, Relaxed); // nobody else writes it
            if popped.is_multiple_of(self.share) {
                let waiting = Arc::strong_count(&self.waiting) - 1;
                (0..waiting.min(self.share)).for_each(|_| self.room.notify_one());
            }
        }
        Some(record)
    }

    /// Gives back a permit, `what` being 1, or a write's, and wakes who waits once enough are free.
    ///
    /// A caller waits after it has listened for `room` and then seen every permit in use. The permits
    /// fall from there through the low-water mark, and whoever takes them through it looks for
    /// listeners after that. All four steps are SeqCst, hence in one order: either the caller saw
    /// room, or it is seen here.
    ///
    /// The same holds for the bytes of texts, and their limit.
    fn release(&self, lane: &Lane, what: u64) {
        let left = lane.permits.fetch_sub(what, SeqCst) - what;
        if counts(left).0 == lane.low_water {
            self.room.notify_waiters();
        }
    }

    /// A place was given up that a loop which is leaving may wait for: see `is_done`.
    fn abandon(&self, lane: &Lane, what: u64) {
        self.release(lane, what);
        if lane.permits.load(SeqCst) & CLOSED != 0 {
            (self.waker)();
        }
    }

    /// Gives no further places: who waits or comes later gets [`Closed`]. Records that are queued
    /// stay, and places in hand may still be used; see [`is_done`](Self::is_done).
    pub(crate) fn close(&self) {
        self.stop(CLOSED);
    }

    fn stop(&self, how: u64) {
        for lane in &self.lanes {
            lane.permits.fetch_or(how, SeqCst);
        }
        self.room.notify_waiters();
    }

    /// After closing: whether everything that will ever come is out. Writes under way are waited for,
    /// unless `end`: then those that end later are told that nobody hears of them.
    pub(crate) fn is_done(&self, end: bool) -> bool {
        if self.lanes[Priority::High as usize].counts().0 > 0 {
            return false;
        }
        let lane = self.writes_lane();
        let permits = lane.permits.load(SeqCst);
        let (in_use, writes) = counts(permits);
        if in_use > writes || (writes > 0 && !end) {
            return false;
        }
        // Fails where a write has just ended; its record is to be taken first.
        lane.permits.compare_exchange(permits, permits | ENDED, SeqCst, SeqCst).is_ok()
    }

    /// The loop has ended: nothing is taken out any more.
    pub(crate) fn end(&self) {
        self.stop(CLOSED | ENDED);
        self.drop_changes();
    }

    /// Nobody will answer those who wait for what becomes of a change: they are told by its end. To be called
    /// after pushing one too, as the loop may have ended in between.
    pub(crate) fn drop_changes(&self) {
        let lane = self.writes_lane();
        while lane.permits.load(SeqCst) & ENDED != 0 && lane.records.pop().is_some() {}
    }

    /// Announces that the loop is about to sleep, and from which priorities on it would take a record.
    /// `true`: it may, and the next push of such a one calls the waker. `false`: one is there already, and
    /// nothing is to be undone.
    ///
    /// The announcement is written before the queue is looked at; a push writes the record before
    /// it looks for the announcement (`wake_loop`). A SeqCst fence stands between the two steps on
    /// either side, so at least one of them sees the other.
    #[must_use]
    pub(crate) fn prepare_sleep(&self, takes: impl Fn(Priority) -> bool) -> bool {
        for priority in [Priority::Normal, Priority::High] {
            self.lanes[priority as usize].sleeping.store(takes(priority), SeqCst);
        }
        fence(SeqCst);
        if !self.has(takes) {
            return true;
        }
        self.awake();
        false
    }

    /// Ends what [`prepare_sleep`](Self::prepare_sleep) began, whatever woke the loop: pushes need
    /// not wake it any more. The loop looks into the queue after this, before it sleeps again.
    pub(crate) fn awake(&self) {
        for lane in &self.lanes {
            lane.sleeping.store(false, Relaxed); // read too late, it costs a needless wake-up
        }
    }

    #[inline]
    fn push(&self, lane: &Lane, record: Outgoing) {
        let bytes = record.text_bytes();
        if bytes > 0 {
            self.text_bytes.fetch_add(bytes, SeqCst);
        }
        lane.records.push(record).expect("invariant: a permit is held for each place");
        self.wake_loop(lane);
    }

    #[inline]
    fn wake_loop(&self, lane: &Lane) {
        fence(SeqCst); // partner: the one in `prepare_sleep`
        // The load keeps the line shared while the loop is awake; the swap picks one waker of many.
        if lane.sleeping.load(Relaxed) && lane.sleeping.swap(false, Relaxed) {
            (self.waker)();
        }
    }

    /// Whether the loop is in this process.
    pub(crate) fn is_here(&self) -> bool {
        self.home.is_here()
    }

    /// Ends the loop's sleep.
    pub(crate) fn wake(&self) {
        (self.waker)();
    }

    /// Records queued, by priority; a group counts as one.
    pub(crate) fn queued(&self) -> [usize; Priority::COUNT] {
        self.lanes.each_ref().map(|lane| lane.records.len())
    }

    /// Records queued.
    pub(crate) fn len(&self) -> usize {
        self.queued().iter().sum()
    }

    /// Records queued and places held, those of writes included.
    pub(crate) fn in_use(&self) -> usize {
        self.lanes.iter().map(|lane| lane.counts().0).sum()
    }

    /// Writes under way.
    pub(crate) fn writes(&self) -> usize {
        self.writes_lane().counts().1
    }

    /// The most there can be, of a normal priority.
    pub(crate) const fn capacity(&self) -> usize {
        self.writes_lane().capacity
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

/// Ends when there may be room in the queue, or that was closed.
#[derive(Debug)]
#[must_use = "nothing waits until it is polled"]
pub struct Room {
    notified: Pin<Box<OwnedNotified>>,
    _waits: Arc<()>,
    times: Arc<Mutex<Times>>,
    since: Instant,
}

impl Future for Room {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.notified.as_mut().poll(context));
        self.times.lock().unwrap_or_else(PoisonError::into_inner).note(self.since.elapsed());
        Poll::Ready(())
    }
}

/// Places in the queue, held for a moment. Those that are left when it is dropped are given back.
#[derive(Debug)]
#[must_use = "slots that are dropped publish nothing"]
pub(crate) struct Slots<'a> {
    queue: &'a PublishQueue,
    lane: &'a Lane,
    left: usize,
}

impl Slots<'_> {
    /// Queues a record. Cannot fail, after closing neither.
    ///
    /// # Panics
    /// When more are pushed than were reserved.
    #[inline]
    pub(crate) fn push(&mut self, record: Outgoing) {
        // The permit passes to the record, whose pop gives it back.
        let left = self.left.checked_sub(record.keys());
        self.left = left.expect("invariant: a slot for each key");
        debug_assert!(std::ptr::eq(self.lane, &self.queue.lanes[record.priority() as usize]));
        self.queue.push(self.lane, record);
    }
}

impl Drop for Slots<'_> {
    fn drop(&mut self) {
        (0..self.left).for_each(|_| self.queue.abandon(self.lane, 1));
    }
}

/// The place of a write that is under way, or those of a group. Dropping it gives them back.
#[derive(Debug)]
#[must_use = "a place that is dropped publishes nothing"]
pub(crate) struct Place {
    queue: Arc<PublishQueue>,
    /// How many are to be given back.
    held: usize,
}

impl Place {
    /// Queues the write's record, which has as many keys as there are places; false when the loop has
    /// ended, or is in another process, and nobody will hear of it.
    pub(crate) fn push(mut self, record: Outgoing) -> bool {
        if !self.queue.home.is_here() {
            return false;
        }
        debug_assert_eq!(record.keys(), self.held, "a place for each key");
        let lane = self.queue.writes_lane();
        // Widening.
        let writes = WRITE * self.held as u64;
        let end = |permits| (permits & ENDED == 0).then(|| permits - writes);
        if lane.permits.fetch_update(SeqCst, SeqCst, end).is_err() {
            return false;
        }
        self.held = 0; // the permits pass to the record, as in `Slots::push`
        self.queue.push(lane, record);
        true
    }

    /// Whether a text that is no key may be added: not while as many bytes are queued as may be.
    pub(crate) fn takes_text(&self) -> bool {
        self.queue.text_bytes.load(Relaxed) <= TEXT_BYTES_MAX
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let lane = self.queue.writes_lane();
        (0..self.held).for_each(|_| self.queue.abandon(lane, 1 + WRITE));
    }
}

#[cfg(test)]
mod tests;
