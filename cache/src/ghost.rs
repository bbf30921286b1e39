//! Ghost cache: a fixed-size table with fingerprints of keys recently evicted from probation.
//!
//! A key that returns while it is in the table was evicted too early. Lost fingerprints and false
//! positives affect only the hit rate.

use super::raw::{Zeroed, prefetch_for_write};

/// Number of evictions for which a key is remembered, as a fraction of the capacity.
const WINDOW_NUMERATOR: usize = 3;
const WINDOW_DENOMINATOR: usize = 2;
/// Slots per entry of capacity. Somewhat larger than the window.
const SLOTS_PER_ENTRY: usize = 2;
/// Time steps per window. At most half the range of the 16-bit timestamps.
const STEPS: u32 = 1 << 14;
/// The fewest entries for which `fit` sizes a shard's part, because few keys spread unevenly.
const FITTED_ENTRIES_MIN: usize = 8;

/// The ghost cache of one shard.
///
/// Each slot has a fingerprint in its upper 16 bits and a timestamp in its lower 16 bits, or is 0
/// if free. Time is measured in evictions.
pub(super) struct Ghost {
    /// Allocated on the first eviction. While allocation fails, every key is treated as new.
    slots: Option<Zeroed<u32>>,
    slot_count: usize,
    pub(super) evictions: u64,
    /// Evictions per time step.
    step: u64,
    window: u16,
    /// The number of entries for which `fit` chose the size and the step, or 0.
    fitted: usize,
}

impl Ghost {
    pub(super) fn new(capacity: usize) -> Self {
        let window = capacity * WINDOW_NUMERATOR / WINDOW_DENOMINATOR;
        let step = window.div_ceil(STEPS as usize).max(1);
        // The cast is lossless: the value is at most `STEPS`.
        let window = (window / step).max(1) as u16;
        let slot_count = (SLOTS_PER_ENTRY * capacity).next_multiple_of(2);
        Self { slots: None, slot_count, evictions: 0, step: step as u64, window, fitted: 0 }
    }

    /// Makes this one of the `shards` parts of a ghost cache for `entries`, which share a clock.
    ///
    /// Forgets all keys if that number has changed by half. In a table that is far too large, old
    /// keys would stay until their timestamps wrapped around and looked recent again.
    #[cold]
    pub(super) fn fit(&mut self, entries: usize, shards: usize) {
        let size = entries.max(FITTED_ENTRIES_MIN * shards);
        if size.abs_diff(self.fitted) > self.fitted / 2 {
            let slot_count = SLOTS_PER_ENTRY * ((size + size / 2) / shards);
            *self = Self { slot_count, fitted: size, ..Self::new(size) };
        }
        // The cast is lossless: the value is at most one and a half times `STEPS`.
        self.window = ((entries * WINDOW_NUMERATOR / WINDOW_DENOMINATOR) as u64 / self.step) as u16;
    }

    /// Records an eviction, overwriting the older of the hash's two candidate slots.
    #[inline]
    pub(super) fn insert(&mut self, hash: u64) {
        self.evictions += 1;
        let now = self.now();
        let (first, second) = self.candidate_slots(hash);
        if self.slots.is_none() {
            self.slots = Zeroed::new(self.slot_count).ok();
        }
        let Some(slots) = &mut self.slots else { return };
        let age = |slot: u32| if slot == 0 { u16::MAX } else { now.wrapping_sub(slot as u16) };
        let older = age(slots[first]) >= age(slots[second]);
        slots[if older { first } else { second }] = fingerprint(hash) | u32::from(now);
    }

    /// Removes a hash, and returns how many evictions have followed its own, if that is within the
    /// window.
    #[inline]
    pub(super) fn take(&mut self, hash: u64) -> Option<u64> {
        let (now, wanted) = (self.now(), fingerprint(hash));
        let (first, second) = self.candidate_slots(hash);
        let Some(slots) = &mut self.slots else { return None };
        for slot in [first, second] {
            let stored = slots[slot];
            // The lower 16 bits are the timestamp.
            if stored & !0xffff == wanted && now.wrapping_sub(stored as u16) <= self.window {
                slots[slot] = 0;
                return Some(u64::from(now.wrapping_sub(stored as u16)) * self.step);
            }
        }
        None
    }

    /// Prefetches the hash's candidate slots, which share a cache line.
    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        if let Some(slots) = &self.slots {
            prefetch_for_write(slots.as_ptr().wrapping_add(self.candidate_slots(hash).0));
        }
    }

    /// Returns the current timestamp, which wraps around.
    const fn now(&self) -> u16 {
        (self.evictions / self.step) as u16
    }

    #[inline]
    fn candidate_slots(&self, hash: u64) -> (usize, usize) {
        // The lower 32 bits of the hash are evenly distributed within a shard.
        let slot = ((u64::from(hash as u32) * self.slot_count as u64) >> 32) as usize;
        (slot, slot ^ 1)
    }
}

/// Returns the upper 16 bits of the hash, made non-zero, in the upper half of the result.
const fn fingerprint(hash: u64) -> u32 {
    ((hash >> 48) as u32 | 1) << 16
}
