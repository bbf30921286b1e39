//! Zero-initialised memory that the operating system commits page by page on first write.
//!
//! An allocator may satisfy a large request with a recycled block, and clearing that block commits
//! all of it. Large blocks are therefore mapped directly.

use std::alloc::{self, Layout};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use memmap2::{MmapMut, MmapOptions};

use super::bucket::Bucket;
use crate::sync::INTERLEAVED;
use crate::sync::atomic::AtomicU64;

/// Smallest block that is mapped directly. A process is limited to about 65,000 mappings, so
/// smaller blocks use the allocator. The threshold is higher for simulator campaigns, which create
/// hundreds of caches per second and clear their tables faster than they can map them.
const MAPPED_MIN: usize = if cfg!(campaign) { 1 << 20 } else { 64 << 10 };

#[cfg(test)]
std::thread_local! {
    /// Makes this thread's allocations fail.
    pub(crate) static IS_REFUSED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// A type for which all-zero bytes are a valid value.
///
/// # Safety
/// The all-zero bit pattern must be a valid value of the type, and the type must not need to be
/// dropped.
pub(crate) unsafe trait Zeroable {
    /// Returns the zero value. Used for the test scheduler's atomics, which have additional state.
    fn zero() -> Self;
}

// SAFETY: `AtomicU64` has the representation of a `u64`. The test scheduler's replacement does not,
// but is initialised with `zero`.
unsafe impl Zeroable for AtomicU64 {
    fn zero() -> Self {
        Self::new(0)
    }
}

// SAFETY: Every bit pattern is a valid `u32`.
unsafe impl Zeroable for u32 {
    fn zero() -> Self {
        0
    }
}

// SAFETY: A zeroed bucket has null pointers, no marks and no links. A bucket does not own
// its nodes.
unsafe impl<V> Zeroable for Bucket<V> {
    fn zero() -> Self {
        Self::new()
    }
}

/// The error returned when the memory for a table cannot be allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoMemory {
    /// The requested size, in bytes.
    pub bytes: usize,
}

/// An owned slice whose items are initially zero.
pub(crate) struct Zeroed<T> {
    items: NonNull<[T]>,
    memory: Memory,
}

enum Memory {
    Allocated(Layout),
    Mapped(#[expect(dead_code, reason = "held only so that it is unmapped on drop")] MmapMut),
}

impl<T: Zeroable> Zeroed<T> {
    /// Allocates `count` zeroed items. Fails only if the operating system refuses immediately,
    /// which is rare because it usually overcommits.
    pub(crate) fn new(count: usize) -> Result<Self, NoMemory> {
        let layout = Layout::array::<T>(count).map_err(|_| NoMemory { bytes: usize::MAX })?;
        let bytes = layout.size();
        let error = NoMemory { bytes };
        #[cfg(test)]
        if IS_REFUSED.get() {
            return Err(error);
        }
        let (base, memory) = if bytes < MAPPED_MIN || cfg!(miri) {
            assert!(bytes > 0, "invariant: tables are not empty");
            // SAFETY: The layout is not zero-sized, as asserted above.
            let base = NonNull::new(unsafe { alloc::alloc_zeroed(layout) }).ok_or(error)?;
            (base, Memory::Allocated(layout))
        } else {
            // Where supported, do not reserve swap for pages that may never be written.
            let mut mapped =
                MmapOptions::new().len(bytes).no_reserve_swap().map_anon().map_err(|_| error)?;
            // With huge pages, the first write to a sparse table could commit 2 MB.
            #[cfg(target_os = "linux")]
            let _ = mapped.advise(memmap2::Advice::NoHugePage);
            let base = NonNull::new(mapped.as_mut_ptr()).ok_or(error)?;
            (base, Memory::Mapped(mapped))
        };
        const { assert!(align_of::<T>() <= 4_096, "alignment must not exceed the page size") };
        let base = base.cast::<T>();
        if INTERLEAVED {
            for index in 0..count {
                // SAFETY: The pointer is in bounds and aligned, and the memory is exclusively
                // owned.
                unsafe { base.add(index).write(T::zero()) };
            }
        }
        Ok(Self { items: NonNull::slice_from_raw_parts(base, count), memory })
    }
}

impl<T> Deref for Zeroed<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        // SAFETY: `new` initialised all items, and they live as long as `self`. The only mutable
        // access is through `deref_mut`, which borrows `self` exclusively.
        unsafe { self.items.as_ref() }
    }
}

impl<T> DerefMut for Zeroed<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        // SAFETY: See `deref`. `self` is borrowed exclusively.
        unsafe { self.items.as_mut() }
    }
}

impl<T> Drop for Zeroed<T> {
    fn drop(&mut self) {
        if INTERLEAVED {
            // SAFETY: `new` wrote every item, and no borrows remain.
            unsafe { self.items.drop_in_place() };
        }
        match &self.memory {
            // SAFETY: The block was allocated with this layout and is freed only here.
            Memory::Allocated(layout) => unsafe {
                alloc::dealloc(self.items.cast::<u8>().as_ptr(), *layout);
            },
            // A mapping is unmapped when its field is dropped.
            Memory::Mapped(_) => {}
        }
    }
}

// SAFETY: `Zeroed` owns its items like a boxed slice.
unsafe impl<T: Send> Send for Zeroed<T> {}
// SAFETY: See the `Send` implementation.
unsafe impl<T: Sync> Sync for Zeroed<T> {}
