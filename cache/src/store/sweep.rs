//! Incremental sweep of expired and invalidated entries, and memory reclamation.
//!
//! The driver calls [`Store::housekeep`], which does a bounded amount of work and returns the delay
//! until the next call. Only memory use depends on it: reads never return a dead entry, swept or
//! not.

use std::sync::Arc;
use std::time::Duration;

use super::Store;
use super::restore::NOTED_FOR;
use super::stale::Swept;
use crate::clock::Tick;
use crate::sync::atomic::AtomicBool;
use crate::sync::atomic::Ordering::{Acquire, Release};
use crate::sync::{MutexGuard, PoisonError, pin};

/// Buckets swept per lock acquisition: a few hundred entries, or tens of microseconds.
const STEP_BUCKETS: usize = 64;
/// Steps per call, which take about a millisecond in total.
const STEPS_PER_CALL: usize = 64;
/// Interval between sweeps while entries can expire. Under continuous invalidation, the pause after
/// a sweep equals that sweep's duration, capped at this value.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// Delay before the driver is woken again for a sweep that was already requested, in case its
/// thread has exited.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Interval at which removed entries are freed when there are no writes.
pub(crate) const FREE_EVERY: Duration = Duration::from_secs(1);
/// Interval for checking whether the readers that were pinned at the end of a sweep have unpinned.
const SETTLE_EVERY: Duration = Duration::from_millis(16);
/// Number of collections after which deferred work runs, if no other guard is held.
const EPOCHS: usize = 2;

/// The sweep state of one store. Times of type `u64` are nanoseconds since the store was created.
#[derive(Default)]
pub(super) struct Sweep {
    /// When an invalidation requested a sweep, if one is outstanding.
    wanted: Option<u64>,
    /// The earliest time at which a requested sweep may start.
    rests_until: u64,
    under_way: Option<UnderWay>,
    /// The last finished sweep, until no reader can hold an entry that it removed and the fence has
    /// been notified.
    ended: Option<Ended>,
    /// When the last sweep finished, or when the first check found none to be needed.
    rested: Option<Tick>,
}

#[derive(Clone, Copy)]
struct UnderWay {
    began: Swept,
    /// Start time, in nanoseconds since the store was created.
    since: u64,
    shard: usize,
    bucket: usize,
}

/// The work that remains after a sweep.
enum Settled {
    /// No work remains.
    All,
    /// Another sweep is due after this delay.
    Wanted(Duration),
    /// Readers may still hold entries that the sweep removed.
    Read,
}

/// A finished sweep that is waiting for readers to unpin.
struct Ended {
    began: Swept,
    unread: Arc<AtomicBool>,
}

impl Ended {
    /// Starts waiting for readers. All swept entries must already be unlinked.
    fn now(began: Swept) -> Self {
        let unread = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&unread);
        let guard = pin();
        // Pairs with the Acquire load in `complete_sweep`.
        guard.defer(move || told.store(true, Release));
        Self { began, unread }
    }
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Does up to about a millisecond of maintenance, and returns the delay until the next call.
    pub fn housekeep(&self) -> Duration {
        if !self.is_here() {
            return SWEEP_EVERY;
        }
        if self.sweep_some() {
            return Duration::ZERO;
        }
        self.free();
        if Duration::from_nanos(self.clock.nanos()) > NOTED_FOR {
            self.end_restoring();
        }
        match self.settle_sweep() {
            Settled::Wanted(rest) => rest,
            Settled::All => FREE_EVERY,
            Settled::Read => SETTLE_EVERY,
        }
    }

    /// Notifies the fence of a finished sweep once its readers have unpinned.
    fn settle_sweep(&self) -> Settled {
        let mut sweep = self.sweep();
        let ended = sweep.ended.take_if(|ended| ended.unread.load(Acquire));
        let settled = match (&sweep.ended, sweep.wanted) {
            (Some(_), _) => Settled::Read,
            (None, Some(_)) => {
                let rest = sweep.rests_until.saturating_sub(self.clock.nanos());
                Settled::Wanted(Duration::from_nanos(rest))
            }
            (None, None) => Settled::All,
        };
        drop(sweep);
        if let Some(ended) = ended {
            self.sweep_ended(ended.began);
        }
        settled
    }

    /// Frees removed entries that no reader can still access.
    pub fn free(&self) {
        for number in 0..self.shard_count() {
            let freed = self.change_shard(number, |shard, context| shard.free_all(context));
            drop(freed);
        }
        for _ in 0..EPOCHS {
            pin().collect();
        }
        while let Some(freed) = self.garbage.pop() {
            drop(freed);
        }
    }

    /// Requests a sweep after a bulk invalidation. If `can_wait` is `false` because the pending set
    /// is filling up, the pause after the previous sweep ends early.
    pub(super) fn want_sweep(&self, can_wait: bool) {
        let now = self.clock.nanos();
        let mut sweep = self.sweep();
        let asked =
            sweep.wanted.is_some_and(|then| now.saturating_sub(then) < ASK_AGAIN.as_nanos() as u64);
        let is_cut_short = !can_wait && sweep.rests_until > now;
        if is_cut_short {
            sweep.rests_until = now;
        }
        if !asked {
            sweep.wanted = Some(now);
        }
        drop(sweep);
        if !asked || is_cut_short {
            self.wake();
        }
    }

    /// Runs a bounded part of a sweep, if one is due. Returns `true` if more work remains.
    fn sweep_some(&self) -> bool {
        let Some(mut at) = self.sweep_due() else { return false };
        for _ in 0..STEPS_PER_CALL {
            if at.shard == self.shard_count() {
                let ended = Ended::now(at.began);
                let mut sweep = self.sweep();
                // If two sweeps overlap, report the one that started later, which covers more.
                if sweep.ended.as_ref().is_none_or(|other| other.began <= at.began) {
                    sweep.ended = Some(ended);
                }
                let now = self.clock.nanos();
                sweep.rested = Some(Tick::at(now));
                sweep.rests_until =
                    now + now.saturating_sub(at.since).min(SWEEP_EVERY.as_nanos() as u64);
                return false;
            }
            let more = self.change_shard(at.shard, |shard, context| {
                if shard.is_empty() {
                    return false;
                }
                let end = (at.bucket + STEP_BUCKETS).min(context.buckets.len());
                for bucket in at.bucket..end {
                    shard.sweep(context, bucket, |node| {
                        self.is_to_go(node).then(|| self.cause(node))
                    });
                }
                end < context.buckets.len()
            });
            if more {
                at.bucket += STEP_BUCKETS;
            } else {
                (at.shard, at.bucket) = (at.shard + 1, 0);
            }
        }
        self.sweep().under_way = Some(at);
        true
    }

    /// Takes the sweep in progress, or starts one if it is due. The caller proceeds without the
    /// lock, because dropping removed entries can run application code.
    fn sweep_due(&self) -> Option<UnderWay> {
        let since = self.clock.nanos();
        let now = Tick::at(since);
        let mut sweep = self.sweep();
        if let Some(under_way) = sweep.under_way.take() {
            return Some(under_way);
        }
        let rested = *sweep.rested.get_or_insert(now);
        let rest = Duration::from_nanos(now.nanos().saturating_sub(rested.nanos()));
        let due = self.is_mortal() && rest >= SWEEP_EVERY;
        // Complete the previous sweep first. Otherwise, under continuous invalidation, none would
        // ever complete.
        let is_wanted = sweep.wanted.is_some() && since >= sweep.rests_until;
        if sweep.ended.is_some() || !(is_wanted || due) {
            return None;
        }
        sweep.wanted = None;
        drop(sweep);
        Some(UnderWay { began: self.sweep_begins(), since, shard: 0, bucket: 0 })
    }

    fn sweep(&self) -> MutexGuard<'_, Sweep> {
        self.sweep.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
