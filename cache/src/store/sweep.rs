//! Incremental sweep of expired and invalidated entries, and memory reclamation.
//!
//! The driver calls [`Store::housekeep`], which does a bounded amount of work and returns the delay
//! until the next call. Reads never return a dead entry, swept or not. Apart from memory use, only
//! the removal of unattached entries after a lease's expiry depends on it.
//!
//! A sweep after a bulk invalidation visits every entry. A periodic sweep visits only the buckets
//! whose [deadline](crate::deadlines) has passed. Both first shrink a shard's array if it is
//! sparse.

use std::sync::Arc;
use std::time::Duration;

use super::restore::RESTORE_TIMEOUT;
use super::stale::SweepStarts;
use super::{Store, lock};
use crate::clock::Tick;
use crate::deadlines::GROUP_BUCKETS;
use crate::raw::NodeRef;
use crate::shard::{Shard, WriteContext};
use crate::sync::atomic::AtomicBool;
use crate::sync::atomic::Ordering::{Acquire, Release};
use crate::sync::{MutexGuard, PoisonError, pin};

/// Buckets swept per lock acquisition: a few hundred entries, or tens of microseconds.
const STEP_BUCKETS: usize = 64;
/// Deadlines checked per lock acquisition, which take a few microseconds.
const STEP_DEADLINES: usize = 4_096;
/// Steps per call, which take about a millisecond in total.
const STEPS_PER_CALL: usize = 64;
/// Interval between periodic sweeps. Under continuous invalidation, the pause after a complete
/// sweep equals that sweep's duration, capped at this value.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before the driver is woken again for a sweep that was already requested, in case its
/// thread has exited.
const WAKE_RETRY: Duration = Duration::from_secs(1);
/// Interval at which removed entries are freed when there are no writes.
pub(crate) const FREE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for checking whether the readers that were pinned at the end of a sweep have unpinned.
const READER_POLL_INTERVAL: Duration = Duration::from_millis(16);
/// Number of collections after which deferred work runs, if no other guard is held.
const EPOCHS: usize = 2;

/// The sweep state of one store. Times of type `u64` are nanoseconds since the store was created.
#[derive(Default)]
pub(super) struct SweepState {
    /// When an invalidation requested a sweep, if one is outstanding.
    requested_at: Option<u64>,
    /// The earliest time at which a requested sweep may start.
    not_before: u64,
    in_progress: Option<SweepCursor>,
    /// The last finished sweep, until no reader can hold an entry that it removed and the fence has
    /// been notified.
    finished: Option<FinishedSweep>,
    /// When the last sweep finished, or when the first check found none to be needed.
    idle_since: Option<Tick>,
}

#[derive(Clone, Copy)]
struct SweepCursor {
    /// `None` if the sweep visits only the buckets that are due.
    complete: Option<SweepStarts>,
    /// Start time, in nanoseconds since the store was created.
    started_at: u64,
    shard: usize,
    /// The next position in the shard, which stays valid if its array is resized.
    position: usize,
}

/// The work that remains after a sweep.
enum NextStep {
    /// No work remains.
    Idle,
    /// Another sweep is due after this delay.
    SweepAfter(Duration),
    /// Readers may still hold entries that the sweep removed.
    AwaitReaders,
}

/// A finished sweep that is waiting for readers to unpin.
struct FinishedSweep {
    start: SweepStarts,
    readers_done: Arc<AtomicBool>,
}

impl FinishedSweep {
    /// Starts waiting for readers. All swept entries must already be unlinked.
    fn new(start: SweepStarts) -> Self {
        let readers_done = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&readers_done);
        let guard = pin();
        // Pairs with the Acquire load in `complete_sweep`.
        guard.defer(move || flag.store(true, Release));
        Self { start, readers_done }
    }
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Does up to about a millisecond of maintenance, and returns the delay until the next call.
    pub fn housekeep(&self) -> Duration {
        if !self.is_here() {
            return SWEEP_INTERVAL;
        }
        if self.leases.take_expired(Tick::at(self.clock.nanos())) {
            self.remove_without_lease();
        }
        if self.sweep_some() {
            return Duration::ZERO;
        }
        self.collect_removed();
        self.free_lists.free_surplus(&self.garbage);
        if Duration::from_nanos(self.clock.nanos()) > RESTORE_TIMEOUT {
            self.end_restoring();
        }
        match self.complete_sweep() {
            NextStep::SweepAfter(pause) => pause,
            NextStep::Idle => FREE_INTERVAL,
            NextStep::AwaitReaders => READER_POLL_INTERVAL,
        }
    }

    /// Notifies the fence of a finished sweep once its readers have unpinned.
    fn complete_sweep(&self) -> NextStep {
        let mut sweep = self.sweep();
        let finished = sweep.finished.take_if(|finished| finished.readers_done.load(Acquire));
        let next = match (&sweep.finished, sweep.requested_at) {
            (Some(_), _) => NextStep::AwaitReaders,
            (None, Some(_)) => {
                let pause = sweep.not_before.saturating_sub(self.clock.nanos());
                NextStep::SweepAfter(Duration::from_nanos(pause))
            }
            (None, None) => NextStep::Idle,
        };
        drop(sweep);
        if let Some(finished) = finished {
            self.end_sweep(finished.start);
        }
        next
    }

    /// Frees removed entries that no reader can still access.
    pub fn free(&self) {
        self.collect_removed();
        self.free_lists.free_all(&self.garbage);
    }

    fn collect_removed(&self) {
        for index in 0..self.shard_count() {
            self.with_shard(index, Shard::flush_retired);
        }
        for _ in 0..EPOCHS {
            pin().collect();
        }
    }

    /// Requests a sweep after a bulk invalidation. If `can_wait` is `false` because the pending set
    /// is filling up, the pause after the previous sweep ends early.
    pub(super) fn request_sweep(&self, can_wait: bool) {
        let now = self.clock.nanos();
        let mut sweep = self.sweep();
        let is_requested = sweep.requested_at.is_some_and(|requested_at| {
            now.saturating_sub(requested_at) < WAKE_RETRY.as_nanos() as u64
        });
        let is_expedited = !can_wait && sweep.not_before > now;
        if is_expedited {
            sweep.not_before = now;
        }
        if !is_requested {
            sweep.requested_at = Some(now);
        }
        drop(sweep);
        if !is_requested || is_expedited {
            self.wake();
        }
    }

    /// Runs a bounded part of a sweep, if one is due. Returns `true` if more work remains.
    fn sweep_some(&self) -> bool {
        let Some(mut cursor) = self.sweep_due() else { return false };
        for _ in 0..STEPS_PER_CALL {
            let is_resized = cursor.position == 0 && self.shrink(cursor.shard);
            let step = |shard: &mut _, context: &WriteContext<'_, V>| {
                self.sweep_step(shard, context, cursor)
            };
            match self.with_shard(cursor.shard, step) {
                Some(position) => cursor.position = position,
                None => (cursor.shard, cursor.position) = (cursor.shard + 1, 0),
            }
            if cursor.shard == self.shard_count() {
                self.finish_sweep(cursor);
                return false;
            }
            // A resize can take as long as all the steps of a call.
            if is_resized {
                break;
            }
        }
        self.sweep().in_progress = Some(cursor);
        true
    }

    /// Shrinks a shard's array if it is sparse, and returns `true` if it did.
    ///
    /// Dead entries still count, so a cache that is cleared and filled again keeps its arrays.
    fn shrink(&self, index: usize) -> bool {
        let guard = pin();
        let mut shard = lock(&self.shards[index]);
        shard.shrink(self.context(index, &guard))
    }

    /// Sweeps a part of a shard. Returns the position to continue at, or `None` at the shard's end.
    fn sweep_step(
        &self,
        shard: &mut Shard<V>,
        context: &WriteContext<'_, V>,
        cursor: SweepCursor,
    ) -> Option<usize> {
        let is_complete = cursor.complete.is_some();
        if shard.len() == 0 || !is_complete && shard.deadlines.is_unused() {
            return None;
        }
        let size = context.buckets.size();
        let (first, groups) =
            (size.home_at(cursor.position) / GROUP_BUCKETS, size.primary().div_ceil(GROUP_BUCKETS));
        let (mut next, mut swept) = (first, 0);
        while next < groups.min(first + STEP_DEADLINES) && swept < STEP_BUCKETS {
            if is_complete || shard.deadlines.is_due(next, Tick::at(cursor.started_at)) {
                let cause = |node: NodeRef<'_, V>| {
                    self.should_sweep(node).then(|| self.removal_cause(node))
                };
                shard.sweep(context, next, cause);
                swept += GROUP_BUCKETS;
            }
            next += 1;
        }
        size.start_of(next * GROUP_BUCKETS)
    }

    fn finish_sweep(&self, cursor: SweepCursor) {
        let finished = cursor.complete.map(FinishedSweep::new);
        let (mut sweep, now) = (self.sweep(), self.clock.nanos());
        sweep.idle_since = Some(Tick::at(now));
        let Some(finished) = finished else { return };
        // If two sweeps overlap, report the one that started later, which covers more.
        if sweep.finished.as_ref().is_none_or(|other| other.start <= finished.start) {
            sweep.finished = Some(finished);
        }
        sweep.not_before =
            now + now.saturating_sub(cursor.started_at).min(SWEEP_INTERVAL.as_nanos() as u64);
    }

    /// Takes the sweep in progress, or starts one if it is due. The caller proceeds without the
    /// lock, because dropping removed entries can run application code.
    fn sweep_due(&self) -> Option<SweepCursor> {
        let started_at = self.clock.nanos();
        let now = Tick::at(started_at);
        let mut sweep = self.sweep();
        if let Some(in_progress) = sweep.in_progress.take() {
            return Some(in_progress);
        }
        let idle_since = *sweep.idle_since.get_or_insert(now);
        let pause = Duration::from_nanos(now.nanos().saturating_sub(idle_since.nanos()));
        let due = pause >= SWEEP_INTERVAL;
        // Complete the previous sweep first. Otherwise, under continuous invalidation, none would
        // ever complete.
        let is_requested = sweep.requested_at.is_some() && started_at >= sweep.not_before;
        if sweep.finished.is_some() || !(is_requested || due) {
            return None;
        }
        let is_complete =
            sweep.requested_at.take().is_some() | self.is_expiry_advanced.swap(false, Acquire);
        drop(sweep);
        let complete = is_complete.then(|| self.begin_sweep());
        Some(SweepCursor { complete, started_at, shard: 0, position: 0 })
    }

    fn sweep(&self) -> MutexGuard<'_, SweepState> {
        self.sweep.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
