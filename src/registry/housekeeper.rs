//! The background thread that sweeps dead entries and reclaims cache memory.
//!
//! It sleeps for a second when idle, and is woken when an invalidation leaves entries to sweep. It
//! exits after the registry is dropped and no removed entry is still waiting for readers.
//!
//! It also invalidates the keys of [dropped writes](super::doubts) again and wakes
//! [timers](super::timers), because a standalone mesh has no event loop. If it has exited, the next
//! wake-up restarts it.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use weft_cache::BootTime;
use weft_cache::sync::atomic::Ordering::Relaxed;
use weft_cache::sync::atomic::{AtomicBool, AtomicU64};
use weft_cache::sync::{Worker, collect_rest, fences_lost};

use super::Registry;
use crate::log;

/// The sleep time while there are no caches. Creating one wakes the thread.
const IDLE_SLEEP: Duration = Duration::from_secs(3_600);
/// The interval between attempts to free entries of dropped caches that readers still pin.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two steps of a sweep. Sweeping reads a lot of memory, which slows other
/// threads down.
const SWEEP_PAUSE: Duration = Duration::from_micros(500);

/// The thread that sweeps the caches of a mesh and frees their memory.
pub(crate) struct Housekeeper {
    thread: Worker,
    /// When the next run is due, in nanoseconds since boot. Zero before the first wake-up.
    due: AtomicU64,
    /// Whether the last attempt to start the thread failed.
    spawn_failed: AtomicBool,
}

impl Housekeeper {
    /// Creates the housekeeper. The thread starts at the first wake-up.
    pub(super) const fn new() -> Self {
        Self { thread: Worker::new(), due: AtomicU64::new(0), spawn_failed: AtomicBool::new(false) }
    }

    /// Wakes the thread, starting it if necessary.
    pub(super) fn wake(&self, registry: &Arc<Registry>) {
        // Set only the first due time. Later ones are set by the thread, so that it stays overdue
        // until it has run.
        let _ = self.due.compare_exchange(0, BootTime::now().as_nanos(), Relaxed, Relaxed);
        let registry = Arc::downgrade(registry);
        let woken = self.thread.wake("weft-housekeep", move || run(&registry));
        let had_failed = self.spawn_failed.swap(woken.is_err(), Relaxed);
        if let Err(error) = woken
            && !had_failed
        {
            log::warn!(%error, "failed to start the cache housekeeping thread; will retry");
        }
    }

    /// Returns `true` if the thread could not be started.
    pub(super) fn has_spawn_failed(&self) -> bool {
        self.spawn_failed.load(Relaxed)
    }

    /// Records when the next run is due.
    fn set_due_in(&self, delay: Duration) {
        let due = BootTime::now().as_nanos().saturating_add(delay.as_nanos() as u64);
        self.due.store(due, Relaxed);
    }

    /// Returns how long the next run is overdue.
    pub(super) fn overdue(&self) -> Duration {
        match self.due.load(Relaxed) {
            0 => Duration::ZERO,
            due => BootTime::now().saturating_since(BootTime::from_nanos(due)),
        }
    }
}

fn run(registry: &Weak<Registry>) {
    loop {
        let Some(strong) = registry.upgrade() else {
            if collect_rest() {
                return;
            }
            thread::park_timeout(RECLAIM_INTERVAL);
            continue;
        };
        let delay = match strong.housekeep() {
            Some(delay) => delay.max(SWEEP_PAUSE),
            None if collect_rest() => IDLE_SLEEP,
            None => RECLAIM_INTERVAL,
        };
        if let Some(housekeeper) = strong.housekeeper() {
            housekeeper.set_due_in(delay);
        }
        if fences_lost() {
            log::warn!(
                "the membarrier system call is no longer permitted; falling back to memory fences, \
                 which make cache reads slightly slower"
            );
        }
        // This may be the last reference, in which case the thread winds down.
        drop(strong);
        thread::park_timeout(delay);
    }
}

#[cfg(test)]
mod tests {
    use weft_cache::Horizon;

    use super::*;

    #[test]
    fn late_housekeeping_raises_a_warning() {
        let registry = Registry::new(Horizon::unproven());
        let housekeeper = registry.housekeeper().expect("the registry should have a housekeeper");
        let warns = |seconds: u64| {
            let due = BootTime::now().as_nanos() - seconds * 1_000_000_000;
            housekeeper.due.store(due, Relaxed);
            registry.warnings().iter().any(|text| text.contains("housekeeping is 60 s late"))
        };
        assert!(!warns(1), "a short delay should not raise a warning");
        assert!(warns(60));
    }
}
