//! Version history: the latest versions of each key, within a memory budget.

use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use super::entry::{ENTRY_BYTES, Entry};
use super::write_time::version_at;

/// The number of recent `clear` operations that are remembered.
const CLEARS_MAX: usize = 64;

/// A version of a key, returned by [`Replicated::history`](crate::Replicated::history).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Past<V> {
    /// The value, or `None` if this version is a deletion.
    pub value: Option<V>,
    /// The time of the write, on the writer's wall clock.
    pub written_at: SystemTime,
}

/// The memory of one slot in the queue, which counts even after its version was evicted.
const SLOT_BYTES: usize = 32;

/// An entry and the time of its write. Times in this module are expressed as ordinary versions.
type Dated = (Entry, u64);

#[derive(Debug, Default)]
struct HistoryState {
    /// The versions of all keys in arrival order. A slot is emptied when its key exceeds the
    /// version limit.
    queue: VecDeque<Option<Dated>>,
    /// The number of the first slot in `queue`.
    first_slot: u64,
    /// The slots of each key hash, oldest first.
    keys: HashMap<u64, VecDeque<u64>>,
    bytes: usize,
    /// The versions and times of recent `clear` operations.
    clears: VecDeque<(u64, u64)>,
    /// This replica's provisional versions, and the time of the last.
    provisional: Option<(RangeInclusive<u64>, u64)>,
    /// The latest time of a version that was evicted.
    evicted_version: u64,
    /// The number of versions that were evicted.
    evictions: u64,
    /// The version from which the history is complete. Other replicas may have exposed earlier
    /// versions that never reached this one.
    complete_from: u64,
}

impl HistoryState {
    fn get(&self, slot: u64) -> Option<&Dated> {
        self.queue.get(usize::try_from(slot - self.first_slot).ok()?)?.as_ref()
    }

    /// Returns the versions of a key, oldest first.
    fn versions_of(&self, hash: u64, key: &[u8]) -> Vec<Dated> {
        let slots = self.keys.get(&hash).into_iter().flatten();
        let versions = slots.filter_map(|&slot| self.get(slot));
        let mut versions: Vec<_> =
            versions.filter(|(entry, _)| entry.key() == key).cloned().collect();
        versions.sort_unstable_by_key(|(entry, _)| entry.stamp);
        versions
    }

    /// Returns the time of a deletion that is being recorded, if its version is provisional.
    fn provisional_time(&self, version: u64) -> Option<u64> {
        self.provisional.as_ref().filter(|(own, _)| own.contains(&version)).map(|&(_, time)| time)
    }

    fn account_eviction(&mut self, (entry, time): &Dated) {
        self.bytes -= ENTRY_BYTES + entry.len();
        self.evictions += 1;
        self.evicted_version = self.evicted_version.max(*time);
    }

    fn pop(&mut self) {
        self.bytes -= SLOT_BYTES;
        if let Some(dated @ (entry, _)) = &self.queue.pop_front().flatten() {
            self.account_eviction(dated);
            if let Some(slots) = self.keys.get_mut(&entry.hash) {
                slots.pop_front();
                if slots.is_empty() {
                    self.keys.remove(&entry.hash);
                }
            }
        }
        self.first_slot += 1;
    }
}

#[derive(Debug, Default)]
pub(super) struct History {
    versions_max: usize,
    bytes_max: usize,
    state: Mutex<HistoryState>,
    /// A copy of the size in `state`, readable without the lock.
    bytes: AtomicUsize,
    /// A copy of the count in `state`, for the same reason.
    evictions: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl History {
    /// Creates a history of up to `versions_max` versions per key and `bytes_max` bytes in total.
    pub(super) fn new(versions_max: usize, bytes_max: usize) -> Self {
        Self { versions_max, bytes_max, ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, HistoryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the size of the history in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Returns the numbers of hits, misses and evictions.
    pub(super) fn counts(&self) -> [u64; 3] {
        [&self.hits, &self.misses, &self.evictions].map(|count| count.load(Relaxed))
    }

    pub(super) fn count_read(&self, is_hit: bool) {
        let count = if is_hit { &self.hits } else { &self.misses };
        count.fetch_add(1, Relaxed);
    }

    /// Records a new version of a key.
    pub(super) fn record(&self, entry: &Entry) {
        let mut state = self.lock();
        let slot = state.first_slot + state.queue.len() as u64;
        let slots = state.keys.entry(entry.hash).or_default();
        let (last, is_full) = (slots.back().copied(), slots.len() >= self.versions_max);
        if last.and_then(|last| state.get(last)).is_some_and(|last| last.0.dot() == entry.dot()) {
            return;
        }
        let slots = state.keys.entry(entry.hash).or_default();
        slots.push_back(slot);
        let excess = if is_full { slots.pop_front() } else { None };
        let deleted_at = state.provisional_time(entry.stamp.version).filter(|_| entry.is_tombstone);
        let time = deleted_at.unwrap_or_else(|| entry.written_version());
        state.queue.push_back(Some((entry.clone(), time)));
        state.bytes += SLOT_BYTES + ENTRY_BYTES + entry.len();
        if let Some(slot) = excess {
            let index = usize::try_from(slot - state.first_slot).unwrap_or(usize::MAX);
            let oldest = state.queue.get_mut(index).and_then(Option::take);
            oldest.iter().for_each(|oldest| state.account_eviction(oldest));
        }
        while state.bytes > self.bytes_max || state.queue.front().is_some_and(Option::is_none) {
            state.pop();
        }
        self.bytes.store(state.bytes, Relaxed);
        self.evictions.store(state.evictions, Relaxed);
    }

    /// Sets the time of the next deletions with provisional `versions`, which carry no time.
    pub(super) fn date_deletions(&self, versions: RangeInclusive<u64>, time: u64) {
        self.lock().provisional = Some((versions, time));
    }

    /// Marks the history as complete from `version` on.
    pub(super) fn mark_complete_from(&self, version: u64) {
        let mut state = self.lock();
        state.complete_from = state.complete_from.max(version);
    }

    /// Records that all values with this version or a lower one were deleted.
    pub(super) fn record_clear(&self, version: u64) {
        let mut state = self.lock();
        let time = state.provisional_time(version).unwrap_or(version);
        state.clears.push_back((version, time));
        if state.clears.len() > CLEARS_MAX {
            state.clears.pop_front();
        }
    }

    /// Returns the versions of a key and their times, newest first.
    pub(super) fn versions_of(&self, hash: u64, key: &[u8]) -> Vec<Dated> {
        let mut versions = self.lock().versions_of(hash, key);
        versions.reverse();
        self.count_read(!versions.is_empty());
        versions
    }

    /// Returns the entry that a key had at `time`, or `Err` if the history may not reach back that
    /// far.
    pub(super) fn at(&self, hash: u64, key: &[u8], time: SystemTime) -> Result<Option<Entry>, ()> {
        let (state, version_max) = (self.lock(), version_at(time));
        let newest = state.versions_of(hash, key).into_iter().rfind(|(_, at)| *at <= version_max);
        match newest.map(|(entry, _)| entry) {
            _ if version_max < state.complete_from => Err(()),
            None if version_max <= state.evicted_version => Err(()),
            found => {
                let cleared = state.clears.iter().filter(|(_, at)| *at <= version_max).max();
                let is_live = |entry: &Entry| {
                    !entry.is_tombstone
                        && cleared.is_none_or(|&(cleared, _)| entry.stamp.version > cleared)
                };
                Ok(found.filter(is_live))
            }
        }
    }
}
