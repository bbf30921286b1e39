//! Version history: the latest versions of each key, within a memory budget.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::entry::{ENTRY_BYTES, Entry};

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

/// Returns the wall-clock time at which a version was written.
pub(super) fn time_of(version: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(version >> 16)
}

/// Returns the highest version that can have been written by `time`.
pub(super) fn version_at(time: SystemTime) -> u64 {
    let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    u64::try_from(millis).map_or(u64::MAX, |millis| millis.saturating_mul(1 << 16) | 0xffff)
}

/// The memory of one slot in the queue, which counts even after its version was evicted.
const PLACE_BYTES: usize = 32;

#[derive(Debug, Default)]
struct Kept {
    /// The versions of all keys in arrival order. A slot is emptied when its key exceeds the
    /// version limit.
    order: VecDeque<Option<Entry>>,
    /// The number of the first slot in `queue`.
    first: u64,
    /// The slots of each key hash, oldest first.
    keys: HashMap<u64, VecDeque<u64>>,
    bytes: usize,
    /// The versions of recent `clear` operations.
    clears: VecDeque<u64>,
    /// The highest version that was evicted.
    forgotten: u64,
    /// The version from which the history is complete. Other replicas may have exposed earlier
    /// versions that never reached this one.
    begun: u64,
}

impl Kept {
    fn at(&self, place: u64) -> Option<&Entry> {
        self.order.get(usize::try_from(place - self.first).ok()?)?.as_ref()
    }

    /// Returns the versions of a key, oldest first.
    fn of(&self, hash: u64, key: &[u8]) -> Vec<Entry> {
        let places = self.keys.get(&hash).into_iter().flatten();
        let versions = places.filter_map(|&place| self.at(place)).filter(|one| one.key() == key);
        let mut versions: Vec<Entry> = versions.cloned().collect();
        versions.sort_unstable_by_key(|one| one.stamp);
        versions
    }

    fn forget(&mut self, entry: &Entry) {
        self.bytes -= ENTRY_BYTES + entry.len();
        self.forgotten = self.forgotten.max(entry.stamp.version);
    }

    fn pop(&mut self) {
        self.bytes -= PLACE_BYTES;
        let entry = self.order.pop_front().flatten();
        if let Some(entry) = &entry {
            self.forget(entry);
            if let Some(places) = self.keys.get_mut(&entry.hash) {
                places.pop_front();
                if places.is_empty() {
                    self.keys.remove(&entry.hash);
                }
            }
        }
        self.first += 1;
    }
}

#[derive(Debug)]
pub(super) struct History {
    versions: usize,
    bytes_max: usize,
    kept: Mutex<Kept>,
    /// A copy of the size in `state`, readable without the lock.
    bytes: AtomicUsize,
}

impl History {
    /// Creates a history of up to `versions_max` versions per key and `bytes_max` bytes in total.
    pub(super) fn new(versions: usize, bytes_max: usize) -> Self {
        Self { versions, bytes_max, kept: Mutex::default(), bytes: AtomicUsize::new(0) }
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the size of the history in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Records a new version of a key.
    pub(super) fn note(&self, entry: &Entry) {
        let mut kept = self.kept();
        let place = kept.first + kept.order.len() as u64;
        let places = kept.keys.entry(entry.hash).or_default();
        let (last, is_full) = (places.back().copied(), places.len() >= self.versions);
        if last.and_then(|last| kept.at(last)).is_some_and(|last| last.dot() == entry.dot()) {
            return;
        }
        let places = kept.keys.entry(entry.hash).or_default();
        places.push_back(place);
        let one_too_many = if is_full { places.pop_front() } else { None };
        kept.order.push_back(Some(entry.clone()));
        kept.bytes += PLACE_BYTES + ENTRY_BYTES + entry.len();
        if let Some(place) = one_too_many {
            let at = usize::try_from(place - kept.first).unwrap_or(usize::MAX);
            let oldest = kept.order.get_mut(at).and_then(Option::take);
            oldest.iter().for_each(|oldest| kept.forget(oldest));
        }
        while kept.bytes > self.bytes_max || kept.order.front().is_some_and(Option::is_none) {
            kept.pop();
        }
        self.bytes.store(kept.bytes, Relaxed);
    }

    /// Marks the history as complete from `version` on.
    pub(super) fn begin(&self, version: u64) {
        let mut kept = self.kept();
        kept.begun = kept.begun.max(version);
    }

    /// Records that all values with this version or a lower one were deleted.
    pub(super) fn note_clear(&self, version: u64) {
        let mut kept = self.kept();
        kept.clears.push_back(version);
        if kept.clears.len() > CLEARS_MAX {
            kept.clears.pop_front();
        }
    }

    /// Returns the versions of a key, newest first.
    pub(super) fn of(&self, hash: u64, key: &[u8]) -> Vec<Entry> {
        let mut versions = self.kept().of(hash, key);
        versions.reverse();
        versions
    }

    /// Returns the entry that a key had at `time`, or `Err` if the history may not reach back that
    /// far.
    pub(super) fn at(&self, hash: u64, key: &[u8], time: SystemTime) -> Result<Option<Entry>, ()> {
        let (kept, then) = (self.kept(), version_at(time));
        let newest = kept.of(hash, key).into_iter().rfind(|one| one.stamp.version <= then);
        match newest {
            _ if then < kept.begun => Err(()),
            None if then <= kept.forgotten => Err(()),
            found => {
                let cleared = kept.clears.iter().filter(|&&version| version <= then).max();
                let is_there = |one: &Entry| {
                    !one.is_gone && cleared.is_none_or(|&cleared| one.stamp.version > cleared)
                };
                Ok(found.filter(is_there))
            }
        }
    }
}
