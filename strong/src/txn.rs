//! Transactions on values, and their results.
//!
//! These types are stored in the log, so variants may only be appended.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::{KEY_BYTES_MAX, NAME_BYTES_MAX, TXN_BYTES_MAX, TXN_OPS_MAX};

/// A key, or a key prefix, in a namespace. Keys of one namespace are ordered bytewise.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key(pub(crate) Bytes);

impl Key {
    /// Returns the key `key` of `namespace`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if either is too long, or the namespace is empty.
    pub fn new(namespace: &str, key: &[u8]) -> Result<Self, Error> {
        let Ok(len @ 1..) = u8::try_from(namespace.len()) else {
            return Err(Error::Invalid(format!(
                "a namespace name must have 1 to {NAME_BYTES_MAX} bytes"
            )));
        };
        let key = Self([&[len], namespace.as_bytes(), key].concat().into());
        key.validate().map(|()| key)
    }

    /// Returns the name of the namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        std::str::from_utf8(self.split().0).unwrap_or_default()
    }

    /// Returns the key within its namespace.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.split().1
    }

    pub(crate) const fn size(&self) -> usize {
        self.0.len()
    }

    fn split(&self) -> (&[u8], &[u8]) {
        let parts = self.0.split_first().and_then(|(&len, rest)| rest.split_at_checked(len.into()));
        parts.unwrap_or_default()
    }

    fn validate(&self) -> Result<(), Error> {
        match self.key().len() {
            _ if self.namespace().is_empty() => Err(Error::Invalid("the key is malformed".into())),
            len if len > KEY_BYTES_MAX => Err(Error::Invalid(format!(
                "the key has {len} bytes and the limit is {KEY_BYTES_MAX}; use a shorter key"
            ))),
            _ => Ok(()),
        }
    }
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Compare {
    /// The key was last written at this revision. Zero means that it has no value.
    Revision(Key, u64),
    /// The key has this value.
    Value(Key, Bytes),
    /// The lock of this name is held with this fencing token.
    Holds(Bytes, u64),
}

/// When a written value is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Expiry {
    /// The value stays.
    #[default]
    Never,
    /// After this many milliseconds on the leader's monotonic clock. A voter that restarts counts
    /// from the beginning, so a value can outlive this time but never expires earlier.
    AfterMs(u64),
    /// When the value that it replaces would have been deleted.
    Keep,
}

/// An operation of a transaction. It sees the effects of the operations before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Op {
    /// Reads a key. The result is [`OpResult::Value`].
    Get(Key),
    /// Writes a key. The result is [`OpResult::Written`].
    Put(Key, Bytes, Expiry),
    /// Deletes a key. The result is [`OpResult::Deleted`].
    Delete(Key),
    /// Lists keys in order. The result is [`OpResult::Page`].
    Scan {
        /// The prefix of the keys.
        prefix: Key,
        /// The last key of the previous page.
        after: Option<Key>,
        /// The most keys to return. The limit on results can end a page earlier.
        limit: u32,
        /// Whether to return the values. Otherwise they are empty.
        with_values: bool,
    },
    /// Deletes the keys with a prefix, up to
    /// [`PREFIX_DELETIONS_MAX`](crate::limits::PREFIX_DELETIONS_MAX) in one transaction. The result
    /// is [`OpResult::Deleted`].
    DeletePrefix(Key),
}

impl Op {
    const fn is_read(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Scan { .. })
    }

    /// Validates the keys, and returns the size of the keys and the value.
    fn checked_size(&self) -> Result<usize, Error> {
        let (key, rest) = match self {
            Self::Get(key) | Self::Delete(key) | Self::DeletePrefix(key) => (key, 0),
            Self::Put(key, value, _) => (key, value.len()),
            Self::Scan { prefix, after, .. } => (prefix, after.as_ref().map_or(0, Key::size)),
        };
        key.validate().map(|()| key.size() + rest)
    }
}

/// A strictly serializable transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions.
    pub when: Vec<Compare>,
    /// The operations to run if all conditions hold.
    pub then: Vec<Op>,
    /// The operations to run if not.
    pub otherwise: Vec<Op>,
}

impl Txn {
    /// Returns whether the transaction only reads, so that it does not need the log.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(Op::is_read)
    }

    /// Checks the limits on sizes and counts.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] with the limit that is exceeded.
    pub fn validate(&self) -> Result<(), Error> {
        self.checked_size().map(drop)
    }

    /// Returns the most bytes that the transaction and its results can have together.
    pub(crate) fn traffic_max(&self) -> Result<usize, Error> {
        let has_results = self.then.iter().chain(&self.otherwise).any(Op::is_read);
        Ok(self.checked_size()? + if has_results { TXN_BYTES_MAX } else { 0 })
    }

    fn checked_size(&self) -> Result<usize, Error> {
        let count = self.when.len().max(self.then.len()).max(self.otherwise.len());
        if count > TXN_OPS_MAX {
            return Err(Error::Invalid(format!(
                "the transaction has {count} comparisons, or operations in one branch, and the \
                 limit is {TXN_OPS_MAX}; split it"
            )));
        }
        let compared = self.when.iter().map(|compare| match compare {
            Compare::Revision(key, _) => key.validate().map(|()| key.size()),
            Compare::Value(key, value) => key.validate().map(|()| key.size() + value.len()),
            Compare::Holds(name, _) => Ok(name.len()),
        });
        let operated = self.then.iter().chain(&self.otherwise).map(Op::checked_size);
        match compared.chain(operated).sum::<Result<usize, Error>>()? {
            bytes @ ..=TXN_BYTES_MAX => Ok(bytes),
            bytes => Err(Error::Invalid(format!(
                "the request has {bytes} bytes of keys and values, and the limit is \
                 {TXN_BYTES_MAX}; store large data elsewhere and write a reference to it"
            ))),
        }
    }
}

/// A stored value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    /// The content.
    pub bytes: Bytes,
    /// The revision of the transaction that wrote it.
    pub revision: u64,
}

/// The result of an [`Op`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OpResult {
    /// The key's value, if it has one.
    Value(Option<Value>),
    /// The value was written, at the transaction's revision.
    Written,
    /// The number of keys that were deleted.
    Deleted(u64),
    /// Keys with their values, and whether further keys have the prefix.
    Page(Vec<(Key, Value)>, bool),
}

/// The result of a [`Txn`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResult {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The group's revision after the transaction, which is also that of the values it wrote.
    pub revision: u64,
    /// One result for each operation of the branch that ran.
    pub results: Vec<OpResult>,
}
