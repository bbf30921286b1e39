//! The deadlines of restored values, which are only as good as the wall clock.
//!
//! A snapshot records each value's remaining time, and the wall clock says how much of it has
//! passed. If that clock is ahead, values expire early here. Their absence must not read as a
//! deletion, so their records leave the causal context until another replica has confirmed the
//! deadline, or until the time has passed that remained when the snapshot was saved.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::causal_context::{CausalContext, Dot};
use super::entry::Entry;
use super::expiry::after;
use super::storage::{Storage, leaf_of};
use crate::tree::CollectTree as _;

/// How long before its deadline a value leaves the causal context. Another replica reads the
/// context when a round begins, and the value can expire during that round.
const MARGIN: Duration = Duration::from_secs(60);
/// All values have aged by the same clock, so among more than this many, a sample tests it.
const UNSAMPLED_MAX: usize = 4_096;
const SAMPLES: usize = 6;
/// Deadlines that differ by less are equal but for the time in transit.
const TOLERANCE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Doubt {
    /// The deadline if no time had passed since the save. The true one is no later.
    latest: u64,
    hash: u64,
    dot: Dot,
}

/// The restored values whose deadlines no other replica has confirmed: at most those of one file.
#[derive(Debug, Default)]
pub(super) struct RestoredDeadlines {
    /// Sorted by deadline.
    doubts: VecDeque<Doubt>,
    /// The age of the snapshot according to the wall clock, in nanoseconds.
    age: u64,
    /// How many of the first values have left the context, and how many have expired.
    excluded: usize,
    expired: usize,
    /// While a sample may suffice, how many deadlines another replica has confirmed.
    sampled: Option<usize>,
    has_wrong_deadline: bool,
}

impl RestoredDeadlines {
    /// Creates the list from each value's hash, record and latest possible deadline.
    pub(super) fn new(values: Vec<(u64, Dot, u64)>, age: Duration) -> Self {
        let to_doubt = |(hash, dot, latest)| Doubt { latest, hash, dot };
        let mut doubts: Vec<_> = values.into_iter().map(to_doubt).collect();
        doubts.sort_unstable();
        let sampled = (doubts.len() > UNSAMPLED_MAX).then_some(0);
        Self { doubts: doubts.into(), age: after(0, age), sampled, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.doubts.is_empty()
    }

    /// Returns the leaves whose entries a round must fetch to confirm the deadlines.
    pub(super) fn leaves(&self) -> BTreeSet<usize> {
        let step = self.sampled.map_or(1, |_| self.doubts.len() / SAMPLES + 1);
        self.doubts.iter().rev().step_by(step).map(|doubt| leaf_of(doubt.hash)).collect_tree()
    }

    /// Returns whether a round has fetched only a sample, which did not prove the clock right. The
    /// next round then fetches all values.
    pub(super) fn reject_sample(&mut self) -> bool {
        self.sampled.take_if(|confirmed| *confirmed == 0 || self.has_wrong_deadline).is_some()
    }

    /// Updates the context, and removes the values that have expired. They leave no tombstone, which
    /// would keep them from being copied back.
    pub(super) fn advance(&mut self, storage: &Storage, context: &mut CausalContext, now: u64) {
        let due = now.saturating_add(self.age);
        while let Some(doubt) = self.doubts.get(self.excluded)
            && doubt.latest <= after(due, MARGIN)
        {
            context.exclude(doubt.dot);
            self.excluded += 1;
        }
        while let Some(doubt) = self.doubts.get(self.expired).filter(|doubt| doubt.latest <= due) {
            let has_expired = |entry: &Entry| entry.dot() == doubt.dot && !entry.is_live(now, 0);
            storage.edit(doubt.hash, |bucket| bucket.retain(|entry| !has_expired(entry)));
            self.expired += 1;
        }
        while let Some(&doubt) = self.doubts.front().filter(|doubt| doubt.latest <= now) {
            self.doubts.pop_front();
            context.readmit(doubt.dot);
            (self.excluded, self.expired) = (self.excluded - 1, self.expired - 1);
            if self.is_empty() {
                self.doubts.shrink_to_fit();
            }
        }
    }

    /// Gives local values the later deadlines that another replica has for the same writes.
    ///
    /// If that replica `is_restored` too, its clock may be the wrong one. Its earlier deadlines are
    /// then raised in `remote`, so that the merge does not apply them.
    pub(super) fn adopt(&mut self, storage: &Storage, remote: &mut [Entry], is_restored: bool) {
        for entry in remote {
            let dot = entry.dot();
            storage.edit(entry.hash, |bucket| {
                let is_same = |local: &&mut Entry| local.dot() == dot && !local.is_tombstone;
                for local in bucket.iter_mut().filter(is_same) {
                    // A value that has arrived since the restore says nothing about the clock.
                    let latest = local.deadline.saturating_add(self.age);
                    let doubt = Doubt { latest, hash: local.hash, dot };
                    if let Some(confirmed) = &mut self.sampled
                        && self.doubts.binary_search(&doubt).is_ok()
                    {
                        *confirmed += 1;
                        self.has_wrong_deadline |=
                            local.deadline.abs_diff(entry.deadline) > after(0, TOLERANCE);
                    }
                    local.deadline = local.deadline.max(entry.deadline);
                    if is_restored {
                        entry.deadline = local.deadline;
                    }
                }
            });
        }
    }

    /// Forgets the values that another replica has seen, after a round has adopted its deadlines.
    pub(super) fn confirm(&mut self, context: &mut CausalContext, remote: &CausalContext) {
        self.doubts.iter().take(self.excluded).for_each(|doubt| context.readmit(doubt.dot));
        self.doubts.retain(|doubt| !remote.contains(doubt.dot));
        self.doubts.shrink_to_fit();
        (self.excluded, self.expired) = (0, 0);
    }
}
