//! A cache entry in a single allocation: header, value, key and tags.
//!
//! A node is initialised before it is published, and only its expiry changes afterwards. It is
//! freed once, by the [`OwnedNode`] that owns it.
//!
//! Layout: [`Node`], then the bytes of the key, then the tags (`u32` each). The key is at a fixed
//! offset, so a lookup can load it without waiting for the header.

use std::alloc::{self, Layout};
use std::any::Any;
use std::marker::PhantomData;
use std::mem::needs_drop;
use std::ptr::{self, NonNull};
use std::slice;

use crate::sync::atomic::AtomicU32;
use crate::sync::atomic::Ordering::Relaxed;
use crate::sync::quietly;

use super::prefetch::{LINE_BYTES, prefetch, prefetch_for_write, prefetch_through_first_word};
use crate::clock::Tick;

/// Width of the key length in `lengths`. It is followed by the tag count and the policy number.
const KEY_LEN_BITS: u32 = 17;
const TAG_COUNT_BITS: u32 = 7;
const KEY_LEN_MASK: u32 = (1 << KEY_LEN_BITS) - 1;
const TAG_COUNT_MASK: u32 = (1 << TAG_COUNT_BITS) - 1;
const POLICY_SHIFT: u32 = KEY_LEN_BITS + TAG_COUNT_BITS;

/// An entry's metadata, excluding its key, tags and value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) hash: u64,
    /// The fence number at the start of the value's load or write.
    pub(crate) fence_seq: u64,
    /// The start time of the load or write.
    pub(crate) filled_at: Tick,
    /// When the entry expires. Hits extend this if there is a time to idle or an adaptive TTL.
    pub(crate) expires: Tick,
    /// The latest time to which `expires` may be extended.
    pub(crate) expires_max: Tick,
    pub(crate) weight: u32,
    /// The number of the key's policy.
    pub(crate) policy: u8,
}

/// The fixed-size part of an entry: a 36-byte header and the value. The fields that a hit reads
/// come last, next to the key, so that a hit touches as few cache lines as possible.
#[repr(C)]
pub(super) struct Node<V> {
    hash: u64,
    expires_max: Tick,
    weight: u32,
    fence_seq: u64,
    filled_at: AtomicU32,
    lengths: u32,
    expires: AtomicU32,
    value: V,
}

impl<V> Node<V> {
    /// Returns the offset of the tags and the layout of the entire allocation.
    fn layout(tags: usize, key: usize) -> (usize, Layout) {
        let offset = size_of::<Self>() + key.next_multiple_of(align_of::<u32>());
        let layout = Layout::from_size_align(offset + tags * size_of::<u32>(), align_of::<Self>());
        (offset, layout.expect("invariant: keys are at most 64 KiB and tags are few"))
    }

    const fn key_len(lengths: u32) -> usize {
        (lengths & KEY_LEN_MASK) as usize
    }

    const fn tag_count(lengths: u32) -> usize {
        (lengths >> KEY_LEN_BITS & TAG_COUNT_MASK) as usize
    }
}

/// An exclusively owned node: newly allocated, or reclaimed by
/// [`RetiredNodes`](super::RetiredNodes).
///
/// Dropping it frees the node. The drop never panics, even if the value's destructor does, because
/// nodes are dropped in batches.
pub(crate) struct OwnedNode<V> {
    node: NonNull<Node<V>>,
    owns: PhantomData<Node<V>>,
}

// SAFETY: Like a `Box`, an `OwnedNode` is the only pointer to its node, so it can be sent to
// another thread if `V` can.
unsafe impl<V: Send> Send for OwnedNode<V> {}

impl<V> OwnedNode<V> {
    /// Allocates a node.
    ///
    /// # Panics
    /// Panics if the key has 128 KiB or more, or there are 128 tags or more. Callers enforce lower
    /// limits.
    #[inline(always)]
    pub(crate) fn new(header: Header, tags: &[u32], key: &[u8], value: V) -> Self {
        let fits = key.len() <= KEY_LEN_MASK as usize && tags.len() <= TAG_COUNT_MASK as usize;
        assert!(fits, "key or tags too long");
        // The assertion guarantees that both casts are lossless.
        let lengths = (tags.len() as u32) << KEY_LEN_BITS | key.len() as u32;
        let lengths = u32::from(header.policy) << POLICY_SHIFT | lengths;
        let (offset, layout) = Node::<V>::layout(tags.len(), key.len());
        // SAFETY: The layout is not zero-sized, because it includes the header.
        let memory = unsafe { alloc::alloc(layout) };
        let Some(node) = NonNull::new(memory.cast::<Node<V>>()) else {
            alloc::handle_alloc_error(layout)
        };
        let Header { hash, fence_seq, filled_at, expires, expires_max, weight, .. } = header;
        let (filled_at, expires) = (AtomicU32::new(filled_at.0), AtomicU32::new(expires.0));
        let head =
            Node { hash, expires_max, weight, fence_seq, filled_at, lengths, expires, value };
        // SAFETY: The allocation is exclusively owned. Its layout has space for a `Node`, for
        // `key.len()` bytes after it, and for `tags.len()` aligned `u32`s at `offset`. The
        // sources are live borrows, so they cannot overlap the new allocation.
        unsafe {
            node.as_ptr().write(head);
            ptr::copy_nonoverlapping(key.as_ptr(), memory.add(size_of::<Node<V>>()), key.len());
            if !tags.is_empty() {
                ptr::copy_nonoverlapping(tags.as_ptr(), memory.add(offset).cast(), tags.len());
            }
        }
        Self { node, owns: PhantomData }
    }

    /// Prefetches the node before it is freed: the allocator's header in the word before it, and
    /// the lines that the next node in this block will use if its key is short.
    pub(super) fn prefetch(&self) {
        let start = self.node.as_ptr().cast::<u8>().wrapping_sub(size_of::<usize>());
        prefetch_for_write(start);
        prefetch_for_write(start.wrapping_add(LINE_BYTES));
    }

    /// Prefetches the allocator's header after the node, which freeing the node reads. The start of
    /// the node should already be in the CPU cache.
    pub(super) fn prefetch_end(&self) {
        prefetch(self.as_ref().tags().as_ptr_range().end.wrapping_byte_add(2 * size_of::<usize>()));
    }

    /// Prefetches the memory that dropping the value probably touches first. The node should
    /// already be in the CPU cache. The type checks are resolved at compile time.
    #[inline]
    pub(super) fn prefetch_value(&mut self)
    where
        V: 'static,
    {
        // SAFETY: The node is initialised, exclusively owned, and borrowed with `self`.
        let value = unsafe { &mut self.node.as_mut().value };
        let any: &dyn Any = value;
        let text = || any.downcast_ref::<String>().map(|text| text.as_ptr());
        if let Some(data) = any.downcast_ref::<Vec<u8>>().map(Vec::as_ptr).or_else(text) {
            // The word before the data is the header of a `malloc` block.
            prefetch_for_write(data.wrapping_sub(size_of::<usize>()));
        } else if needs_drop::<V>() {
            // An `Arc` or a `Box` begins with its pointer.
            prefetch_through_first_word(value);
        }
    }

    pub(crate) fn as_ref(&self) -> NodeRef<'_, V> {
        NodeRef { node: self.node, guard: PhantomData }
    }

    /// Converts the node into a raw pointer, which must be passed to [`from_raw`](Self::from_raw)
    /// to free it.
    pub(super) fn into_raw(self) -> NonNull<Node<V>> {
        let node = self.node;
        std::mem::forget(self);
        node
    }

    /// Takes back ownership of a node.
    ///
    /// # Safety
    /// The pointer must come from [`into_raw`](Self::into_raw) and must be passed here only once.
    /// No other thread may be able to reach the node.
    pub(super) unsafe fn from_raw(node: NonNull<Node<V>>) -> Self {
        Self { node, owns: PhantomData }
    }
}

impl<V> Drop for OwnedNode<V> {
    fn drop(&mut self) {
        let node = self.node.as_ptr();
        // SAFETY: The node is exclusively owned, either by the contract of `from_raw` or because it
        // was never shared. It was allocated with the layout computed from these same lengths, and
        // is not used afterwards.
        unsafe {
            let lengths = (*node).lengths;
            let (tags, key) = (Node::<V>::tag_count(lengths), Node::<V>::key_len(lengths));
            let (_, layout) = Node::<V>::layout(tags, key);
            if needs_drop::<Node<V>>() {
                quietly(|| ptr::drop_in_place(node));
            }
            alloc::dealloc(node.cast::<u8>(), layout);
        }
    }
}

/// A shared reference to a node, valid while the epoch guard that protects it is held.
pub(crate) struct NodeRef<'g, V> {
    node: NonNull<Node<V>>,
    guard: PhantomData<&'g Node<V>>,
}

impl<V> Clone for NodeRef<'_, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V> Copy for NodeRef<'_, V> {}

impl<'g, V> NodeRef<'g, V> {
    /// # Safety
    /// The node must not be freed during `'g`.
    pub(super) unsafe fn new(node: NonNull<Node<V>>) -> Self {
        Self { node, guard: PhantomData }
    }

    #[inline]
    fn node(self) -> &'g Node<V> {
        // SAFETY: By the contract of `new`, the node is live for `'g`. No mutable reference exists,
        // because the node is initialised before it is shared and freed only afterwards.
        unsafe { self.node.as_ref() }
    }

    #[inline]
    pub(crate) fn hash(self) -> u64 {
        self.node().hash
    }

    #[inline]
    pub(crate) fn fence_seq(self) -> u64 {
        self.node().fence_seq
    }

    #[inline]
    pub(crate) fn weight(self) -> u32 {
        self.node().weight
    }

    #[inline]
    pub(crate) fn filled_at(self) -> Tick {
        Tick(self.node().filled_at.load(Relaxed))
    }

    #[inline]
    pub(crate) fn expires_max(self) -> Tick {
        self.node().expires_max
    }

    #[inline]
    pub(crate) fn expires(self) -> Tick {
        Tick(self.node().expires.load(Relaxed))
    }

    /// Returns the number of the key's policy.
    #[inline]
    pub(crate) fn policy(self) -> u8 {
        // Only the policy's 8 bits remain after the shift.
        (self.node().lengths >> POLICY_SHIFT) as u8
    }

    /// Marks the entry as stale. The caller must hold the shard's lock.
    ///
    /// The original expiry is moved to `filled_at`, which is not otherwise needed for stale values.
    pub(crate) fn mark_stale(self) {
        let expires = self.expires();
        if expires != Tick::STALE {
            self.node().filled_at.store(expires.0, Relaxed);
            self.node().expires.store(Tick::STALE.0, Relaxed);
        }
    }

    /// Changes the expiry from `expires` to `changed`, unless another thread has changed it.
    pub(crate) fn change_expiry(self, expires: Tick, changed: Tick) {
        // If another thread wins the race, its value is equally valid.
        let _ = self.node().expires.compare_exchange(expires.0, changed.0, Relaxed, Relaxed);
    }

    #[inline]
    pub(crate) fn value(self) -> &'g V {
        &self.node().value
    }

    #[inline]
    pub(crate) fn has_tags(self) -> bool {
        Node::<V>::tag_count(self.node().lengths) != 0
    }

    #[inline]
    pub(crate) fn tags(self) -> &'g [u32] {
        let count = Node::<V>::tag_count(self.node().lengths);
        let offset = self.key().len().next_multiple_of(align_of::<u32>());
        // SAFETY: `OwnedNode::new` wrote `count` aligned `u32`s at this address, within the node's
        // allocation. They live as long as the node and are never modified. The pointer is derived
        // from the allocation, not from a reference to the header, so it may access them.
        unsafe { slice::from_raw_parts(self.tail().add(offset).cast::<u32>(), count) }
    }

    #[inline]
    pub(crate) fn key(self) -> &'g [u8] {
        // SAFETY: The same argument as in `tags` applies.
        unsafe { slice::from_raw_parts(self.tail(), Node::<V>::key_len(self.node().lengths)) }
    }

    /// Prefetches the end of a key of this length, which is often in the line after the header.
    #[inline]
    pub(crate) fn prefetch_key_end(self, len: usize) {
        prefetch(self.tail().wrapping_add(len).wrapping_sub(1));
    }

    #[inline]
    fn tail(self) -> *const u8 {
        // A type's size is a multiple of its alignment, and a node's alignment is at least 8. The
        // tags are therefore aligned at the offset that `layout` computes.
        const { assert!(align_of::<Node<V>>() >= align_of::<u32>()) };
        // SAFETY: The end of the `Node` is within the allocation, or one past its end if there are
        // no tags and the key is empty.
        unsafe { self.node.as_ptr().cast::<u8>().add(size_of::<Node<V>>()) }
    }
}
