//! The entries of a batch write, and their encoding as records.

use std::ops::Range;

use weft_proto::id::KeyHasher;
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::wire::value::{Tags, VALUE_KEY_BYTES_MAX, ValueChange, ValueRecord};

use super::error::ReplicatedError;

/// The most entries in a batch. The event loop admits a batch at once, in a few milliseconds.
const ENTRIES_MAX: usize = 16_384;
/// The most bytes of keys, values and tags in a batch: an eighth of what the publish queue holds.
const BYTES_MAX: usize = 4 << 20;
/// The most such bytes in one entry, which must fit in a record without fragmentation.
const ENTRY_BYTES_MAX: usize = 63 << 10;
/// An upper bound on what a record adds to its key, value and tags.
const RECORD_OVERHEAD_BYTES: usize = 24;
const _: () = assert!(ENTRY_BYTES_MAX + RECORD_OVERHEAD_BYTES <= KEY_BYTES_MAX);

const TOO_LARGE: ReplicatedError =
    ReplicatedError::BatchTooLarge { entries_max: ENTRIES_MAX, bytes_max: BYTES_MAX };

/// Keys to set or delete, in order.
#[derive(Default)]
pub(super) struct Batch {
    /// Each key, followed by its encoded value.
    bytes: Vec<u8>,
    /// The length of each key, and of its value unless the key is deleted.
    lengths: Vec<(usize, Option<usize>)>,
}

/// The records of a batch.
pub(super) struct EncodedBatch {
    /// The concatenated texts.
    pub(super) texts: Vec<u8>,
    /// The key hash of each record and its place in `texts`.
    pub(super) records: Vec<(u64, Range<usize>)>,
}

impl Batch {
    /// Adds a write, or a deletion if `value` is `None`.
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), ReplicatedError> {
        if key.len() > VALUE_KEY_BYTES_MAX {
            return Err(ReplicatedError::KeyLength { len: key.len(), max: VALUE_KEY_BYTES_MAX });
        }
        let len = key.len() + value.map_or(0, <[u8]>::len);
        check_entry(self.lengths.len(), len)?;
        if self.lengths.len() == ENTRIES_MAX || self.bytes.len() + len > BYTES_MAX {
            return Err(TOO_LARGE);
        }
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.lengths.push((key.len(), value.map(<[u8]>::len)));
        Ok(())
    }

    /// Encodes the records, giving every value the same time to live and tags.
    pub(super) fn encode(
        &self,
        hasher: &KeyHasher,
        ttl_ms: u32,
        tags: Tags<'_>,
    ) -> Result<EncodedBatch, ReplicatedError> {
        let (count, tags_len) = (self.lengths.len(), tags.as_bytes().len());
        let total_len = self.bytes.len() + count * tags_len;
        if total_len > BYTES_MAX {
            return Err(TOO_LARGE);
        }
        let mut texts = Vec::with_capacity(total_len + count * RECORD_OVERHEAD_BYTES);
        let (mut records, mut rest) = (Vec::with_capacity(count), &self.bytes[..]);
        for (index, &(key_len, value_len)) in self.lengths.iter().enumerate() {
            let entry;
            (entry, rest) = rest.split_at(key_len + value_len.unwrap_or(0));
            check_entry(index, entry.len() + tags_len)?;
            let (key, value) = entry.split_at(key_len);
            let change = match value_len {
                Some(_) => ValueChange::Set { lives_ms: ttl_ms, tags, value },
                None => ValueChange::Delete,
            };
            let start = texts.len();
            let record = ValueRecord { version: 1, key, of: None, change };
            record.put(&mut texts).expect("invariant: the lengths were checked");
            records.push((hasher.hash(key).0, start..texts.len()));
        }
        Ok(EncodedBatch { texts, records })
    }
}

const fn check_entry(index: usize, len: usize) -> Result<(), ReplicatedError> {
    if len > ENTRY_BYTES_MAX {
        return Err(ReplicatedError::BatchEntryTooLong { index, len, max: ENTRY_BYTES_MAX });
    }
    Ok(())
}
