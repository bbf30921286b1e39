//! What a lone record costs the peer that receives it, as far as a test can count it: allocations.
//! Instructions are counted by `scripts/receiver-cost.sh`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use weft::sim::Pair;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

/// The system's allocator, with a count for each thread.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: all of it is the system's; counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // A thread that is ending has no count any more, and needs none.
        let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
        // SAFETY: the caller's promise is handed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller's promise is handed on.
        unsafe { System.dealloc(at, layout) }
    }
}

/// Records that the receiver gets, a millisecond apart.
const RECORDS: usize = 1_000;
/// In so many of those turns something else is due too, and may allocate: a confirmation, a digest, a
/// probe, or what the cache has removed is handed over.
const OTHER_TURNS_MAX: usize = 120;

#[test]
fn a_lone_record_costs_its_receiver_no_allocation() {
    let mut pair = Pair::new();
    let cached = pair.cached();
    let mut allocating = 0;
    for _ in 0..RECORDS {
        pair.publish();
        let before = ALLOCATIONS.get();
        pair.receive();
        allocating += usize::from(ALLOCATIONS.get() > before);
        assert_eq!(pair.cached(), cached, "the record was applied");
    }
    assert!(allocating <= OTHER_TURNS_MAX, "{allocating} of {RECORDS} turns allocate");
}
