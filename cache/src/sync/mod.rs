//! Synchronisation primitives and background threads used by the cache.
//!
//! The cache imports its primitives only from here, so tests can substitute ones whose
//! interleavings they control (`cache/interleaved/tests`, and `cache/tests/orders.rs` for the
//! epoch). The submodules provide epoch-based reclamation (`epoch`), threads for application code
//! (`executor`, `drops`, `worker`), panic-safe wakers (`wakers`) and fork handling (`fork`,
//! `process`).

mod drops;
mod epoch;
mod executor;
mod fork;
mod process;
mod wakers;
mod worker;

use std::cell::Cell;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

pub use std::sync::Mutex;
pub use std::sync::atomic;
pub(crate) use std::sync::{MutexGuard, PoisonError};
pub(crate) use std::thread_local;

pub(crate) use crossbeam::queue::SegQueue;

use atomic::Ordering::{Relaxed, SeqCst};
use epoch::{Collector, Slot};

pub use drops::{drop_later, drops_state, quietly};
pub(crate) use drops::{drop_rejected, drop_store_later, stores_leaving};
pub(crate) use epoch::Guard;
pub use executor::{DECODES, LOG, ask_again_for_threads, contain};
pub use fork::{after_fork, before_fork, forked};
pub use process::Home;
pub(crate) use wakers::PanicSafeWaker;
pub use wakers::{contained, woken};
pub use worker::Worker;

/// Whether a test scheduler controls the interleavings. Its primitives cannot be created from
/// zeroed memory, and it needs small tables.
pub(crate) const INTERLEAVED: bool = false;

/// The collector shared by all caches in the process.
static COLLECTOR: LazyLock<Collector> = LazyLock::new(Collector::new);

thread_local! {
    /// This thread's slot, once it has one.
    static SLOT: Cell<Option<&'static Slot>> = const { Cell::new(None) };
    /// Releases the slot when the thread exits. Separate from `SLOT`, which is accessed on every
    /// read.
    static LEASE: SlotReleaser = const { SlotReleaser };
}

struct SlotReleaser;

impl Drop for SlotReleaser {
    fn drop(&mut self) {
        if let Some(slot) = SLOT.take() {
            COLLECTOR.release(slot);
        }
    }
}

/// Pins the current thread. Memory that it can reach is not freed until the guard is dropped.
#[inline]
pub(crate) fn pin() -> Guard {
    match SLOT.get() {
        Some(slot) => slot.pin(),
        None => pin_first(),
    }
}

/// Returns `Guard::thread` without pinning.
#[inline]
pub fn thread_index() -> usize {
    SLOT.get().map_or_else(|| pin_first().thread(), Slot::index)
}

/// Registers the calling thread and pins it.
///
/// A thread that first reads from a thread-local destructor never releases its slot, which leaks a
/// few hundred bytes.
#[cold]
fn pin_first() -> Guard {
    drop(prepare_fences());
    let slot = COLLECTOR.register();
    SLOT.set(Some(slot));
    LEASE.try_with(|_| {}).ok();
    slot.pin()
}

/// Returns this thread's slot, if it has one.
fn own_slot() -> Option<&'static Slot> {
    SLOT.get()
}

/// Frees retired memory that no reader can access. Returns `true` if nothing is left to free.
pub fn collect_rest() -> bool {
    // Deferred work runs two epochs after it is collected.
    (0..2).for_each(|_| COLLECTOR.collect());
    COLLECTOR.is_empty()
}

/// Which side issues the fence that makes a reader's announcement visible to the collector.
#[derive(Clone, Copy)]
enum FenceMode {
    /// Support for `membarrier` has not been probed yet. Readers issue fences.
    Unknown,
    /// The collector issues a process-wide barrier.
    Collector,
    /// Each reader issues its own fence. `since` is the time of the switch from `Collector`, if
    /// there was one.
    Readers { since: Option<Instant> },
}

static FENCES: Mutex<FenceMode> = Mutex::new(FenceMode::Unknown);
/// Whether readers may omit their fence. Checked on every pin.
static UNFENCED: atomic::AtomicBool = atomic::AtomicBool::new(false);
/// Whether `membarrier` has started failing and this has not been reported yet.
static FENCES_LOST: atomic::AtomicBool = atomic::AtomicBool::new(false);
/// How long collections are suspended after readers switch to issuing their own fences.
///
/// A reader that still omits its fence announced its epoch before it checked the flag. That store
/// becomes visible to other CPUs within microseconds, even if the thread is preempted right after
/// it.
const FENCE_SWITCH_DELAY: Duration = Duration::from_secs(1);

/// Orders a reader's epoch announcement before its reads of the table.
#[inline]
fn fence_own() {
    // Even if the collector issues the barrier, the compiler must preserve the order. This also
    // keeps the announcement before the check of `UNFENCED`. See `FENCE_SWITCH_DELAY`.
    atomic::compiler_fence(SeqCst);
    if !UNFENCED.load(Relaxed) {
        fence_reader();
    }
}

#[cfg_attr(target_os = "linux", cold)]
fn fence_reader() {
    atomic::fence(SeqCst);
}

/// Issues a barrier on all threads of the process, or only on this thread if readers issue their
/// own. Returns `false` if the collection must not proceed.
fn fence_all() -> bool {
    let mut fences = prepare_fences();
    atomic::fence(SeqCst);
    match *fences {
        FenceMode::Collector if system::fence_all() => true,
        FenceMode::Collector => {
            // A system call filter was installed after the probe.
            UNFENCED.store(false, SeqCst);
            FENCES_LOST.store(true, Relaxed);
            *fences = FenceMode::Readers { since: Some(Instant::now()) };
            false
        }
        FenceMode::Readers { since } => {
            since.is_none_or(|since| since.elapsed() >= FENCE_SWITCH_DELAY)
        }
        FenceMode::Unknown => false,
    }
}

fn prepare_fences() -> MutexGuard<'static, FenceMode> {
    let mut fences = FENCES.lock().unwrap_or_else(PoisonError::into_inner);
    if matches!(*fences, FenceMode::Unknown) {
        let is_supported = system::prepare();
        UNFENCED.store(is_supported, Relaxed);
        *fences =
            if is_supported { FenceMode::Collector } else { FenceMode::Readers { since: None } };
    }
    fences
}

/// Returns `true` if the system's process-wide memory barrier has started failing since the last
/// call. Readers then issue their own fences, which makes reads slightly slower.
pub fn fences_lost() -> bool {
    FENCES_LOST.swap(false, Relaxed)
}

#[cfg(all(target_os = "linux", not(miri)))]
mod system {
    use rustix::thread::{MembarrierCommand, membarrier};

    /// Registers for `membarrier`, and returns `true` if it works.
    pub(super) fn prepare() -> bool {
        membarrier(MembarrierCommand::RegisterPrivateExpedited).is_ok() && fence_all()
    }

    /// Issues a barrier on all threads of the process. Returns `false` on failure.
    pub(super) fn fence_all() -> bool {
        membarrier(MembarrierCommand::PrivateExpedited).is_ok()
    }
}

#[cfg(not(all(target_os = "linux", not(miri))))]
mod system {
    pub(super) fn prepare() -> bool {
        false
    }

    pub(super) fn fence_all() -> bool {
        true
    }
}

#[cfg(test)]
mod tests;
