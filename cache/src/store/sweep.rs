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

/// Buckets that are swept under one lock: some hundred entries, some ten microseconds.
const STEP_BUCKETS: usize = 64;
/// Steps of one call, about a millisecond.
const STEPS_PER_CALL: usize = 64;
/// How long a store rests between two sweeps, while its entries can expire. While something is made
/// dead all the time it rests for as long as the last one took, and no longer than this.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// When a sweep is asked for again that was wanted before: whoever was to do it may be gone.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// How often what was removed is freed while nobody writes.
pub(crate) const FREE_EVERY: Duration = Duration::from_secs(1);
/// How often it is asked whether readers from before a sweep's end are gone.
const SETTLE_EVERY: Duration = Duration::from_millis(16);
/// A guard that nobody else holds lets go of what waits after this many turns.
const EPOCHS: usize = 2;

/// How far a sweep has come.
#[derive(Default)]
pub(super) struct Sweep {
    /// Somebody has made something dead, and asked for a sweep then, in nanoseconds since the store
    /// was made.
    wanted: Option<u64>,
    /// Until when a sweep that is wanted has to wait, in the same.
    rests_until: u64,
    under_way: Option<UnderWay>,
    /// The last one that ended, until nobody reads what it removed, and the fence may know.
    ended: Option<Ended>,
    /// When the last one ended, or none was needed.
    rested: Option<Tick>,
}

#[derive(Clone, Copy)]
struct UnderWay {
    began: Swept,
    /// In nanoseconds since the store was made.
    since: u64,
    shard: usize,
    bucket: usize,
}

/// What there is to do after a sweep.
enum Settled {
    /// Nothing.
    All,
    /// Another one, after a rest.
    Wanted(Duration),
    /// To wait for readers that may have found what it removed.
    Read,
}

struct Ended {
    began: Swept,
    unread: Arc<AtomicBool>,
}

impl Ended {
    /// All that is to be removed is out of its slots.
    fn now(began: Swept) -> Self {
        let unread = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&unread);
        let guard = pin();
        // Release, with the Acquire of whoever asks.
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

    /// Tells the fence of a sweep that ended.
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

    /// Something was made dead. If there is no room to remember many more, the rest after the last
    /// sweep is over.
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

    /// Returns whether there is more to do at once.
    fn sweep_some(&self) -> bool {
        let Some(mut at) = self.sweep_due() else { return false };
        for _ in 0..STEPS_PER_CALL {
            if at.shard == self.shard_count() {
                let ended = Ended::now(at.began);
                let mut sweep = self.sweep();
                // Where two sweep at once, the one that has seen more is told of.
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

    /// The sweep that is under way, or that has to begin. It is worked on without the lock, since
    /// what is removed runs foreign code as it is dropped.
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
        // The last one is settled first. Else, while more is invalidated all the time, none ever is.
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
