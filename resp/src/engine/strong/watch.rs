//! The keys that a client watches in a strong database, with their revisions.

use std::collections::{BTreeMap, BTreeSet};

use weft::strong::raw::{Key, Value};

use super::job::check_key_count;
use crate::command::Error;

/// The values of some keys at one revision of the group.
pub(super) type Snapshot = BTreeMap<Key, Option<Value>>;

/// Returns the revision of a value, which is zero if it is missing.
pub(super) fn revision(value: Option<&Value>) -> u64 {
    value.map_or(0, |value| value.revision)
}

#[derive(Debug, Default)]
pub(in crate::engine) struct Watch {
    revisions: BTreeMap<Key, u64>,
    /// The number of `WATCH` commands that succeeded.
    commands: u32,
    is_broken: bool,
}

impl Watch {
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.revisions.keys()
    }

    /// Runs `WATCH` on the keys of a snapshot.
    pub(super) fn add(&mut self, snapshot: &Snapshot) -> Result<(), Error> {
        let added = snapshot.keys().filter(|key| !self.revisions.contains_key(key));
        check_key_count(self.revisions.len() + added.count())?;
        for (key, value) in snapshot {
            self.revisions.entry(key.clone()).or_insert_with(|| revision(value.as_ref()));
        }
        self.commands = self.commands.saturating_add(1);
        Ok(())
    }

    /// Breaks the watch if its client has seen or made a change.
    ///
    /// A missing key has no revision of its own, so `EXEC` alone would overlook a value that the
    /// client has read and that was deleted again.
    pub(super) fn observe(&mut self, snapshot: &Snapshot, written: &BTreeSet<Key>) {
        self.is_broken |=
            self.has_changed(snapshot) || self.keys().any(|key| written.contains(key));
    }

    /// Returns whether a transaction that depends on this many `WATCH` commands may run.
    pub(super) fn holds(&self, commands: u32, snapshot: &Snapshot) -> bool {
        self.commands == commands && !self.is_broken && !self.has_changed(snapshot)
    }

    fn has_changed(&self, snapshot: &Snapshot) -> bool {
        self.revisions.iter().any(|(key, &watched)| {
            snapshot.get(key).is_some_and(|value| revision(value.as_ref()) != watched)
        })
    }
}
