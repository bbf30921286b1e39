//! Validation and ordering of the changes in one write.

use std::time::Duration;

use crate::store::{Change, StoreError};

/// The longest key that all the databases can index.
pub(super) const KEY_BYTES_MAX: usize = 2_000;

/// Keeps a statement below SQLite's limit of 32,766 parameters, at four per change.
pub(super) const CHANGES_MAX: usize = 5_000;

/// PostgreSQL closes the connection on a message of 1 GiB. The other databases have similar limits.
const WRITE_BYTES_MAX: usize = 1_000_000_000;

/// About a thousand years, so that adding the current time cannot overflow.
const TTL_MS_MAX: i64 = 1 << 45;

/// How long a server lets a write wait for a lock, or for the client's next statement. This bounds
/// how long an abandoned write can block later ones.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The changes of one write, sorted by key so that all writers lock rows in the same order.
pub(super) struct Batch<'a> {
    pub(super) rows: Vec<NewRow<'a>>,
    /// [`SERVER_TIMEOUT`], plus a second for transferring each MiB.
    pub(super) timeout: Duration,
}

/// One change. A deletion has an empty value and codec.
#[derive(Clone, Copy)]
pub(super) struct NewRow<'a> {
    pub(super) id: &'a [u8],
    pub(super) value: &'a [u8],
    pub(super) codec: &'a str,
    pub(super) ttl_ms: Option<i64>,
    pub(super) is_deletion: bool,
}

impl<'a> Batch<'a> {
    pub(super) fn new(changes: &'a [Change]) -> Result<Self, StoreError> {
        let reject = |message: String| Err(StoreError::Permanent(message.into()));
        if changes.len() > CHANGES_MAX {
            let count = changes.len();
            return reject(format!(
                "too many changes in one write: {count}; the limit is {CHANGES_MAX}"
            ));
        }
        let mut rows: Vec<_> = changes.iter().map(NewRow::new).collect();
        if let Some(len) = rows.iter().map(|row| row.id.len()).find(|&len| len > KEY_BYTES_MAX) {
            return reject(format!(
                "key of {len} bytes is too long; the limit is {KEY_BYTES_MAX} bytes"
            ));
        }
        let bytes: usize = rows.iter().map(NewRow::bytes).sum();
        if bytes > WRITE_BYTES_MAX {
            return reject(format!(
                "write of {bytes} bytes is too large; the limit is {WRITE_BYTES_MAX} bytes"
            ));
        }
        rows.sort_unstable_by_key(|row| row.id);
        Ok(Self { rows, timeout: SERVER_TIMEOUT + Duration::from_secs(bytes as u64 >> 20) })
    }

    pub(super) fn deleted_keys(&self) -> Vec<&'a [u8]> {
        self.rows.iter().filter(|row| row.is_deletion).map(|row| row.id).collect()
    }
}

impl<'a> NewRow<'a> {
    fn new(Change { key: id, value }: &'a Change) -> Self {
        let Some(stored) = value else {
            return Self { id, value: &[], codec: "", ttl_ms: Some(0), is_deletion: true };
        };
        let millis = |ttl: Duration| i64::try_from(ttl.as_millis()).unwrap_or(TTL_MS_MAX);
        let ttl_ms = stored.ttl.map(|ttl| millis(ttl).clamp(1, TTL_MS_MAX));
        Self { id, value: &stored.bytes, codec: &stored.codec, ttl_ms, is_deletion: false }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.id.len() + self.value.len() + self.codec.len()
    }
}
