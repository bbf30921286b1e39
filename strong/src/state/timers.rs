//! The times, on one voter's clock, at which rows expire.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::row::RowKey;

#[derive(Debug, Default)]
pub(super) struct Timers {
    by_key: BTreeMap<RowKey, Duration>,
    by_time: BTreeSet<(Duration, RowKey)>,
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

    pub(super) fn next(&self) -> Option<Duration> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Returns a row whose timer is due, and sets that timer to `until`.
    pub(super) fn postpone_due(&mut self, now: Duration, until: Duration) -> Option<RowKey> {
        let (_, key) = self.by_time.first().filter(|(at, _)| *at <= now)?.clone();
        self.set(key.clone(), until);
        Some(key)
    }
}
