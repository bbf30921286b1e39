//! A hash bucket in one cache line: seven slots, their access marks, and an overflow link.
//!
//! A slot is a node pointer with a hash fingerprint (`Tag`) in its upper bits, so only one lookup
//! in thousands follows a wrong pointer. A mark counts recent hits. Readers update marks without
//! synchronisation, because a lost count is harmless. Everything else is written only under the
//! lock of the bucket's shard.

use std::ptr::{self, NonNull};

use crate::sync::Guard;
use crate::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use crate::sync::atomic::{AtomicPtr, AtomicU32};

use super::node::{Fresh, Node, NodeRef};
use super::retired::Retired;

/// Slots of one bucket: with marks and links they fill a line of 64 bytes.
pub(crate) const SLOTS: usize = 7;
/// The most a mark counts to.
pub(crate) const MARK_MAX: u32 = 3;
const MARK_BITS: usize = 2;
/// Where a pointer's tag begins. Addresses of user space end below it on the platforms that Rust
/// calls 64-bit and that have no second page-table format asked for in so many words.
const TAG_SHIFT: u32 = 48;
const ADDRESS_MASK: usize = (1 << TAG_SHIFT) - 1;
/// In the links' word: one flag for each slot, then the number of the next bucket, 0 for none.
const NEXT_SHIFT: u32 = 8;
/// The most buckets of one shard: what is left of the links' word.
const BUCKETS_MAX: usize = 1 << (u32::BITS - NEXT_SHIFT);

/// The upper bits of a slot's word, from the hash; never zero.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag(usize);

impl Tag {
    #[inline]
    pub(crate) fn of(hash: u64) -> Self {
        // Truncation is none where the assertion holds.
        const { assert!(usize::BITS == 64, "pointers carry tags in their upper 16 bits") };
        Self((hash >> TAG_SHIFT) as usize | 1)
    }
}

/// What was in a slot, to be compared, never to be followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Word(usize);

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

    /// Whether the slot's tag is this one.
    #[inline]
    pub(crate) fn has(&self, slot: usize, tag: Tag) -> bool {
        // Relaxed: only compared; a reader that follows the pointer loads it again.
        self.slots[slot].load(Relaxed).addr() >> TAG_SHIFT == tag.0
    }

    /// The node in a slot, if its tag is this one.
    #[inline]
    pub(crate) fn tagged<'g>(
        &self,
        slot: usize,
        tag: Tag,
        _guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        // Acquire, with the Release of `set`: a node is seen as it was written.
        let word = self.slots[slot].load(Acquire);
        if word.addr() >> TAG_SHIFT != tag.0 {
            return None;
        }
        let node = NonNull::new(word.map_addr(|addr| addr & ADDRESS_MASK))?;
        // SAFETY: the pointer was in a slot while the guard was held. Whoever takes it out gives it
        // to [`RetiredNodes`], which frees nothing before this guard is dropped, thus not during 'g.
        Some(unsafe { NodeRef::new(node) })
    }

    /// The node in a slot, if there is one.
    pub(crate) fn node<'g>(&self, slot: usize, _guard: &'g Guard) -> Option<NodeRef<'g, V>> {
        let word = self.slots[slot].load(Acquire);
        let node = NonNull::new(word.map_addr(|addr| addr & ADDRESS_MASK))?;
        // SAFETY: as in `tagged`.
        Some(unsafe { NodeRef::new(node) })
    }

    pub(crate) fn word(&self, slot: usize) -> Word {
        Word(self.slots[slot].load(Relaxed).addr())
    }

    pub(crate) fn is_free(&self, slot: usize) -> bool {
        self.word(slot).0 == 0
    }

    /// Puts a node into a slot and takes out what was there.
    pub(crate) fn set(&self, slot: usize, tag: Tag, node: Fresh<V>) -> Option<Retired<V>> {
        let node = node.into_raw().as_ptr();
        assert!(node.addr() <= ADDRESS_MASK, "addresses of more than 48 bits are not supported");
        let word = node.map_addr(|addr| addr | tag.0 << TAG_SHIFT);
        // Release: the node was written before. Acquire: what comes out was written by another.
        Self::retired(self.slots[slot].swap(word, AcqRel))
    }

    /// Takes out what is in a slot.
    pub(crate) fn take(&self, slot: usize) -> Option<Retired<V>> {
        Self::retired(self.slots[slot].swap(ptr::null_mut(), AcqRel))
    }

    fn retired(word: *mut Node<V>) -> Option<Retired<V>> {
        let node = NonNull::new(word.map_addr(|addr| addr & ADDRESS_MASK))?;
        // SAFETY: the exchange took it out of its slot, the only place where it was shared, so this
        // is the only owner; readers that found it before hold guards.
        Some(unsafe { Retired::new(node) })
    }

    /// Frees what is in it. Only for a table that is dropped.
    pub(crate) fn free(&mut self) {
        for slot in 0..SLOTS {
            // Looked at first: what was never used is not written to.
            if self.is_free(slot) {
                continue;
            }
            let Some(retired) = self.take(slot) else { continue };
            // SAFETY: the table is borrowed by nobody as it is dropped, so no reader can hold a node
            // that was still in a slot.
            drop(unsafe { retired.into_fresh() });
        }
    }

    /// How often the slot was found lately.
    #[inline]
    pub(crate) fn mark(&self, slot: usize) -> u32 {
        self.marks.load(Relaxed) >> (slot * MARK_BITS) & MARK_MAX
    }

    /// Counts that the slot was found, and writes only if that changes the mark.
    #[inline]
    pub(crate) fn found(&self, slot: usize) {
        let marks = self.marks.load(Relaxed);
        if marks >> (slot * MARK_BITS) & MARK_MAX < MARK_MAX {
            self.marks.store(marks + (1 << (slot * MARK_BITS)), Relaxed);
        }
    }

    pub(crate) fn set_mark(&self, slot: usize, mark: u32) {
        let cleared = self.marks.load(Relaxed) & !(MARK_MAX << (slot * MARK_BITS));
        self.marks.store(cleared | mark << (slot * MARK_BITS), Relaxed);
    }

    /// Whether the slot's entry is settled: past its time as a newcomer.
    pub(crate) fn is_settled(&self, slot: usize) -> bool {
        self.links.load(Relaxed) >> slot & 1 != 0
    }

    pub(crate) fn set_settled(&self, slot: usize, settled: bool) {
        let others = self.links.load(Relaxed) & !(1 << slot);
        self.links.store(others | u32::from(settled) << slot, Relaxed);
    }

    /// The bucket that has what did not fit here, by its number within the shard.
    #[inline]
    pub(crate) fn next(&self) -> Option<usize> {
        // Acquire, with `set_next`. Widening.
        match (self.links.load(Acquire) >> NEXT_SHIFT) as usize {
            0 => None,
            next => Some(next),
        }
    }

    /// Links a bucket, for good. Its number is not 0.
    pub(crate) fn set_next(&self, next: usize) {
        debug_assert!(next > 0 && next < BUCKETS_MAX);
        let flags = self.links.load(Relaxed) & ((1 << NEXT_SHIFT) - 1);
        // Truncation: `BUCKETS_MAX`.
        self.links.store(flags | (next as u32) << NEXT_SHIFT, Release);
    }
}

// SAFETY: a bucket hands out shared references to values on any thread (`V: Sync`), and values put
// in by one thread are dropped by another (`V: Send`). Its own state is atomic.
unsafe impl<V: Send + Sync> Send for Bucket<V> {}
// SAFETY: as for `Send`.
unsafe impl<V: Send + Sync> Sync for Bucket<V> {}
