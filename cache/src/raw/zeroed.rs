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

/// From this size on a block is mapped. A process has some 65,000 mappings, so small ones are not.
/// A campaign of the simulator makes hundreds of caches a second, and clears their tables faster than it maps them.
const MAPPED_MIN: usize = if cfg!(campaign) { 1 << 20 } else { 64 << 10 };

/// What is valid when all of its bytes are zero, and needs no drop.
///
/// # Safety
/// It has to be so.
pub(crate) unsafe trait Zeroable {
    /// The same, for atomics of tests, which are more than their bits.
    fn zero() -> Self;
}

// SAFETY: it has the representation of a `u64`, but for tests, which ask for `zero`.
unsafe impl Zeroable for AtomicU64 {
    fn zero() -> Self {
        Self::new(0)
    }
}

// SAFETY: a plain number.
unsafe impl Zeroable for u32 {
    fn zero() -> Self {
        0
    }
}

// SAFETY: null pointers, no marks, no links. The buckets of a table are emptied before it is dropped.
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

/// So many items that began as zeros.
pub(crate) struct Zeroed<T> {
    items: NonNull<[T]>,
    memory: Memory,
}

enum Memory {
    None,
    Allocated(Layout),
    Mapped(#[expect(dead_code, reason = "it is only held, to be unmapped with this")] MmapMut),
}

impl<T: Zeroable> Zeroed<T> {
    /// # Errors
    /// [`NoMemory`], where the system says so at once. Mostly it promises more than it has.
    pub(crate) fn new(count: usize) -> Result<Self, NoMemory> {
        let layout = Layout::array::<T>(count).map_err(|_| NoMemory { bytes: usize::MAX })?;
        let bytes = layout.size();
        let none = NoMemory { bytes };
        let (first, memory) = if bytes < MAPPED_MIN || cfg!(miri) {
            assert!(bytes > 0, "invariant: tables have a size");
            // SAFETY: the size is not 0.
            let first = NonNull::new(unsafe { alloc::alloc_zeroed(layout) }).ok_or(none)?;
            (first, Memory::Allocated(layout))
        } else {
            // Pages that are never written to are not to be paid for, where the system can do so.
            let mut mapped =
                MmapOptions::new().len(bytes).no_reserve_swap().map_anon().map_err(|_| none)?;
            // Else the first entry of each half a million may take two megabytes.
            #[cfg(target_os = "linux")]
            let _ = mapped.advise(memmap2::Advice::NoHugePage);
            let first = NonNull::new(mapped.as_mut_ptr()).ok_or(none)?;
            (first, Memory::Mapped(mapped))
        };
        const { assert!(align_of::<T>() <= 4_096, "a page is aligned for it") };
        let first = first.cast::<T>();
        if INTERLEAVED {
            for number in 0..count {
                // SAFETY: within the memory, aligned, and ours alone.
                unsafe { first.add(number).write(T::zero()) };
            }
        }
        Ok(Self { items: NonNull::slice_from_raw_parts(first, count), memory })
    }
}

/// None.
impl<T> Default for Zeroed<T> {
    fn default() -> Self {
        let items = NonNull::slice_from_raw_parts(NonNull::dangling(), 0);
        Self { items, memory: Memory::None }
    }
}

impl<T> Deref for Zeroed<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        // SAFETY: `new` made so many there, which live as long as this does, and nobody has them
        // mutably but by `deref_mut`.
        unsafe { self.items.as_ref() }
    }
}

impl<T> DerefMut for Zeroed<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        // SAFETY: as in `deref`; this is borrowed mutably.
        unsafe { self.items.as_mut() }
    }
}

impl<T> Drop for Zeroed<T> {
    fn drop(&mut self) {
        if INTERLEAVED {
            // SAFETY: `new` wrote each of them; nobody has them any more.
            unsafe { self.items.drop_in_place() };
        }
        match &self.memory {
            // SAFETY: allocated with this layout, and freed once.
            Memory::Allocated(layout) => unsafe {
                alloc::dealloc(self.items.cast::<u8>().as_ptr(), *layout);
            },
            // The latter is unmapped with it.
            Memory::None | Memory::Mapped(_) => {}
        }
    }
}

// SAFETY: it owns its items as a boxed slice would.
unsafe impl<T: Send> Send for Zeroed<T> {}
// SAFETY: as for `Send`.
unsafe impl<T: Sync> Sync for Zeroed<T> {}
