//! Synchronisation primitives and background threads used by the cache.
//!
//! The cache imports its primitives only from here, so tests can substitute ones whose
//! interleavings they control (`cache/interleaved/tests`, and `cache/tests/orders` for the epoch). The
//! submodules provide epoch-based reclamation (`epoch`), threads for application code (`executor`,
//! `drops`, `worker`), panic-safe wakers (`wakers`) and fork handling (`fork`).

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

pub use std::sync::atomic;
pub use std::sync::{Mutex, MutexGuard, PoisonError};
pub use std::thread_local;

pub use crossbeam::queue::SegQueue;

use atomic::Ordering::{Relaxed, SeqCst};
use epoch::{Collector, Slot};

pub use drops::{drop_later, drop_store_later, drops_state, quietly, stores_leaving};
pub use epoch::Guard;
pub use executor::{DECODES, LOG, ask_again_for_threads, contain};
pub use fork::{after_fork, before_fork, forked};
pub use process::Home;
pub use wakers::{contained, woken};
pub use worker::Worker;

/// Whether a test scheduler controls the interleavings. Its primitives cannot be created from
/// zeroed memory, and it needs small tables.
pub const INTERLEAVED: bool = false;

/// One for all caches of the process.
static COLLECTOR: LazyLock<Collector> = LazyLock::new(Collector::new);

thread_local! {
    /// This thread's slot, once it has one.
    static SLOT: Cell<Option<&'static Slot>> = const { Cell::new(None) };
    /// Gives it back as the thread ends. Apart from the slot, which is asked for at each read.
    static LEASE: Lease = const { Lease };
}

struct Lease;

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(slot) = SLOT.take() {
            COLLECTOR.release(slot);
        }
    }
}

/// Pins the current thread. Memory that it can reach is not freed until the guard is dropped.
#[inline]
pub fn pin() -> Guard {
    match SLOT.get() {
        Some(slot) => slot.pin(),
        None => pin_first(),
    }
}

/// A thread that reads for the first time in the destructors that end it never gives its slot back,
/// which costs some hundred bytes.
#[cold]
fn pin_first() -> Guard {
    drop(prepare_fences());
    let slot = COLLECTOR.register();
    SLOT.set(Some(slot));
    LEASE.try_with(|_| {}).ok();
    slot.pin()
}

/// The slot of this thread, if it has one.
fn own_slot() -> Option<&'static Slot> {
    SLOT.get()
}

/// Frees retired memory that no reader can access. Returns `true` if nothing is left to free.
pub fn collect_rest() -> bool {
    // What is found waiting is given back two epochs later.
    (0..2).for_each(|_| COLLECTOR.collect());
    COLLECTOR.is_empty()
}

/// Who sees to it that a collector knows of all who may be reading.
#[derive(Clone, Copy)]
enum Fences {
    /// The system was not asked yet. Readers fence.
    Unknown,
    /// The collector, by a fence on all threads.
    Collector,
    /// Readers, each for himself; since then, if they did not before.
    Readers { since: Option<Instant> },
}

static FENCES: Mutex<Fences> = Mutex::new(Fences::Unknown);
/// Whether readers can do without. They ask each time.
static UNFENCED: atomic::AtomicBool = atomic::AtomicBool::new(false);
/// The system no longer fences, and nobody was told yet.
static FENCES_LOST: atomic::AtomicBool = atomic::AtomicBool::new(false);
/// How long a collector waits when readers have to fence from now on. A reader that still goes
/// without has announced itself before it asked whether it may, and what a processor writes the others see
/// within microseconds, also if the thread is stopped right there.
const FENCES_CHANGE: Duration = Duration::from_secs(1);

/// Between what a reader announces and what it reads.
#[inline]
fn fence_own() {
    // Where the other side does the work, the compiler has to keep the order. It also keeps the
    // announcement before the question: see `FENCES_CHANGE`.
    atomic::compiler_fence(SeqCst);
    if !UNFENCED.load(Relaxed) {
        atomic::fence(SeqCst);
    }
}

/// Fences all threads of the process, or its own where the others do so themselves. Returns whether
/// it was done.
fn fence_all() -> bool {
    let mut fences = prepare_fences();
    atomic::fence(SeqCst);
    match *fences {
        Fences::Collector if system::fence_all() => true,
        Fences::Collector => {
            // A filter of system calls has come meanwhile.
            UNFENCED.store(false, SeqCst);
            FENCES_LOST.store(true, Relaxed);
            *fences = Fences::Readers { since: Some(Instant::now()) };
            false
        }
        Fences::Readers { since } => since.is_none_or(|since| since.elapsed() >= FENCES_CHANGE),
        Fences::Unknown => false,
    }
}

fn prepare_fences() -> MutexGuard<'static, Fences> {
    let mut fences = FENCES.lock().unwrap_or_else(PoisonError::into_inner);
    if matches!(*fences, Fences::Unknown) {
        let possible = system::prepare();
        UNFENCED.store(possible, Relaxed);
        *fences = if possible { Fences::Collector } else { Fences::Readers { since: None } };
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

    /// Whether the system can fence all threads of the process.
    pub(super) fn prepare() -> bool {
        membarrier(MembarrierCommand::RegisterPrivateExpedited).is_ok() && fence_all()
    }

    /// Fences them.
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
