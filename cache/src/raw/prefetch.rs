//! Cache prefetch hints. They never dereference their address, and do nothing except on x86-64.
//!
//! Locks and other atomic read-modify-write operations wait for earlier memory accesses, so the
//! cache misses of a write would otherwise occur one after another.

use std::mem::MaybeUninit;
use std::ptr;

/// Size of a cache line on x86-64.
pub(super) const LINE_BYTES: usize = 64;

/// Prefetches the cache line at `address` for reading.
#[inline]
pub fn prefetch<T>(address: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: A prefetch is only a hint and does not dereference the pointer. Every x86-64 CPU
    // supports the instruction.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = address;
}

/// Prefetches the cache line at `address` for writing, which evicts it from other cores.
#[inline]
pub(crate) fn prefetch_for_write<T>(address: *const T) {
    prefetch_word_for_write(MaybeUninit::new(address.addr()));
}

/// Prefetches for writing what the first word of `value` points to, if it is a pointer.
#[inline]
pub(super) fn prefetch_through_first_word<T>(value: &mut T) {
    if size_of::<T>() >= size_of::<usize>() {
        // SAFETY: The value has at least a word, and is borrowed exclusively. `MaybeUninit` accepts
        // any bytes, including padding.
        let word = unsafe { ptr::from_mut(value).cast::<MaybeUninit<usize>>().read_unaligned() };
        prefetch_word_for_write(word);
    }
}

#[inline]
fn prefetch_word_for_write(address: MaybeUninit<usize>) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: A prefetch is only a hint and does not dereference the pointer. Intel CPUs from Core
    // 2 to Haswell execute the instruction as a no-op. The intrinsic would emit a read prefetch
    // unless the build enables an unstable target feature.
    unsafe {
        std::arch::asm!(
            "prefetchw [{}]",
            in(reg) address,
            options(nomem, nostack, preserves_flags),
        );
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = address;
}

/// Prefetches all cache lines of `item` for writing. `item` should start at a line boundary.
#[inline]
pub(crate) fn prefetch_lines_for_write<T>(item: &T) {
    let start = ptr::from_ref(item).cast::<u8>();
    for line in 0..size_of::<T>().div_ceil(LINE_BYTES) {
        prefetch_for_write(start.wrapping_add(line * LINE_BYTES));
    }
}
