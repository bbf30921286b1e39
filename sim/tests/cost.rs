//! Checks that receiving a single record does not allocate.
//!
//! `scripts/receiver-cost.sh` checks the instruction count of the same path.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use weft::sim::Pair;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

/// The system allocator with a per-thread allocation counter.
struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is forwarded to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // The counter may be unavailable while a thread exits. Those allocations do not matter.
        let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(ptr, layout) }
    }
}

/// Records delivered to the receiver, one per millisecond.
const RECORDS: usize = 1_000;
/// Maximum event loop iterations that may allocate because other work is due: a confirmation, a
/// digest, a probe, or the handover of removed cache entries.
const ALLOCATING_ITERATIONS_MAX: usize = 120;

#[test]
fn receiving_single_record_does_not_allocate() {
    let mut pair = Pair::new();
    let cached = pair.cached();
    let mut allocating = 0;
    for _ in 0..RECORDS {
        pair.publish();
        let before = ALLOCATIONS.get();
        pair.receive();
        allocating += usize::from(ALLOCATIONS.get() > before);
        assert_eq!(pair.cached(), cached, "record should have been applied");
    }
    assert!(
        allocating <= ALLOCATING_ITERATIONS_MAX,
        "{allocating} of {RECORDS} iterations allocated"
    );
}
