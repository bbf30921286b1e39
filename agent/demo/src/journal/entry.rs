//! Journal entries.

use std::ops::Range;

/// Identifies a record stream by its peer and generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Origin {
    /// Hash of the peer's name.
    pub(crate) peer: u64,
    /// Generation of the peer's process. It increases with each restart.
    pub(crate) boot: u64,
}

/// A journal entry for one completed publish call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Published {
    /// Hash of the key.
    pub(crate) hash: u64,
    /// When the call was made, in nanoseconds of the monotonic clock.
    pub(crate) called_at: u64,
}

/// A journal entry for an event that a watcher received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Observed {
    /// Consecutive records of one origin were applied.
    Applied {
        /// The stream that the records belong to.
        origin: Origin,
        /// Sequence number of the first record.
        first_seq: u64,
        /// When they were applied, in nanoseconds of the monotonic clock.
        at: u64,
        /// Hashes of the keys, in sequence order.
        hashes: Vec<u64>,
    },
    /// Consecutive records of one origin that no publish call stands for, such as write intents.
    Skipped {
        /// The stream that the records belong to.
        origin: Origin,
        /// Their sequence numbers.
        seqs: Range<u64>,
    },
    /// The journal is complete up to this time, in nanoseconds of the monotonic clock.
    UpTo(u64),
    /// The peer flushed cached entries because it could not recover missed records.
    Flushed,
    /// The watcher fell behind and missed this many records, so the journal is incomplete.
    Lagged(u64),
}
