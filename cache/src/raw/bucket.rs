//! A hash bucket in one cache line: seven slots, their access marks, and an overflow link.
//!
//! A slot packs a node pointer with a hash [`Fingerprint`], so only one lookup in thousands
//! follows a wrong pointer. A mark counts recent hits. Readers update marks without
//! synchronisation, because a lost count is harmless. Everything else is written only under the
//! lock of the bucket's shard.

use std::hint::select_unpredictable;
use std::num::NonZeroU32;
use std::ptr::{self, NonNull};

use crate::sync::Guard;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::atomic::{AtomicPtr, AtomicU32};

use super::node::{Node, NodeRef, OwnedNode};
use super::prefetch::prefetch;
use super::retired::Retired;

/// Slots per bucket. Together with the marks and links, they fill a 64-byte cache line.
pub(crate) const SLOTS: usize = 7;
/// The first slots, which hold four in five entries of a full table and more of any other.
const USUAL_SLOTS: usize = 4;
/// The value at which an access mark saturates.
pub(crate) const MARK_MAX: u32 = 3;
const MARK_BITS: usize = 2;
/// The bits below the address in a slot. On Rust's 64-bit platforms, user-space addresses fit in
/// the other 48 unless a process explicitly opts in to a larger address space.
const FINGERPRINT_BITS: u32 = u16::BITS;
/// The bits of an address that alignment leaves zero. They hold the number of its slot.
const SLOT_MASK: usize = SLOTS.next_power_of_two() - 1;
/// Bit position of the overflow link in `links`. The lower bits hold one main-set flag per slot. A
/// link of 0 means none.
const NEXT_SHIFT: u32 = 8;
/// Maximum number of buckets per shard, limited by the width of the overflow link.
const BUCKETS_MAX: usize = 1 << (u32::BITS - NEXT_SHIFT);

/// The upper 16 bits of a hash, stored in the lower bits of a slot. Zero only in a free slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint(u16);

impl Fingerprint {
    #[inline]
    pub(crate) const fn from_hash(hash: u64) -> Self {
        // Only 16 bits remain after the shift.
        Self((hash >> (u64::BITS - FINGERPRINT_BITS)) as u16 | 1)
    }

    /// Extracts the fingerprint from the contents of a slot.
    #[inline]
    fn of<V>(word: *mut Node<V>) -> Self {
        Self(word.addr() as u16)
    }
}

/// Extracts the node from the contents of a slot.
#[inline]
fn node_of<V>(word: *mut Node<V>) -> Option<NonNull<Node<V>>> {
    const { assert!(usize::BITS == 64, "fingerprints need 16 spare bits of a 64-bit pointer") };
    const { assert!(align_of::<Node<V>>() > SLOT_MASK) };
    NonNull::new(word.map_addr(|addr| addr >> FINGERPRINT_BITS & !SLOT_MASK))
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
        Fingerprint::of(self.slots[slot].load(Relaxed)) == fingerprint
    }

    /// Returns the slots that have this fingerprint, without a branch that could be mispredicted.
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

    /// Returns one of the nodes that have this fingerprint, and its slot.
    ///
    /// The slot is random, and a loop that stopped there would be mispredicted, so the only branch
    /// is the one after the [usual slots](USUAL_SLOTS).
    #[inline]
    pub(crate) fn any_matching<'g>(
        &self,
        fingerprint: Fingerprint,
        _guard: &'g Guard,
    ) -> Option<(usize, NodeRef<'g, V>)> {
        // Pairs with the Release store in `replace`, so the node is fully initialised.
        let load = |slot: usize| self.slots[slot].load(Acquire);
        let is_match = |word| Fingerprint::of(word) == fingerprint;
        let select = |selected, word| select_unpredictable(is_match(word), word, selected);
        let mut word = (1..USUAL_SLOTS).map(load).fold(load(0), select);
        if !is_match(word) {
            let selected = (USUAL_SLOTS + 1..SLOTS).map(load).fold(load(USUAL_SLOTS), select);
            word = Some(selected).filter(|&it| is_match(it))?;
        }
        // SAFETY: The fingerprint of a hash is not zero, so the slot had a node. See also `node`.
        let node = unsafe { NodeRef::new(node_of(word).unwrap_unchecked()) };
        Some((word.addr() >> FINGERPRINT_BITS & SLOT_MASK, node))
    }

    /// Returns the slot's node if it has this fingerprint.
    #[inline]
    pub(crate) fn node_matching<'g>(
        &self,
        slot: usize,
        fingerprint: Fingerprint,
        _guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        let word = self.slots[slot].load(Acquire);
        let node = node_of(word).filter(|_| Fingerprint::of(word) == fingerprint)?;
        // SAFETY: See `node`.
        Some(unsafe { NodeRef::new(node) })
    }

    /// Returns the slot's node, if any.
    pub(crate) fn node<'g>(&self, slot: usize, _guard: &'g Guard) -> Option<NodeRef<'g, V>> {
        let node = node_of(self.slots[slot].load(Acquire))?;
        // SAFETY: The pointer was loaded from a slot while the guard was held. A writer that
        // unlinks the node passes it to `RetiredNodes`, which does not free it until this guard is
        // dropped, so the node outlives `'g`.
        Some(unsafe { NodeRef::new(node) })
    }

    pub(crate) fn word(&self, slot: usize) -> Word {
        Word(self.slots[slot].load(Relaxed).addr())
    }

    /// Stores a node in a slot and returns the previous one.
    pub(crate) fn set(
        &self,
        slot: usize,
        fingerprint: Fingerprint,
        node: OwnedNode<V>,
    ) -> Option<Retired<V>> {
        let node = node.into_raw().as_ptr();
        let fits = node.addr().leading_zeros() >= FINGERPRINT_BITS;
        assert!(fits, "addresses of more than 48 bits are not supported");
        let word =
            node.map_addr(|addr| (addr | slot) << FINGERPRINT_BITS | usize::from(fingerprint.0));
        self.replace(slot, word)
    }

    /// Links the entry of another array's slot, in an array that is not published yet.
    pub(super) fn copy(&self, slot: usize, from: &Self, from_slot: usize) {
        let renumber = |addr| addr & !(SLOT_MASK << FINGERPRINT_BITS) | slot << FINGERPRINT_BITS;
        self.slots[slot].store(from.slots[from_slot].load(Relaxed).map_addr(renumber), Relaxed);
        self.set_mark(slot, from.mark(from_slot));
        self.set_main(slot, from.is_main(from_slot));
    }

    /// Prefetches the start of each node, which has its hash.
    pub(super) fn prefetch_hashes(&self) {
        let nodes = self.slots.iter().filter_map(|slot| node_of(slot.load(Relaxed)));
        nodes.for_each(|node| prefetch(node.as_ptr()));
    }

    /// Unlinks and returns the slot's node.
    pub(crate) fn take(&self, slot: usize) -> Option<Retired<V>> {
        self.replace(slot, ptr::null_mut())
    }

    /// Writes a slot. The shard's lock excludes other writers and makes their nodes visible, so
    /// this needs no atomic swap.
    #[inline]
    fn replace(&self, slot: usize, word: *mut Node<V>) -> Option<Retired<V>> {
        let old = self.slots[slot].load(Relaxed);
        // Pairs with the Acquire loads of readers, which then see the new node initialised.
        self.slots[slot].store(word, Release);
        let node = node_of(old)?;
        // SAFETY: The store unlinked the node from the only place where new readers could find it,
        // so this thread is its sole owner. Earlier readers hold guards.
        Some(unsafe { Retired::new(node) })
    }

    /// Frees all nodes in the bucket. Must be called only when the table is being dropped.
    pub(super) fn free(&mut self) {
        for slot in 0..SLOTS {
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
    pub(super) fn set_next(&self, next: usize) {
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
