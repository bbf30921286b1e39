//! The bookkeeping that values, sessions and locks share.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::timers::Timers;
use crate::error::Error;
use crate::limits::STATE_BYTES_MAX;
use crate::request::Owner;
use crate::row::{Meta, RowKey};
use crate::txn::Key;

/// The changes that leased readers and waiting queries must learn of.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) keys: Vec<Key>,
    /// The requests that were granted or have ended, with the names of their locks.
    pub(crate) locks: Vec<(Bytes, Owner)>,
}

#[derive(Debug, Default)]
pub(super) struct Tracker {
    pub(super) meta: Meta,
    /// The total size of all rows.
    pub(super) bytes: usize,
    /// The exclusive or of the digests of all values.
    pub(super) digest: u64,
    /// The rows that have changed since the last checkpoint.
    pub(super) changed: BTreeSet<RowKey>,
    pub(super) effects: Effects,
    pub(super) timers: Timers,
    /// When the current entry is applied.
    pub(super) now: Duration,
}

impl Tracker {
    pub(super) fn start_timer(&mut self, key: RowKey, ttl: Duration) {
        self.timers.set(key, self.now.saturating_add(ttl));
    }

    /// Accounts for the deletion of a row of `size` bytes.
    pub(super) fn remove(&mut self, key: RowKey, size: usize) {
        self.bytes -= size;
        self.timers.stop(&key);
        self.changed.insert(key);
    }

    /// Checks that the state can grow by `growth` bytes, if it may exceed its limit by `reserve`.
    pub(super) fn admit(&self, growth: usize, reserve: usize) -> Result<(), Error> {
        if growth > 0 && self.bytes + growth > STATE_BYTES_MAX + reserve {
            return Err(Error::Full(format!(
                "the strong state has reached its limit of {} MiB; delete values",
                STATE_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }
}
