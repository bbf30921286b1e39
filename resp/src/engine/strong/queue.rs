//! Orders one agent's requests by key, and groups those that share keys.
//!
//! Requests for a key wait while a batch uses it, and then form the next batch together. The clients
//! of one agent therefore do not conflict, and a busy key needs few transactions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use weft::strong::raw::Key;

use super::job::Job;
use crate::command::STRONG_KEYS_MAX;

/// The most requests in a batch, all of which run again after a conflict.
const BATCH_JOBS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: VecDeque<Job>,
    /// The keys of the batches in flight.
    busy: BTreeSet<Key>,
    /// Whether a waiting request may have become able to start.
    has_changed: bool,
}

/// Requests that start together, and all of their keys.
#[derive(Debug, Default)]
pub(super) struct JobGroup {
    pub(super) jobs: Vec<Job>,
    pub(super) keys: BTreeSet<Key>,
}

impl JobGroup {
    fn accepts(&self, job: &Job) -> bool {
        !job.is_alone
            && self.jobs.first().is_none_or(|first| !first.is_alone)
            && self.jobs.len() < BATCH_JOBS_MAX
            && self.keys.len() + job.keys.difference(&self.keys).count() <= STRONG_KEYS_MAX
    }
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, job: Job) {
        self.waiting.push_back(job);
        self.has_changed = true;
    }

    /// Returns requests of a batch to the front. They can start once that batch has ended.
    pub(super) fn put_back(&mut self, jobs: Vec<Job>) {
        jobs.into_iter().rev().for_each(|job| self.waiting.push_front(job));
    }

    /// Frees the keys of a batch that has ended.
    pub(super) fn release(&mut self, keys: &BTreeSet<Key>) {
        keys.iter().for_each(|key| _ = self.busy.remove(key));
        self.has_changed = true;
    }

    pub(super) fn remove(&mut self, is_removed: impl Fn(&Job) -> bool) -> VecDeque<Job> {
        let removed: VecDeque<_>;
        (removed, self.waiting) = take(&mut self.waiting).into_iter().partition(is_removed);
        self.has_changed |= !removed.is_empty();
        removed
    }

    /// Forms up to `count_max` groups. Their keys are busy until they are released.
    pub(super) fn take_groups(&mut self, count_max: usize) -> Vec<JobGroup> {
        let mut groups = Vec::<JobGroup>::new();
        if count_max == 0 || !take(&mut self.has_changed) {
            return groups;
        }
        // The group of each key so far. `None` reserves it for an earlier request that still waits.
        let mut owners = BTreeMap::<Key, Option<usize>>::new();
        for job in take(&mut self.waiting) {
            let mut found = job.keys.iter().filter_map(|key| {
                if self.busy.contains(key) { Some(None) } else { owners.get(key).copied() }
            });
            let index = match found.next() {
                None => Some(groups.len()).filter(|&index| index < count_max),
                Some(first) => first.filter(|&index| {
                    found.all(|other| other == first) && groups[index].accepts(&job)
                }),
            };
            owners.extend(job.keys.iter().map(|key| (key.clone(), index)));
            let Some(index) = index else {
                self.waiting.push_back(job);
                continue;
            };
            groups.resize_with(groups.len().max(index + 1), JobGroup::default);
            groups[index].keys.extend(job.keys.iter().cloned());
            groups[index].jobs.push(job);
        }
        self.busy.extend(groups.iter().flat_map(|group| group.keys.iter().cloned()));
        groups
    }
}
