//! Checks a snapshot that records no namespace against the values of another replica.
//!
//! Such a file may have been misnamed. It belongs to the namespace if one of its writes is among
//! the other replica's values. It is also harmless if that replica is empty, or has replaced or
//! deleted everything in it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::causal_context::Dot;
use super::entry::Entry;
use super::storage::Storage;

#[derive(Debug)]
pub(super) struct UnverifiedFile {
    pub(super) path: PathBuf,
    /// The records of the file's values.
    records: BTreeSet<Dot>,
    has_met_values: bool,
    has_common_value: bool,
}

impl UnverifiedFile {
    pub(super) const fn new(path: PathBuf, records: BTreeSet<Dot>) -> Self {
        Self { path, records, has_met_values: false, has_common_value: false }
    }

    /// Compares some of another replica's entries with the file.
    pub(super) fn compare(&mut self, remote: &[Entry]) {
        self.has_met_values |= !remote.is_empty();
        self.has_common_value |= remote.iter().any(|entry| self.records.contains(&entry.dot()));
    }

    /// Returns whether the file may be merged, once all of another replica's entries have been
    /// compared and joined into `storage`. Returns `None` if that replica had none.
    pub(super) fn is_acceptable(&self, storage: &Storage, now: u64) -> Option<bool> {
        let mut adds_values = false;
        storage.walk((0, u64::MAX), now, |_, entries| {
            adds_values = entries.iter().any(|entry| self.records.contains(&entry.dot()));
            !adds_values
        });
        (self.has_met_values || !adds_values).then_some(self.has_common_value || !adds_values)
    }
}
