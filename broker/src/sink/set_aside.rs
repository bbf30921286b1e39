//! The items that keep failing while the target accepts others.
//!
//! Each is saved in the shared state under a random ID, after which the cursor may pass it. A newer
//! change of the item gets a new ID, so a runner never deletes one that it has not delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::item::{Item, batch_of};
use super::progress::{Hold, Progress};
use super::queue::{BACKOFF_MIN, backoff};
use super::target::{Batch, SinkInfo};

/// Every candidate has a copy of these items, and reads all of them regularly.
pub(super) const ITEMS_MAX: usize = 10_000;
const BYTES_MAX: usize = 8 * 1024 * 1024;
const REASON_CHARS_MAX: usize = 256;
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// After a batch in which nothing worked, retries pause for this many times its duration, so that
/// they take little of the target's capacity.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// A key or prefix that is set aside. Returned by
/// [`SinkRunner::set_aside`](super::SinkRunner::set_aside).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailingKey {
    /// The key or prefix as it was invalidated, without the sink's own prefix.
    pub key: Vec<u8>,
    /// Whether it is a prefix.
    pub is_prefix: bool,
    /// The error of a recent attempt.
    pub reason: String,
}

/// The form of an item in the shared state.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) item: Item,
    pub(super) reason: String,
}

#[derive(Debug, Default)]
struct Entry {
    reason: String,
    ids: Vec<u64>,
    /// Consecutive failures. With none, the item waits for a newer change or its second delete.
    failures: u32,
    due: Duration,
    /// Whether the item may have changed since the attempt in flight began.
    has_changed: bool,
    /// Whether only the second delete is left.
    is_deleted: bool,
    /// Whether an operator has asked this candidate to try it.
    is_requested: bool,
}

#[derive(Debug, Default)]
pub(super) struct SetAside {
    entries: BTreeMap<Item, Entry>,
    bytes: usize,
    /// The items that need a new ID.
    pub(super) unsaved: BTreeMap<Item, Option<Hold>>,
    /// The IDs to delete from the shared state.
    pub(super) obsolete: BTreeSet<u64>,
    /// Those of them that an operator has skipped.
    pub(super) skipped: BTreeSet<u64>,
    /// Whether this candidate is elected, and so retries by itself.
    is_active: bool,
    in_flight: Vec<Item>,
    started_at: Duration,
    /// Whether a retry was requested during the attempt in flight, and so must follow it.
    pub(super) owes_retry: bool,
    /// Whether a batch has failed without naming an item, so that each is tried alone.
    pub(super) tries_singly: bool,
    /// No item is due before this time.
    due: Option<Duration>,
    paused_until: Duration,
}

impl SetAside {
    pub(super) fn items(&self) -> impl ExactSizeIterator<Item = &Item> {
        self.entries.keys()
    }

    /// Iterates over the items whose last attempt failed, with the reasons.
    pub(super) fn failing(&self) -> impl Iterator<Item = (&Item, &str)> {
        let failing = self.entries.iter().filter(|(_, entry)| entry.failures > 0);
        failing.map(|(item, entry)| (item, &*entry.reason))
    }

    pub(super) fn reason(&self, item: &Item) -> Option<&str> {
        self.entries.get(item).filter(|entry| entry.failures > 0).map(|entry| &*entry.reason)
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ITEMS_MAX || self.bytes >= BYTES_MAX
    }

    pub(super) const fn set_active(&mut self, is_active: bool) {
        (self.is_active, self.due) = (is_active, Some(Duration::ZERO));
    }

    /// Adds a change of an item. `hold` lasts until that has been saved.
    pub(super) fn insert(
        &mut self,
        now: Duration,
        saved: Saved,
        hold: Option<Hold>,
        progress: &mut Progress,
    ) {
        let earlier = self.unsaved.remove(&saved.item).flatten();
        self.unsaved.insert(saved.item.clone(), progress.merge(earlier, hold));
        self.mark_changed(now, saved);
    }

    fn mark_changed(&mut self, now: Duration, Saved { item, reason }: Saved) -> &mut Entry {
        let entry = self.entries.entry(item).or_insert_with_key(|item| {
            self.bytes += item.bytes();
            Entry { due: Duration::MAX, ..Entry::default() }
        });
        entry.reason = reason.chars().take(REASON_CHARS_MAX).collect();
        (entry.has_changed, entry.is_deleted) = (true, false);
        (entry.failures, entry.due) = (entry.failures.max(1), entry.due.min(now + BACKOFF_MIN));
        self.due = Some(self.due.map_or(entry.due, |due| due.min(entry.due)));
        entry
    }

    pub(super) fn remove(&mut self, item: &Item, progress: &mut Progress) -> bool {
        let Some(entry) = self.entries.remove(item) else { return false };
        progress.release(self.unsaved.remove(item).flatten());
        self.obsolete.extend(entry.ids);
        self.bytes -= item.bytes();
        true
    }

    pub(super) fn skip(&mut self, item: &Item, progress: &mut Progress) -> bool {
        self.skipped.extend(self.entries.get(item).into_iter().flat_map(|entry| &entry.ids));
        self.remove(item, progress)
    }

    /// Returns the IDs of each of the [`items`](Self::items), or none if it has an unsaved change.
    pub(super) fn ids(&self) -> Vec<Vec<u64>> {
        let ids = |(item, entry): (&Item, &Entry)| {
            if self.unsaved.contains_key(item) { Vec::new() } else { entry.ids.clone() }
        };
        self.entries.iter().map(ids).collect()
    }

    /// Notes that the shared state has `item` under `id`, which replaces its earlier IDs.
    pub(super) fn handle_saved(&mut self, item: &Item, id: u64) {
        let replaced = self.entries.get_mut(item).map(|entry| replace(&mut entry.ids, vec![id]));
        self.obsolete.extend(replaced.unwrap_or_else(|| vec![id]));
    }

    /// Adopts what other candidates have set aside, and forgets what they delivered or skipped.
    pub(super) fn handle_shared(&mut self, now: Duration, mut shared: BTreeMap<u64, Saved>) {
        for entry in self.entries.values_mut() {
            entry.ids.retain(|id| shared.remove(id).is_some());
        }
        shared.retain(|id, _| !self.obsolete.contains(id));
        for (id, saved) in shared {
            self.mark_changed(now, saved).ids.push(id);
        }
        self.entries.retain(|item, entry| !entry.ids.is_empty() || self.unsaved.contains_key(item));
        self.bytes = self.entries.keys().map(Item::bytes).sum();
    }

    /// Makes every failing item due, also on a candidate that stands by.
    pub(super) fn retry(&mut self) {
        self.owes_retry = !self.in_flight.is_empty();
        for entry in self.entries.values_mut().filter(|entry| entry.failures > 0) {
            (entry.due, entry.is_requested) = (Duration::ZERO, true);
        }
        (self.due, self.paused_until) = (Some(Duration::ZERO), Duration::ZERO);
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.due.filter(|_| self.in_flight.is_empty()).map(|due| due.max(self.paused_until))
    }

    /// Returns a batch of the items that are due, starting with those that have failed least.
    pub(super) fn poll(&mut self, now: Duration, sink: &SinkInfo) -> Option<Batch> {
        self.deadline().filter(|at| *at <= now)?;
        let own = self.entries.iter().filter(|(_, entry)| self.is_active || entry.is_requested);
        self.due = own.clone().map(|(_, entry)| entry.due).min();
        let mut due = Vec::from_iter(own.filter(|(_, entry)| entry.due <= now));
        due.sort_by_key(|(_, entry)| (backoff(entry.failures, BACKOFF_MAX), entry.due));
        due.truncate(if self.tries_singly { 1 } else { due.len() });
        let (items, batch) = batch_of(due.into_iter().map(|(item, _)| item), sink)?;
        for item in &items {
            self.entries.get_mut(item)?.has_changed = false;
        }
        (self.in_flight, self.started_at) = (items, now);
        Some(batch)
    }

    /// Ends the attempt in flight, and returns its items.
    pub(super) fn finish(
        &mut self,
        now: Duration,
        has_progress: bool,
        requested: Duration,
    ) -> Vec<Item> {
        let pause = ((now - self.started_at) * PAUSE_FACTOR).clamp(PAUSE_MIN, BACKOFF_MAX);
        self.paused_until = now + if has_progress { requested } else { requested.max(pause) };
        take(&mut self.in_flight)
    }

    pub(super) fn handle_failure(&mut self, now: Duration, item: &Item, reason: &str) {
        let Some(entry) = self.entries.get_mut(item) else { return };
        entry.reason = reason.chars().take(REASON_CHARS_MAX).collect();
        (entry.failures, entry.is_requested) = (entry.failures.saturating_add(1), false);
        entry.due = now + backoff(entry.failures, BACKOFF_MAX);
    }

    /// Notes that the target has applied `item`. Returns `false` if this was its second delete.
    pub(super) fn handle_success(
        &mut self,
        item: &Item,
        second_delete_at: Option<Duration>,
        progress: &mut Progress,
    ) -> bool {
        let Some(entry) = self.entries.get_mut(item) else { return false };
        let is_first = !entry.is_deleted;
        entry.failures = 0;
        match second_delete_at {
            _ if entry.has_changed => {}
            Some(at) if is_first => (entry.is_deleted, entry.due) = (true, at),
            _ => _ = self.remove(item, progress),
        }
        is_first
    }
}
