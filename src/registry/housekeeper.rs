//! The background thread that sweeps dead entries and reclaims cache memory.
//!
//! It sleeps for a second when idle, and is woken when an invalidation leaves entries to sweep. It
//! exits after the registry is dropped and no removed entry is still waiting for readers.
//!
//! Only memory use depends on this thread, not correctness. If it has exited, the next wake-up
//! restarts it.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use weft_cache::BootTime;
use weft_cache::sync::atomic::Ordering::Relaxed;
use weft_cache::sync::atomic::{AtomicBool, AtomicU64};
use weft_cache::sync::{Worker, collect_rest, fences_lost};

use super::Registry;
use crate::log;

/// How long it sleeps without a cache. Making one wakes it.
const ASLEEP: Duration = Duration::from_secs(3_600);
/// How often it looks whether readers have left who hold up what a dropped cache had removed.
const REST_EVERY: Duration = Duration::from_secs(1);
/// Between two pieces of a sweep: it reads much memory, which slows down the other threads.
const BREATH: Duration = Duration::from_micros(500);

/// The thread that sweeps the caches of a mesh and frees their memory.
pub(crate) struct Housekeeper {
    thread: Worker,
    /// Nanoseconds since the system's boot: when it has to be at work again. Zero before the first
    /// time.
    due: AtomicU64,
    /// The system has no thread for it.
    refused: AtomicBool,
}

impl Housekeeper {
    /// Starts with its first work.
    pub(super) const fn new() -> Self {
        Self { thread: Worker::new(), due: AtomicU64::new(0), refused: AtomicBool::new(false) }
    }

    /// There is something to do.
    pub(super) fn wake(&self, registry: &Arc<Registry>) {
        // Only when it gets to work is it on time again.
        let _ = self.due.compare_exchange(0, BootTime::now().as_nanos(), Relaxed, Relaxed);
        let registry = Arc::downgrade(registry);
        let woken = self.thread.wake("weft-housekeep", move || work(&registry));
        let was_refused = self.refused.swap(woken.is_err(), Relaxed);
        if let Err(error) = woken
            && !was_refused
        {
            log::warn!(%error, "failed to start the cache housekeeping thread; will retry");
        }
    }

    /// Whether the system has no thread for it.
    pub(super) fn is_refused(&self) -> bool {
        self.refused.load(Relaxed)
    }

    /// It will be at work by then.
    fn is_due_in(&self, rest: Duration) {
        let due = BootTime::now().as_nanos().saturating_add(rest.as_nanos() as u64);
        self.due.store(due, Relaxed);
    }

    /// For how long it should have been at work, and was not.
    pub(super) fn late(&self) -> Duration {
        match self.due.load(Relaxed) {
            0 => Duration::ZERO,
            due => BootTime::now().saturating_since(BootTime::from_nanos(due)),
        }
    }
}

fn work(registry: &Weak<Registry>) {
    loop {
        let Some(held) = registry.upgrade() else {
            if collect_rest() {
                return;
            }
            thread::park_timeout(REST_EVERY);
            continue;
        };
        let rest = match held.housekeep() {
            Some(rest) => rest.max(BREATH),
            None if collect_rest() => ASLEEP,
            None => REST_EVERY,
        };
        if let Some(housekeeper) = held.housekeeper() {
            housekeeper.is_due_in(rest);
        }
        if fences_lost() {
            log::warn!(
                "the membarrier system call is no longer permitted; falling back to memory fences, \
                 which make cache reads slightly slower"
            );
        }
        // Perhaps the last: then there is nothing left to do.
        drop(held);
        thread::park_timeout(rest);
    }
}

#[cfg(test)]
mod tests {
    use weft_cache::Horizon;

    use super::*;

    #[test]
    fn an_operator_is_told_of_housekeeping_that_is_late() {
        let registry = Registry::new(Horizon::unproven());
        let housekeeper = registry.housekeeper().expect("it keeps its own house");
        let warns = |seconds: u64| {
            let due = BootTime::now().as_nanos() - seconds * 1_000_000_000;
            housekeeper.due.store(due, Relaxed);
            registry.warnings().iter().any(|text| text.contains("housekeeping is 60 s late"))
        };
        assert!(!warns(1), "that happens");
        assert!(warns(60));
    }
}
