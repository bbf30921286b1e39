//! Tracks a warm restart: whether this process has replayed the invalidations that were issued
//! since its predecessor saved its caches.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use weft_proto::event::Marks;
use weft_proto::id::Origin;

/// How long the event loop waits for the application to create the caches to restore.
const CACHES_PATIENCE: Duration = Duration::from_secs(5);
/// The interval at which a blocked caller checks whether the mesh is still running.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The maximum number of namespaces tracked in `missed`. Beyond it, all count as having missed
/// records.
const UNHEARD_MAX: usize = 1_024;

/// The progress of a warm restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    /// The application is creating its caches. No records may be received yet.
    #[default]
    Begins,
    /// The peer is replaying the invalidations issued since the save.
    Hears,
    CaughtUp,
}

/// The state of a warm restart, shared by the caches and the event loop.
#[derive(Default)]
pub(crate) struct Resumption {
    /// The stream positions from which this process resumes.
    from: OnceLock<Marks>,
    /// The save times of the files that were too old to resume from.
    pub(crate) too_old: OnceLock<Vec<Duration>>,
    state: Mutex<State>,
    changed: Condvar,
    /// Namespaces that received records while they had no cache. `None` stands for all namespaces.
    unheard: Mutex<Option<BTreeSet<Box<str>>>>,
    /// The time of the first flush for records of unknown namespaces, or 0 if there was none.
    flushed: AtomicU64,
}

impl Resumption {
    /// Sets the positions to resume from. Call this before the peer starts.
    pub(crate) fn resume(&self, from: Marks) {
        *self.unheard() = Some(BTreeSet::new());
        // Called once, when the mesh is started.
        let _ = self.from.set(from);
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.from.get().is_some()
    }

    /// Returns `true` if the event loop has yet to report that it has caught up.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_wanted() && *self.state() != State::CaughtUp
    }

    /// Records that everything published before this process started has been applied.
    pub(crate) fn caught_up(&self) {
        self.reached(State::CaughtUp);
    }

    pub(crate) fn reached(&self, state: State) {
        let mut reached = self.state();
        *reached = state.max(*reached);
        self.changed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks for at most [`POLL_INTERVAL`]. Returns `true` if `target` has been reached.
    pub(crate) fn wait(&self, wanted: State) -> bool {
        let is_early = |state: &mut State| *state < wanted;
        let waited = self.changed.wait_timeout_while(self.state(), LOOK_EVERY, is_early);
        *waited.unwrap_or_else(PoisonError::into_inner).0 >= wanted
    }

    /// Blocks the event loop until the first restore begins, so that all caches exist before any
    /// record arrives. Gives up after [`CACHES_TIMEOUT`], or when `is_cancelled` returns `true`.
    pub(crate) fn wait_for_caches(&self, is_over: impl Fn() -> bool) {
        let began = Instant::now();
        while self.is_wanted() && !is_over() && began.elapsed() < CACHES_PATIENCE {
            if self.wait(State::Hears) {
                return;
            }
        }
        self.reached(State::Hears);
    }

    /// Records that `namespace` received a record while it had no cache.
    pub(crate) fn unheard_of(&self, namespace: &str) {
        if !self.is_wanted() {
            return;
        }
        let mut unheard = self.unheard();
        if unheard.as_ref().is_some_and(|names| names.len() >= UNHEARD_MAX) {
            *unheard = None;
        }
        if let Some(names) = &mut *unheard
            && !names.contains(namespace)
        {
            names.insert(namespace.into());
        }
    }

    /// Records a flush that may affect any namespace. Call this before flushing the caches.
    pub(crate) fn flushed(&self, now: u64) {
        // Only the event loop writes this field.
        if self.flushed.load(Relaxed) == 0 {
            self.flushed.store(now.max(1), Relaxed);
        }
    }

    fn unheard(&self) -> MutexGuard<'_, Option<BTreeSet<Box<str>>>> {
        self.unheard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `true` if the cache that was registered at time `registered` has missed no record.
    /// Meaningful only after this process has caught up.
    pub(crate) fn has_heard_all(&self, namespace: &str, registered: u64) -> bool {
        let unheard = self.unheard();
        let is_heard = unheard.as_ref().is_some_and(|names| !names.contains(namespace));
        let flushed = self.flushed.load(Relaxed);
        is_heard && (flushed == 0 || registered < flushed)
    }

    /// Returns `true` if this process resumed at or before `positions`, so that it replays every
    /// record that a file saved at those positions lacks.
    pub(crate) fn covers(&self, marks: &Marks) -> bool {
        let Some(from) = self.from.get() else { return false };
        let reflected = |origin: &Origin| {
            let applied = marks.applied.get(origin).max(marks.forgotten.get(origin));
            applied.copied().unwrap_or_default()
        };
        let streams = from.applied.iter().chain(&from.forgotten);
        streams.into_iter().all(|(origin, &seq)| reflected(origin) >= seq)
    }
}
