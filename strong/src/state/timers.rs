//! The times, on one voter's clock, at which rows expire.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::item::Item;
use crate::row::RowKey;

#[derive(Debug, Default)]
pub(super) struct Timers {
    by_key: BTreeMap<RowKey, Duration>,
    by_time: BTreeSet<(Duration, RowKey)>,
    /// The timers of values. There can be millions, so each item stores its own deadline.
    values: BTreeSet<(u64, Item)>,
}

impl Timers {
    pub(super) fn set(&mut self, key: RowKey, at: Duration) {
        if let Some(old) = self.by_key.insert(key.clone(), at) {
            self.by_time.remove(&(old, key.clone()));
        }
        self.by_time.insert((at, key));
    }

    pub(super) fn stop(&mut self, key: &RowKey) {
        if let Some((key, at)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(at, key));
        }
    }

    pub(super) fn get(&self, key: &RowKey) -> Option<Duration> {
        self.by_key.get(key).copied()
    }

    /// Starts the timer of a value that has none.
    pub(super) fn start_value(&mut self, item: &Item, at: Duration) {
        item.set_deadline_ns(u64::try_from(at.as_nanos()).unwrap_or(u64::MAX));
        self.values.insert((item.deadline_ns(), item.clone()));
    }

    /// Stops the timer of a value, and returns its deadline.
    pub(super) fn stop_value(&mut self, item: &Item) -> Option<Duration> {
        item.ttl()?;
        let (at, _) = self.values.take(&(item.deadline_ns(), item.clone()))?;
        Some(Duration::from_nanos(at))
    }

    pub(super) fn next_of_values(&self) -> Option<Duration> {
        self.values.first().map(|(at, _)| Duration::from_nanos(*at))
    }

    pub(super) fn next(&self) -> Option<Duration> {
        self.by_time.first().map(|(at, _)| *at).into_iter().chain(self.next_of_values()).min()
    }

    /// Returns a row whose timer is due, and sets that timer to `until`.
    pub(super) fn postpone_due(&mut self, now: Duration, until: Duration) -> Option<RowKey> {
        // Locks do not wait behind a backlog of values.
        if let Some((_, key)) = self.by_time.first().filter(|(at, _)| *at <= now).cloned() {
            self.set(key.clone(), until);
            return Some(key);
        }
        self.next_of_values().filter(|at| *at <= now)?;
        let (_, item) = self.values.pop_first()?;
        self.start_value(&item, until);
        Some(RowKey::Value(item.key()))
    }
}
