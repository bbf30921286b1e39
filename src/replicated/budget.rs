//! Limits the memory that a peer's replicas take besides their values.
//!
//! The limits follow the size of the repair log, so that one figure sizes all of a peer's overhead.
//! The counters are relaxed, because they publish no other data.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::limits::LOG_BYTES_DEFAULT;

/// A smaller log does not lower the limits further.
const LOG_BYTES_LEAST: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Budget {
    log_bytes: AtomicUsize,
    pub(super) tombstone_bytes: AtomicUsize,
    pub(super) spare_bytes: AtomicUsize,
    /// The memory that checkpoints need for the values that have changed since they were taken.
    pub(super) cut_bytes: AtomicUsize,
}

impl Default for Budget {
    fn default() -> Self {
        let (tombstone_bytes, spare_bytes, cut_bytes) = Default::default();
        Self { log_bytes: LOG_BYTES_DEFAULT.into(), tombstone_bytes, spare_bytes, cut_bytes }
    }
}

impl Budget {
    pub(super) fn set_log_bytes(&self, bytes: usize) {
        self.log_bytes.store(bytes.clamp(LOG_BYTES_LEAST, LOG_BYTES_DEFAULT), Relaxed);
    }

    pub(super) fn tombstone_bytes_max(&self) -> usize {
        self.log_bytes.load(Relaxed) / 2
    }

    pub(super) fn cut_bytes_max(&self) -> usize {
        self.log_bytes.load(Relaxed)
    }

    /// By default, enough for the entries that a follower releases in some tens of milliseconds.
    pub(super) fn spare_bytes_max(&self) -> usize {
        self.log_bytes.load(Relaxed) / 8
    }
}
