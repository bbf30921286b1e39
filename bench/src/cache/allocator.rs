//! Global allocator that wraps the system allocator and can count allocated bytes.
//!
//! Counting is enabled only while memory is measured; otherwise an allocation costs one extra flag
//! check. It counts the bytes allocated to one thread, including the system allocator's 8-byte
//! header per block. No contender allocates entries on another thread.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Size of the header in which the system allocator stores a block's size.
const HEADER_BYTES: i64 = 8;

/// The system allocator, with optional per-thread accounting.
pub(crate) struct CountingAllocator;

/// Number of threads that are counting.
static COUNTING_THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Whether counting is enabled on this thread.
    static HERE: Cell<bool> = const { Cell::new(false) };
    /// Net bytes allocated by this thread since counting started.
    static BYTES: Cell<i64> = const { Cell::new(0) };
}

/// Counts the current thread's allocations until dropped. At most one may exist per thread.
#[derive(Debug)]
pub(crate) struct AllocationCounter {
    /// The counter uses thread-local state, so it must not move to another thread.
    _not_send: PhantomData<*const ()>,
}

impl AllocationCounter {
    /// Starts counting from zero.
    #[must_use]
    pub(crate) fn start() -> Self {
        BYTES.set(0);
        HERE.set(true);
        // Relaxed, here and below: a thread only needs to observe its own updates.
        COUNTING_THREADS.fetch_add(1, Ordering::Relaxed);
        Self { _not_send: PhantomData }
    }

    /// Returns the net bytes allocated since the start, which is negative if older blocks were
    /// freed.
    pub(crate) fn bytes(&self) -> i64 {
        BYTES.get()
    }
}

impl Drop for AllocationCounter {
    fn drop(&mut self) {
        COUNTING_THREADS.fetch_sub(1, Ordering::Relaxed);
        HERE.set(false);
    }
}

#[inline]
fn count(block: *mut u8, sign: i64) {
    if COUNTING_THREADS.load(Ordering::Relaxed) > 0 && !block.is_null() && HERE.get() {
        // SAFETY: `block` came from the system allocator and has not been freed.
        let usable = unsafe { libc::malloc_usable_size(block.cast()) };
        // Blocks are far smaller than 2^63 bytes.
        BYTES.set(BYTES.get() + sign * (usable as i64 + HEADER_BYTES));
    }
}

// SAFETY: every call is forwarded to the system allocator unchanged, and counting does not modify
// any block.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        let block = unsafe { System.alloc(layout) };
        count(block, 1);
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        let block = unsafe { System.alloc_zeroed(layout) };
        count(block, 1);
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(block, -1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(block, -1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        let moved = unsafe { System.realloc(block, layout, size) };
        // If reallocation fails, the old block remains allocated.
        count(if moved.is_null() { block } else { moved }, 1);
        moved
    }
}
