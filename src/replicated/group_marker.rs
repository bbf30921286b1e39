//! The records around a group of writes that does not fit in one batch (W-70).
//!
//! They are deletions of reserved keys, which have no effect on replicas that do not know them.

use weft_proto::wire::value::{ValueChange, ValueRecord};

use crate::reserved::GROUP_MARKER_PREFIX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupMarker {
    Begin,
    /// `count` is the number of the namespace's records between the two markers.
    End {
        count: u64,
    },
}

impl GroupMarker {
    /// Returns the key to delete.
    pub(super) fn key(self) -> Vec<u8> {
        match self {
            Self::Begin => GROUP_MARKER_PREFIX.to_vec(),
            Self::End { count } => [GROUP_MARKER_PREFIX, &count.to_le_bytes()].concat(),
        }
    }

    /// Recognises a marker. One that a gateway has forwarded is an ordinary deletion, because the
    /// gateway's stream also has the records of other writers.
    pub(super) fn of(record: &ValueRecord<'_>) -> Option<Self> {
        if !matches!(record.change, ValueChange::Delete) || record.of.is_some() {
            return None;
        }
        match record.key.strip_prefix(GROUP_MARKER_PREFIX)? {
            [] => Some(Self::Begin),
            count => Some(Self::End { count: u64::from_le_bytes(count.try_into().ok()?) }),
        }
    }
}
