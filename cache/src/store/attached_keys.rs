//! A sample of the keys that have had attachments, which outlives their entries.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::KeyHash;

/// The size of the sample (32 KiB). One key that loses its attachments changes the treatment of all
/// bare loads, so the others need not be remembered.
const CELLS: usize = 4_096;

/// Key hashes, each of which displaces an earlier one. They guard no data, so access is relaxed.
#[derive(Default)]
pub(super) struct AttachedKeys(OnceLock<Box<[AtomicU64]>>);

impl AttachedKeys {
    #[inline]
    pub(super) fn insert(&self, hash: KeyHash) {
        let cells = self.0.get_or_init(|| (0..CELLS).map(|_| AtomicU64::new(0)).collect());
        cells[cell(hash)].store(hash.0, Relaxed);
    }

    #[inline]
    pub(super) fn contains(&self, hash: KeyHash) -> bool {
        self.0.get().is_some_and(|cells| cells[cell(hash)].load(Relaxed) == hash.0)
    }
}

const fn cell(hash: KeyHash) -> usize {
    // Truncation only selects the cell.
    hash.0 as usize % CELLS
}
