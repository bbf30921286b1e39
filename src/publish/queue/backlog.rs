//! The records of one lane of the publish queue, in order.
//!
//! Consecutive plain keys of a namespace share one entry, a *run*. Every push takes the lock of the
//! tail, and either extends the run there or closes it first, so no key can overtake a record. The
//! event loop takes closed entries without that lock.
//!
//! A run is only a cheaper way to queue its keys: each counts as a record, and they can end up in
//! different batches.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU8, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crossbeam::queue::SegQueue;
use crossbeam::utils::CachePadded;
use weft_proto::id::{KeyHash, Namespace};

use super::Outgoing;
use crate::bugs::{Bug, Bugs};
use crate::publish::riders::Riders;

/// The keys of one run. The event loop publishes them at once, so they may exceed the send window,
/// by 2 KiB.
pub(crate) const RUN_KEYS_MAX: usize = 256;
/// Writes ride only in a queue of at most this many records, which limits their texts to 2 MiB.
const RIDDEN_RECORDS_MAX: usize = 64;

/// A queued record, and the hashes of the further keys if it begins a run.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) record: Outgoing,
    pub(crate) run: Vec<u64>,
}

/// The records that end the event loop's sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeFor {
    Nothing,
    /// Those that are *due*, which must not be held back.
    Due,
    Any,
}

/// A first-in, first-out queue that is bounded by the permits of its lane.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// An array would take megabytes while it is empty.
    closed: SegQueue<Entry>,
    tail: Mutex<Tail>,
    /// The records pushed so far. Raised under the lock before they can be popped.
    pushed: AtomicU64,
    /// The value of `pushed` after the latest record that was due.
    due: AtomicU64,
    /// A [`WakeFor`], which is set and tested under the lock.
    wake_for: AtomicU8,
    popped: CachePadded<AtomicU64>,
}

/// The run or group that the next call can join without overtaking a record.
#[derive(Debug, Default)]
struct Tail {
    run: Option<Entry>,
    riders: Option<Arc<Riders>>,
    bugs: Bugs,
}

impl Backlog {
    /// Appends a record. Returns `true` if the caller must wake the event loop.
    pub(super) fn push(&self, record: Outgoing, is_due: bool) -> bool {
        let riders = record.change.as_ref().and_then(|change| change.riders.as_ref());
        let riders = riders.filter(|_| self.len() < RIDDEN_RECORDS_MAX).cloned();
        self.append(1, is_due, |tail| {
            if !Bug::LeavesRunOpen.is(tail.bugs) {
                self.close_run(tail);
            }
            tail.riders = riders;
            self.closed.push(Entry { record, run: Vec::new() });
        })
    }

    /// Like [`push`](Self::push), for plain keys.
    #[inline]
    pub(super) fn push_keys(&self, namespace: &Namespace, hashes: &[u64], is_due: bool) -> bool {
        self.append(hashes.len(), is_due, |tail| {
            tail.riders = None;
            if tail.run.as_ref().is_some_and(|open| open.record.namespace != *namespace) {
                self.close_run(tail);
            }
            for &hash in hashes {
                match &mut tail.run {
                    Some(Entry { run, .. }) if 1 + run.len() < RUN_KEYS_MAX => run.push(hash),
                    _ => {
                        self.close_run(tail);
                        let record = Outgoing::plain_key(namespace.clone(), KeyHash(hash));
                        tail.run = Some(Entry { record, run: Vec::new() });
                    }
                }
            }
        })
    }

    #[inline]
    fn append(&self, records: usize, is_due: bool, add: impl FnOnce(&mut Tail)) -> bool {
        let mut tail = self.tail();
        let pushed = self.pushed.load(Relaxed) + records as u64; // the cast widens
        self.pushed.store(pushed, Relaxed);
        if is_due {
            self.due.store(pushed, Relaxed);
        }
        add(&mut tail);
        let needed = if is_due { WakeFor::Due } else { WakeFor::Any };
        let must_wake = self.wake_for.load(Relaxed) >= needed as u8;
        if must_wake {
            self.cancel_sleep();
        }
        must_wake
    }

    fn close_run(&self, tail: &mut Tail) {
        if let Some(run) = tail.run.take() {
            self.closed.push(run);
        }
    }

    /// Removes the oldest entry.
    #[inline]
    pub(super) fn pop(&self) -> Option<Entry> {
        let entry = self.closed.pop().or_else(|| {
            let mut tail = (self.len() > 0).then(|| self.tail())?;
            // The run may have been closed in the meantime.
            self.closed.pop().or_else(|| tail.run.take())
        })?;
        // Pairs with the load in `len`. The cast widens.
        self.popped.fetch_add(1 + entry.run.len() as u64, Release);
        Some(entry)
    }

    /// Returns the number of records, including every push that happened before this call.
    #[inline]
    pub(super) fn len(&self) -> usize {
        // Acquire: the pushes of the popped records are then visible, so this cannot underflow.
        let popped = self.popped.load(Acquire);
        (self.pushed.load(Relaxed) - popped) as usize // at most the permits
    }

    /// Returns `true` if a queued record is due. Only the event loop may call this.
    #[inline]
    pub(super) fn has_due(&self) -> bool {
        self.due.load(Relaxed) > self.popped.load(Relaxed)
    }

    /// Returns the group of writes that is last in the queue, or was.
    pub(super) fn riders(&self) -> Option<Arc<Riders>> {
        self.tail().riders.clone()
    }

    /// Makes the next push that matches `wake_for` wake the event loop. Returns `false` if such a
    /// record is already queued. The lock orders this against each push, so one sees the other.
    #[inline]
    pub(super) fn prepare_sleep(&self, wake_for: WakeFor) -> bool {
        let _tail = self.tail();
        self.wake_for.store(wake_for as u8, Relaxed);
        match wake_for {
            WakeFor::Nothing => true,
            WakeFor::Due => !self.has_due(),
            WakeFor::Any => self.len() == 0,
        }
    }

    #[inline]
    pub(super) fn cancel_sleep(&self) {
        // A push that misses this only causes a spurious wake-up.
        self.wake_for.store(WakeFor::Nothing as u8, Relaxed);
    }

    #[cfg(feature = "planted")]
    pub(super) fn inject(&self, bugs: Bugs) {
        self.tail().bugs = bugs;
    }

    #[inline]
    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
