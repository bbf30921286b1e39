//! A queue of items with one batch in flight, and its pace after failures.
//!
//! An error alone does not tell a target that is down from an item that it rejects. The queue
//! therefore narrows a failing batch down to single items, and tries other items before those.

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::time::Duration;

use super::item::{Item, batch_of};
use super::progress::{Hold, Progress};
use super::target::{Accepts, Batch, SinkInfo};

pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Bounds the time for which a target that has recovered stays stale.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Returns the delay after a number of consecutive failures.
pub(super) fn backoff(failures: u32, max: Duration) -> Duration {
    (BACKOFF_MIN * 2_u32.saturating_pow(failures.saturating_sub(1))).min(max)
}

/// The reasons for which an item waits. Without a hold, it repeats a delivery that may be lost.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// The position in the queue, or 0 until the entry has one.
    pub(super) order: u64,
    /// When the oldest of its changes was made.
    pub(super) since: Duration,
    pub(super) first: Option<Hold>,
    /// The changes that await only their second delete.
    pub(super) second: Option<Hold>,
    /// The runner's count of successful attempts when this item last failed by itself.
    pub(super) failed_after: Option<u64>,
    /// How often it has failed while the target accepted other items.
    pub(super) failures: u8,
    /// Whether an operator gave it up while it was in flight.
    pub(super) is_skipped: bool,
}

/// The effect of an attempt on the pace of its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// The target works.
    Progress,
    /// The failing items have left the queue.
    Cleared,
    /// A batch of this many items failed, and any of them may be the cause.
    Narrow(usize),
    /// Only some servers of the target work. New items need not wait for the others.
    Partial,
    Stalled,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The waiting items. Each is also in `ready` or `failed`, under its order.
    entries: BTreeMap<Item, Entry>,
    ready: BTreeMap<u64, Item>,
    /// Items that wait until the target accepts another, or until nothing else is left to try.
    failed: BTreeMap<u64, Item>,
    in_flight: Vec<(Item, Entry)>,
    pub(super) bytes: usize,
    last_order: u64,
    /// The order from which the failed items take their turns.
    next_failed: u64,
    /// The size of a batch while a failure is being narrowed down.
    limit: Option<usize>,
    stalls: u32,
    ready_at: Duration,
    failed_at: Duration,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.entries.len() + self.in_flight.len()
    }

    /// Iterates over all items. Events are in their order.
    pub(super) fn items(&self) -> impl Iterator<Item = &Item> {
        let in_flight = self.in_flight.iter().map(|(item, _)| item);
        in_flight.chain(self.failed.values()).chain(self.ready.values())
    }

    /// Returns when the change at the front of the queue was made.
    pub(super) fn oldest(&self) -> Option<Duration> {
        let fronts = [&self.ready, &self.failed].into_iter().filter_map(|it| it.values().next());
        let entries = fronts.map(|item| &self.entries[item]);
        entries.chain(self.in_flight.iter().map(|(_, entry)| entry)).map(|it| it.since).min()
    }

    /// Adds an item. If it is already waiting, one delivery serves both at the earlier position.
    pub(super) fn push(
        &mut self,
        item: Item,
        mut entry: Entry,
        has_failed: bool,
        progress: &mut Progress,
    ) {
        if entry.order == 0 {
            self.last_order += 1;
            entry.order = self.last_order;
        }
        let other = self.remove(&item);
        let place = if has_failed && other.is_none() { &mut self.failed } else { &mut self.ready };
        if let Some(other) = other {
            entry = Entry {
                order: entry.order.min(other.order),
                since: entry.since.min(other.since),
                first: progress.merge(entry.first, other.first),
                second: progress.merge(entry.second, other.second),
                failed_after: entry.failed_after.max(other.failed_after),
                failures: entry.failures.max(other.failures),
                is_skipped: false,
            };
        }
        self.bytes += item.bytes();
        place.insert(entry.order, item.clone());
        self.entries.insert(item, entry);
    }

    pub(super) fn remove(&mut self, item: &Item) -> Option<Entry> {
        let entry = self.entries.remove(item)?;
        self.ready.remove(&entry.order).or_else(|| self.failed.remove(&entry.order));
        self.bytes -= item.bytes();
        Some(entry)
    }

    /// Makes the attempt in flight the last one for `item`. Returns `false` if it is not in flight.
    pub(super) fn skip_in_flight(&mut self, item: &Item) -> bool {
        let found = self.in_flight.iter_mut().find(|(other, _)| other == item);
        found.is_some_and(|(_, entry)| !replace(&mut entry.is_skipped, true))
    }

    /// Returns when there is a batch to deliver.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let at = if self.ready.is_empty() { self.failed_at } else { self.ready_at };
        (self.in_flight.is_empty() && !self.entries.is_empty()).then_some(at)
    }

    /// Returns the next batch if it is due. Its items are then in flight.
    pub(super) fn poll(&mut self, now: Duration, sink: &SinkInfo) -> Option<Batch> {
        self.deadline().filter(|at| *at <= now)?;
        let (limit, is_retry) = (self.limit.unwrap_or(usize::MAX), self.ready.is_empty());
        let (items, batch) = if is_retry {
            let turn =
                self.failed.range(self.next_failed..).chain(self.failed.range(..self.next_failed));
            batch_of(turn.map(|(_, item)| item).take(limit), sink)?
        } else if self.stalls % 2 == 1 && sink.accepts != Accepts::Events {
            // Similar keys are invalidated together, so the other end is more likely to work.
            batch_of(self.ready.values().rev().take(limit), sink)?
        } else {
            batch_of(self.ready.values().take(limit), sink)?
        };
        for item in items {
            let entry = self.remove(&item)?;
            self.next_failed = if is_retry { entry.order + 1 } else { self.next_failed };
            self.in_flight.push((item, entry));
        }
        Some(batch)
    }

    /// Ends the attempt in flight, and returns its items. If the target has accepted any, the items
    /// that failed earlier get another attempt.
    pub(super) fn finish(&mut self, has_progress: bool) -> Vec<(Item, Entry)> {
        if has_progress {
            self.ready.extend(take(&mut self.failed));
        }
        take(&mut self.in_flight)
    }

    /// Schedules the next attempt, which is no sooner than the target has `requested`.
    pub(super) fn pace(&mut self, now: Duration, pace: Pace, requested: Duration) {
        let mut delay = Duration::ZERO;
        match pace {
            Pace::Progress => {
                (self.stalls, self.limit) = (0, self.limit.and_then(|it| it.checked_mul(2)))
            }
            Pace::Cleared => {}
            Pace::Narrow(items) => self.limit = Some(items / 2),
            Pace::Partial | Pace::Stalled => {
                self.stalls = self.stalls.saturating_add(1);
                self.limit = self.limit.filter(|_| pace == Pace::Stalled);
                delay = backoff(self.stalls, BACKOFF_MAX);
            }
        }
        // One stall can be due to its items, so it does not delay the others.
        let spares_others = pace == Pace::Partial || self.stalls == 1;
        self.failed_at = now + delay.max(requested);
        self.ready_at = if spares_others { now + requested } else { self.failed_at };
    }
}
