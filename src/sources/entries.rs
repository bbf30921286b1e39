//! The latest known follower of each table. Entries from peers and files merge in any order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The tables of one agent, which take half of its metadata entries.
pub const TABLES_MAX: usize = 128;
/// The entries that a peer remembers. At the limit, it forgets the retired ones.
pub(super) const ENTRIES_MAX: usize = 4 * TABLES_MAX;

pub(super) const FOLLOWS: &str = "follows";
pub(super) const EXPECTED: &str = "expected";
pub(super) const RETIRED: &str = "retired";

/// Entries by their metadata key.
pub(crate) type Entries = BTreeMap<String, Entry>;

/// The order of the fields decides which of two entries wins, and is part of the file format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) stamp: u64,
    pub(crate) is_retired: bool,
    /// A hash of the templates.
    pub(crate) mapping: u64,
    pub(crate) label: String,
}

impl Entry {
    pub(super) fn encode(&self, state: &str) -> String {
        format!("{state} {:x} {:x} {}", self.stamp, self.mapping, self.label)
    }

    /// Returns the state and the entry.
    pub(super) fn decode(text: &str) -> Option<(&str, Self)> {
        let mut fields = text.splitn(4, ' ');
        let state = fields.next()?;
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        let (stamp, mapping, label) = (number()?, number()?, fields.next()?.to_owned());
        Some((state, Self { stamp, is_retired: state == RETIRED, mapping, label }))
    }

    /// The tables of one follower share a name, so that one command retires them.
    pub(super) fn name(&self) -> String {
        format!("source-{:016x}", self.stamp)
    }
}

/// Adds `entry` if it fits, unless the known one wins. Returns whether `entries` now has it.
pub(crate) fn merge(entries: &mut Entries, key: &str, entry: Entry) -> bool {
    if let Some(known) = entries.get_mut(key) {
        let is_current = entry >= *known;
        if is_current {
            *known = entry;
        }
        return is_current;
    }
    if entries.len() >= ENTRIES_MAX && !entry.is_retired {
        entries.retain(|_, entry| !entry.is_retired);
    }
    let fits = entries.len() < ENTRIES_MAX;
    if fits {
        entries.insert(key.to_owned(), entry);
    }
    fits
}
