//! The state as a set of rows, for checkpoints, snapshots and backups.
//!
//! Rows are stored with postcard, so variants may only be appended and fields never change.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::group::Membership;
use crate::limits::ITEM_OVERHEAD_BYTES;
use crate::request::{Owner, Reply};
use crate::txn::{Key, OpResult, Value};

/// Identifies a [`Row`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RowKey {
    /// The only [`Row::Meta`].
    Meta,
    /// A value.
    Value(Key),
    /// A session.
    Session(u64),
    /// A request for a lock.
    Lock(Owner),
}

/// A part of the state. Cloning copies no keys or values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Row {
    /// The position in the log, and the state that exists once.
    Meta(Meta),
    /// A value.
    Value(Key, StoredValue),
    /// A session.
    Session(u64, Session),
    /// A request for a lock.
    Lock(Owner, LockRequest),
}

impl Row {
    /// Returns the row's key.
    #[must_use]
    pub fn key(&self) -> RowKey {
        match self {
            Self::Meta(_) => RowKey::Meta,
            Self::Value(key, _) => RowKey::Value(key.clone()),
            Self::Session(id, _) => RowKey::Session(*id),
            Self::Lock(owner, _) => RowKey::Lock(*owner),
        }
    }

    /// Wraps data that a voter saves beside its state, tagged with a format version and a group.
    pub(crate) fn local(key: Key, tag: (u32, u64), data: &impl Serialize) -> Self {
        let bytes = crate::encode(&(tag, data)).into();
        Self::Value(key, StoredValue { value: Value { bytes, revision: 0 }, ttl: None })
    }

    /// Removes a [local](Self::local) row, and returns its data if it has this tag. An earlier
    /// release keeps such rows when it recovers a directory as another group.
    pub(crate) fn take_local<T: DeserializeOwned>(
        rows: &mut BTreeMap<RowKey, Self>,
        key: Key,
        tag: (u32, u64),
    ) -> Option<T> {
        rows.remove(&RowKey::Value(key))?.read_local(tag)
    }

    pub(crate) fn read_local<T: DeserializeOwned>(&self, tag: (u32, u64)) -> Option<T> {
        let Self::Value(_, saved) = self else { return None };
        let (found, data): ((u32, u64), T) = postcard::from_bytes(&saved.value.bytes).ok()?;
        (found == tag).then_some(data)
    }

    /// Returns the bytes that the row counts against the size limit.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Meta(_) => 0,
            Self::Value(key, stored) => stored.size(key),
            Self::Session(_, session) => session.results.values().map(result_size).sum(),
            Self::Lock(_, request) => request.size(),
        }
    }
}

/// The position of a state in the log, and its parts that exist once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The index of the last entry that was applied.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The number of the latest change.
    pub revision: u64,
    /// The members.
    pub membership: Membership,
    /// Whether a leader may have granted read leases.
    pub has_leases: bool,
    /// Whether locks of the group that this one was recovered from may still be held.
    pub blocks_grants: bool,
}

/// A value with its time to live.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredValue {
    pub(crate) value: Value,
    /// The time to live in milliseconds, and the index of the entry that set it.
    pub(crate) ttl: Option<(u64, u64)>,
}

impl StoredValue {
    pub(crate) const fn size(&self, key: &Key) -> usize {
        ITEM_OVERHEAD_BYTES + key.size() + self.value.bytes.len()
    }
}

/// The results that a client may still ask for again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Commands with a lower sequence number are not executed.
    pub(crate) floor: u64,
    /// The index of the session's last entry.
    pub(crate) used_at: u64,
    pub(crate) results: BTreeMap<u64, Result<Reply, Error>>,
}

/// A holder or waiter of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRequest {
    pub(crate) name: Bytes,
    pub(crate) value: Bytes,
    pub(crate) ttl: Duration,
    /// The index of the entry that created the request, which is its place in the queue.
    pub(crate) queued_at: u64,
    /// The index of the entry that last renewed it.
    pub(crate) renewed_at: u64,
    /// The fencing token, once the lock is granted.
    pub(crate) token: Option<u64>,
}

impl LockRequest {
    pub(crate) const fn size(&self) -> usize {
        ITEM_OVERHEAD_BYTES + self.name.len() + self.value.len()
    }
}

/// Returns the bytes that a stored result counts against the size limit.
pub(crate) fn result_size(result: &Result<Reply, Error>) -> usize {
    let Ok(Reply::Txn(txn)) = result else { return ITEM_OVERHEAD_BYTES };
    let size = |result: &OpResult| match result {
        OpResult::Value(Some(value)) => value.bytes.len(),
        OpResult::Page(page, _) => {
            page.iter().map(|(key, value)| key.size() + value.bytes.len()).sum()
        }
        _ => 0,
    };
    ITEM_OVERHEAD_BYTES + txn.results.iter().map(size).sum::<usize>()
}
