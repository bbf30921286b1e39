//! A key with its value, in one allocation behind one pointer.
//!
//! The index, the timers and each snapshot in progress then take a word or two per value, so that a
//! value costs about as much memory as it is charged.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use rapidhash::v3::rapidhash_v3;
use triomphe::ThinArc;

use crate::limits::ITEM_OVERHEAD_BYTES;
use crate::row::{Row, StoredValue};
use crate::txn::{Key, Value};

/// Items are compared by their keys.
#[derive(Clone, Debug)]
pub(super) struct Item(ThinArc<Header, u8>);

#[derive(Debug)]
struct Header {
    revision: u64,
    ttl: (u64, u64),
    has_ttl: bool,
    key_len: u32,
    /// Only the voter's thread uses this, so no ordering is needed.
    deadline_ns: AtomicU64,
}

impl Item {
    pub(super) fn new(key: &Key, StoredValue { value, ttl }: &StoredValue) -> Self {
        let header = Header {
            revision: value.revision,
            ttl: ttl.unwrap_or_default(),
            has_ttl: ttl.is_some(),
            key_len: u32::try_from(key.size()).expect("invariant: a row is smaller than 4 GiB"),
            deadline_ns: AtomicU64::new(0),
        };
        Self(ThinArc::from_header_and_slice(header, &[&key.0[..], &value.bytes].concat()))
    }

    pub(super) fn key_bytes(&self) -> &[u8] {
        &self.0.slice[..self.header().key_len as usize]
    }

    pub(super) fn value_bytes(&self) -> &[u8] {
        &self.0.slice[self.header().key_len as usize..]
    }

    /// Copies the key, so that it does not keep the value in memory.
    pub(super) fn key(&self) -> Key {
        Key(Bytes::copy_from_slice(self.key_bytes()))
    }

    pub(super) fn value(&self) -> Value {
        self.share().1
    }

    pub(super) fn row(&self) -> Row {
        let (key, value) = self.share();
        Row::Value(key, StoredValue { value, ttl: self.ttl() })
    }

    pub(super) fn revision(&self) -> u64 {
        self.header().revision
    }

    /// Returns the time to live in milliseconds, and the index of the entry that set it.
    pub(super) fn ttl(&self) -> Option<(u64, u64)> {
        self.header().has_ttl.then_some(self.header().ttl)
    }

    /// Returns the bytes that the item counts against the size limit.
    pub(super) fn size(&self) -> usize {
        ITEM_OVERHEAD_BYTES + self.0.slice.len()
    }

    /// Returns the item's term in the digest of a state, which voters of all releases must share.
    pub(super) fn digest(&self) -> u64 {
        rapidhash_v3(&self.0.slice).wrapping_mul(self.revision() << 1 | 1)
    }

    pub(super) fn deadline_ns(&self) -> u64 {
        self.header().deadline_ns.load(Relaxed)
    }

    pub(super) fn set_deadline_ns(&self, deadline_ns: u64) {
        self.header().deadline_ns.store(deadline_ns, Relaxed);
    }

    fn header(&self) -> &Header {
        &self.0.header.header
    }

    fn share(&self) -> (Key, Value) {
        let mut bytes = Bytes::from_owner(self.clone());
        (Key(bytes.split_to(self.key_bytes().len())), Value { bytes, revision: self.revision() })
    }
}

/// The key followed by the value.
impl AsRef<[u8]> for Item {
    fn as_ref(&self) -> &[u8] {
        &self.0.slice
    }
}

impl Borrow<[u8]> for Item {
    fn borrow(&self) -> &[u8] {
        self.key_bytes()
    }
}

impl Ord for Item {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key_bytes().cmp(other.key_bytes())
    }
}

impl PartialOrd for Item {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Item {
    fn eq(&self, other: &Self) -> bool {
        self.key_bytes() == other.key_bytes()
    }
}

impl Eq for Item {}
