//! The durable state of a voter, and the atomic writes that change it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::group::{Group, Member};
use crate::row::{Row, RowKey};

/// Ties a directory to one voter and one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The voter's name and ID.
    pub member: Member,
    /// The group, once the voter has joined one.
    pub group: Option<Group>,
    /// Whether the voter has given way to another group, and must not run again unless recovered.
    pub is_superseded: bool,
}

/// Raft's persistent state, apart from the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The candidate that got this voter's vote in that term, or zero.
    pub vote: u64,
    /// An index up to which the log is committed.
    pub commit: u64,
}

/// An entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// The entry's position.
    pub index: u64,
    /// The term of the leader that created it.
    pub term: u64,
    /// Whether it changes the members.
    pub is_membership: bool,
    /// The encoded change. It is empty in a leader's first entry.
    pub payload: Bytes,
}

/// The changes of the state since the previous checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The rows now reflect the log up to this index, so those entries are deleted.
    pub index: u64,
    /// The rows that are new or have changed.
    pub changed: Vec<Row>,
    /// The rows to delete. Some may never have been written.
    pub removed: Vec<RowKey>,
}

/// A write that must be atomic, and durable when it is reported complete. Its parts take effect in
/// the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskWrite {
    /// Replaces the identity.
    pub identity: Option<Identity>,
    /// Replaces the hard state.
    pub hard_state: Option<HardState>,
    /// Replaces all rows, and deletes all entries.
    pub snapshot: Option<Vec<Row>>,
    /// Consecutive entries, which replace all entries from the first one's index on.
    pub entries: Vec<LogEntry>,
    /// Changes rows, and deletes the entries that they reflect.
    pub checkpoint: Option<Checkpoint>,
}

/// The content of a voter's directory.
///
/// The simulator uses it as a disk, and the tests of [`Directory`](crate::Directory) as a model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// `None` in an empty directory.
    pub identity: Option<Identity>,
    /// The term, vote and commit index.
    pub hard_state: HardState,
    /// The state at the last checkpoint. It is empty until the voter has a log. Values without a
    /// namespace are not part of the state, but hold the ages and terms of the log's entries.
    pub rows: BTreeMap<RowKey, Row>,
    /// The entries after the last checkpoint.
    pub entries: Vec<LogEntry>,
}

impl Stored {
    /// Performs a write.
    pub fn apply(&mut self, write: DiskWrite) {
        let DiskWrite { identity, hard_state, snapshot, entries, checkpoint } = write;
        self.identity = identity.or_else(|| self.identity.take());
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        if let Some(rows) = snapshot {
            self.rows = rows.into_iter().map(|row| (row.key(), row)).collect();
            self.entries.clear();
        }
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(entries);
        }
        if let Some(Checkpoint { index, changed, removed }) = checkpoint {
            self.rows.extend(changed.into_iter().map(|row| (row.key(), row)));
            removed.iter().for_each(|key| drop(self.rows.remove(key)));
            self.entries.retain(|entry| entry.index > index);
        }
    }
}
