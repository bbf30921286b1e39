//! A pool of replaced entries, whose memory later writes reuse.
//!
//! In a large replica, the block that the allocator returns is rarely in the processor's cache, and
//! filling it stalls on every line. The pool knows its next blocks, so it can prefetch them. It also
//! spares a follower of the change feed from freeing memory that the event loop allocated.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use triomphe::ThinArc;
use weft_cache::sync::drop_later;

use super::budget::Budget;
use super::entry::{self, ENTRY_BYTES, Entry, EntryData, SIZE_STEP};

/// Larger entries are not kept, because the processor prefetches long copies by itself.
const CONTENT_BYTES_MAX: usize = 1 << 10;
/// How many writes before its reuse an entry is prefetched.
const LOOKAHEAD: usize = 4;

pub(super) struct Spares {
    /// One queue for each size, oldest first. Followers release entries in the same order.
    queues: Vec<VecDeque<EntryData>>,
    bytes: usize,
    is_used: bool,
    budget: Arc<Budget>,
}

impl Spares {
    pub(super) const fn new(budget: Arc<Budget>) -> Self {
        Self { queues: Vec::new(), bytes: 0, is_used: false, budget }
    }

    /// Keeps a replaced entry, unless it is too large or the pool is full.
    pub(super) fn add(&mut self, entry: Entry) {
        let len = entry.data().slice.len();
        if entry.is_tombstone || len > CONTENT_BYTES_MAX || self.is_full() {
            return;
        }
        let class = len / SIZE_STEP;
        if self.queues.len() <= class {
            self.queues.resize_with(class + 1, VecDeque::new);
        }
        self.queues[class].push_back(entry.into_data());
        self.set_bytes(self.bytes + ENTRY_BYTES + len);
    }

    /// Returns an entry with `len` bytes of padded content, if there is one.
    pub(super) fn take(&mut self, len: usize) -> Option<EntryData> {
        let queue = self.queues.get(len / SIZE_STEP)?;
        entry::prefetch(queue.get(LOOKAHEAD)?, len);
        // A full pool gives up a shared entry, which could otherwise block its queue forever.
        if ThinArc::strong_count(&queue[0]) > 1 && !self.is_full() {
            return None;
        }
        self.is_used = true;
        self.set_bytes(self.bytes - ENTRY_BYTES - len);
        self.queues[len / SIZE_STEP].pop_front()
    }

    /// Frees the pool unless it was used since the previous call.
    pub(super) fn release_if_idle(&mut self) {
        if !take(&mut self.is_used) && self.bytes > 0 {
            drop_later(take(&mut self.queues));
            self.set_bytes(0);
        }
    }

    fn is_full(&self) -> bool {
        self.budget.spare_bytes.load(Relaxed) >= self.budget.spare_bytes_max()
    }

    fn set_bytes(&mut self, bytes: usize) {
        // Only the event loop changes the total, so this need not be one atomic step.
        let total = &self.budget.spare_bytes;
        total.store(total.load(Relaxed) + bytes - self.bytes, Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, Origin, PeerId};

    use super::*;
    use crate::replicated::entry::{Content, Stamp};

    const STAMP: Stamp = Stamp { version: 1, origin: Origin { peer: PeerId(1), boot: Boot(1) } };

    fn write(spares: &mut Spares, value: &[u8]) -> Entry {
        let content = Content { key: b"key", value, ..Content::default() };
        Entry::reusing(spares.take(content.padded_len()), (0, STAMP, 1), content, 0)
    }

    #[test]
    fn released_entry_is_reused_for_a_value_of_similar_size() {
        let mut spares = Spares::new(Arc::default());
        let old: Vec<_> = (0..=LOOKAHEAD).map(|_| write(&mut spares, b"older")).collect();
        let (reader, address) = (old[0].clone(), old[0].data().heap_ptr());
        old.into_iter().for_each(|entry| spares.add(entry));

        assert_ne!(write(&mut spares, b"new").data().heap_ptr(), address);
        assert_eq!(reader.value(), b"older");
        drop(reader);
        let new = write(&mut spares, b"new");
        assert_eq!((new.data().heap_ptr(), new.value(), new.len()), (address, &b"new"[..], 6));
    }

    #[test]
    fn pool_is_bounded_and_never_overwrites_a_shared_entry() {
        let mut spares = Spares::new(Arc::default());
        let shared = write(&mut spares, &[1; 1_000]);
        (0..spares.budget.spare_bytes_max() / 500).for_each(|_| spares.add(shared.clone()));
        assert!(spares.bytes < spares.budget.spare_bytes_max() + ENTRY_BYTES + CONTENT_BYTES_MAX);

        assert_eq!(write(&mut spares, &[2; 1_000]).value(), [2; 1_000]);
        assert_eq!(shared.value(), [1; 1_000]);
        spares.release_if_idle();
        assert!(spares.bytes > 0);
        spares.release_if_idle();
        assert_eq!((spares.bytes, spares.queues.len()), (0, 0));
    }
}
