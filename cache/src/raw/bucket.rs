//! A hash bucket in one cache line: seven slots, their access marks, and an overflow link.
//!
//! A slot is a node pointer with a hash [`Fingerprint`] in its upper bits, so only one lookup in
//! thousands follows a wrong pointer. A mark counts recent hits. Readers update marks without
//! synchronisation, because a lost count is harmless. Everything else is written only under the
//! lock of the bucket's shard.

use std::num::NonZeroU32;
use std::ptr::{self, NonNull};

use crate::sync::Guard;
use crate::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use crate::sync::atomic::{AtomicPtr, AtomicU32};

use super::node::{Node, NodeRef, OwnedNode};
use super::retired::Retired;

/// Slots per bucket. Together with the marks and links, they fill a 64-byte cache line.
pub(crate) const SLOTS: usize = 7;
/// The value at which an access mark saturates.
pub(crate) const MARK_MAX: u32 = 3;
const MARK_BITS: usize = 2;
/// Bit position of the fingerprint in a pointer. On Rust's 64-bit platforms, user-space addresses
/// fit in 48 bits unless a process explicitly opts in to a larger address space.
const FINGERPRINT_SHIFT: u32 = 48;
const ADDRESS_MASK: usize = (1 << FINGERPRINT_SHIFT) - 1;
/// Bit position of the overflow link in `links`. The lower bits hold one main-set flag per slot. A
/// link of 0 means none.
const NEXT_SHIFT: u32 = 8;
/// Maximum number of buckets per shard, limited by the width of the overflow link.
const BUCKETS_MAX: usize = 1 << (u32::BITS - NEXT_SHIFT);

/// The upper 16 bits of a hash, stored in the upper bits of a slot. Never zero.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint(usize);

impl Fingerprint {
    #[inline]
    pub(crate) fn from_hash(hash: u64) -> Self {
        // The assertion guarantees that the cast is lossless.
        const { assert!(usize::BITS == 64, "fingerprints need the upper 16 bits of a 64-bit pointer") };
        Self((hash >> FINGERPRINT_SHIFT) as usize | 1)
    }
}

/// The raw contents of a slot, used only for comparison and never dereferenced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Word(usize);

/// A set of slots of one bucket. Iterates in ascending order.
pub(crate) struct SlotSet(u32);

impl SlotSet {
    const ALL: u32 = (1 << SLOTS) - 1;
}

impl Iterator for SlotSet {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let slot = NonZeroU32::new(self.0)?.trailing_zeros();
        self.0 &= self.0 - 1;
        Some(slot as usize)
    }
}

/// One cache line of the table, with seven slots for entries.
#[repr(align(64))]
pub(crate) struct Bucket<V> {
    slots: [AtomicPtr<Node<V>>; SLOTS],
    marks: AtomicU32,
    links: AtomicU32,
}

impl<V> Bucket<V> {
    pub(super) fn new() -> Self {
        let slots = std::array::from_fn(|_| AtomicPtr::new(ptr::null_mut()));
        Self { slots, marks: AtomicU32::new(0), links: AtomicU32::new(0) }
    }

    /// Returns `true` if the slot has this fingerprint.
    #[inline]
    fn matches(&self, slot: usize, fingerprint: Fingerprint) -> bool {
        // Relaxed: the value is only compared.
        self.slots[slot].load(Relaxed).addr() >> FINGERPRINT_SHIFT == fingerprint.0
    }

    /// Returns the slots that have this fingerprint, without a branch that could be mispredicted.
    /// Readers stop at the first match instead, which is faster for a hot key.
    #[inline]
    pub(crate) fn matching(&self, fingerprint: Fingerprint) -> SlotSet {
        let bit = |slot| u32::from(self.matches(slot, fingerprint)) << slot;
        SlotSet((0..SLOTS).fold(0, |set, slot| set | bit(slot)))
    }

    /// Returns the free slots, which are the only ones with a fingerprint of zero.
    #[inline]
    pub(crate) fn free_slots(&self) -> SlotSet {
        self.matching(Fingerprint(0))
    }

    /// Returns the slots from `first` on whose entries are in the main set.
    pub(crate) fn main_slots_from(&self, first: usize) -> SlotSet {
        SlotSet(self.links.load(Relaxed) & SlotSet::ALL & SlotSet::ALL << first)
    }

    /// Returns the slot's node if it has this fingerprint.
    #[inline]
    pub(crate) fn node_matching<'g>(
        &self,
        slot: usize,
        fingerprint: Fingerprint,
        _guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        // Pairs with the Release half of the swap in `set`, so the node is fully initialised.
        let word = self.slots[slot].load(Acquire);
        if word.addr() >> FINGERPRINT_SHIFT != fingerprint.0 {
            return None;
        }
        let node = NonNull::new(word.map_addr(|addr| addr & ADDRESS_MASK))?;
        // SAFETY: The pointer was loaded from a slot while the guard was held. A writer that
        // unlinks the node passes it to `RetiredNodes`, which does not free it until this guard is
        // dropped, so the node outlives `'g`.
        Some(unsafe { NodeRef::new(node) })
    }

    /// Returns the slot's node, if any.
    pub(crate) fn node<'g>(&self, slot: usize, _guard: &'g Guard) -> Option<NodeRef<'g, V>> {
        let word = self.slots[slot].load(Acquire);
        let node = NonNull::new(word.map_addr(|addr| addr & ADDRESS_MASK))?;
        // SAFETY: See `node_matching`.
        Some(unsafe { NodeRef::new(node) })
    }

    pub(crate) fn word(&self, slot: usize) -> Word {
        Word(self.slots[slot].load(Relaxed).addr())
    }

    pub(crate) fn is_free(&self, slot: usize) -> bool {
        self.word(slot).0 == 0
    }

    /// Stores a node in a slot and returns the previous one.
    pub(crate) fn set(
        &self,
        slot: usize,
        fingerprint: Fingerprint,
        node: OwnedNode<V>,
    ) -> Option<Retired<V>> {
        let node = node.into_raw().as_ptr();
        assert!(node.addr() <= ADDRESS_MASK, "addresses of more than 48 bits are not supported");
        let word = node.map_addr(|addr| addr | fingerprint.0 << FINGERPRINT_SHIFT);
        // Release publishes the new node. Acquire makes the old node, which another thread may have
        // written, visible.
        Self::retired(self.slots[slot].swap(word, AcqRel))
    }

    /// Unlinks and returns the slot's node.
    pub(crate) fn take(&self, slot: usize) -> Option<Retired<V>> {
        Self::retired(self.slots[slot].swap(ptr::null_mut(), AcqRel))
    }

    fn retired(word: *mut Node<V>) -> Option<Retired<V>> {
        let node = NonNull::new(word.map_addr(|addr| addr & ADDRESS_MASK))?;
        // SAFETY: The swap unlinked the node from its slot, the only place where it was shared, so
        // this thread is its sole owner. Readers that found it earlier hold guards.
        Some(unsafe { Retired::new(node) })
    }

    /// Frees all nodes in the bucket. Must be called only when the table is being dropped.
    pub(crate) fn free(&mut self) {
        for slot in 0..SLOTS {
            // Check first, to avoid writing to pages that were never used.
            if self.is_free(slot) {
                continue;
            }
            let Some(retired) = self.take(slot) else { continue };
            // SAFETY: The table is being dropped and is not borrowed, so no reader can hold a node
            // that was still linked.
            drop(unsafe { retired.into_owned() });
        }
    }

    /// Returns the slot's access mark, a saturating count of recent hits.
    #[inline]
    pub(crate) fn mark(&self, slot: usize) -> u32 {
        self.marks.load(Relaxed) >> (slot * MARK_BITS) & MARK_MAX
    }

    /// Increments the slot's access mark. Does not write if the mark is saturated.
    #[inline]
    pub(crate) fn record_hit(&self, slot: usize) {
        let marks = self.marks.load(Relaxed);
        if marks >> (slot * MARK_BITS) & MARK_MAX < MARK_MAX {
            self.marks.store(marks + (1 << (slot * MARK_BITS)), Relaxed);
        }
    }

    pub(crate) fn set_mark(&self, slot: usize, mark: u32) {
        let cleared = self.marks.load(Relaxed) & !(MARK_MAX << (slot * MARK_BITS));
        self.marks.store(cleared | mark << (slot * MARK_BITS), Relaxed);
    }

    /// Returns `true` if the slot's entry is in the main set, and `false` if it is probationary.
    pub(crate) fn is_main(&self, slot: usize) -> bool {
        self.links.load(Relaxed) >> slot & 1 != 0
    }

    pub(crate) fn set_main(&self, slot: usize, is_main: bool) {
        let others = self.links.load(Relaxed) & !(1 << slot);
        self.links.store(others | u32::from(is_main) << slot, Relaxed);
    }

    /// Returns the index, within the shard, of this bucket's overflow bucket.
    #[inline]
    pub(crate) fn next(&self) -> Option<usize> {
        // Pairs with the Release store in `set_next`.
        match (self.links.load(Acquire) >> NEXT_SHIFT) as usize {
            0 => None,
            next => Some(next),
        }
    }

    /// Permanently links an overflow bucket. `next` must not be 0.
    pub(crate) fn set_next(&self, next: usize) {
        debug_assert!(next > 0 && next < BUCKETS_MAX);
        let flags = self.links.load(Relaxed) & ((1 << NEXT_SHIFT) - 1);
        // `next` is below `BUCKETS_MAX`, so the cast is lossless.
        self.links.store(flags | (next as u32) << NEXT_SHIFT, Release);
    }
}

// SAFETY: A bucket hands out shared references to values on any thread, which requires `V: Sync`.
// Values inserted by one thread are dropped by another, which requires `V: Send`. The bucket's own
// state is atomic.
unsafe impl<V: Send + Sync> Send for Bucket<V> {}
// SAFETY: See the `Send` implementation.
unsafe impl<V: Send + Sync> Sync for Bucket<V> {}
