//! Runs the [repeats](super::repeats) of all caches, on the event loop if there is one.
//!
//! The slots that are due take effect [together], so their order does not matter to nested loads.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::SeqCst;

use super::Registry;
use super::any_cache::together;
use super::repeats::Slot;
use crate::bugs::StalenessBug;

impl Registry {
    /// Prepares for a new cache, whose first clear is `due` in place of the records that it missed.
    ///
    /// Until then, loaders can copy its old values into other caches, so their pending repeats run
    /// once more at that time.
    pub(crate) fn begin_repeating(&self, due: u64) {
        for repeats in self.caches().iter().filter_map(|(_, cache)| cache.repeats()) {
            repeats.repeat_again_at(due);
        }
    }

    /// Records that a repeat is `due`. Returns `true` if the event loop must wake earlier for it.
    pub(crate) fn schedule_repeat(&self, due: u64) -> bool {
        // SeqCst: either `repeat_due` finds the slot after its reset, or this sees the reset.
        self.next_repeat.load(SeqCst) > due && self.next_repeat.fetch_min(due, SeqCst) > due
    }

    /// Returns when [`repeat_due`](Self::repeat_due) has work.
    #[inline]
    pub(crate) fn next_repeat(&self) -> Option<u64> {
        Some(self.next_repeat.load(SeqCst)).filter(|&due| due != u64::MAX)
    }

    /// Applies the due repeats of a standalone mesh. Its reads call this, so that a test which
    /// advances the clock sees them at once.
    pub(crate) fn repeat_without_loop(&self) {
        // In a fork, the lock may be held forever.
        if !self.mailbox.has_loop() && self.mailbox.is_here() {
            self.repeat_due(self.time.now().as_nanos());
        }
    }

    /// Applies the repeats that are due. If the mesh has an event loop, only that may call this.
    pub(crate) fn repeat_due(&self, now: u64) {
        let _repeating = self.repeating.lock().unwrap_or_else(PoisonError::into_inner);
        if self.next_repeat().is_none_or(|due| due > now) {
            return;
        }
        self.next_repeat.store(u64::MAX, SeqCst);
        let caches = self.caches();
        let repeating = caches.iter().filter_map(|(_, it)| Some((&**it, it.repeats()?)));
        let due = Vec::from_iter(repeating.map(|(it, queue)| (it, queue, queue.take_due(now))));
        let affected = due.iter().filter(|(.., slots)| !slots.is_empty());
        together(affected.clone().map(|(cache, ..)| *cache), || {
            for (cache, _, slots) in affected {
                // Other peers may repeat later, and still have the old values.
                if !StalenessBug::SharesAfterRepeat.is_injected() {
                    cache.mark_missed_records();
                }
                for (soft, item) in slots.iter().flat_map(Slot::items) {
                    cache.repeat(soft, item);
                }
            }
        });
        for (_, repeats, slots) in due {
            self.schedule_repeat(repeats.finish(slots, now).unwrap_or(u64::MAX));
        }
    }
}
