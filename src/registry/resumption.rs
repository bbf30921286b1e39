//! Tracks a warm restart: whether this process has replayed the invalidations that were issued
//! since its predecessor saved its caches.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use weft_proto::event::Marks;
use weft_proto::id::Origin;

/// How long the mesh waits for the caches that are to be restored.
const CACHES_PATIENCE: Duration = Duration::from_secs(5);
/// How often it is looked whether the mesh runs yet.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Namespaces without a cache that records may be told of before all count as such.
const UNHEARD_MAX: usize = 1_024;

/// How far a process has come that goes on from another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    /// Its caches are being made, and nothing is to arrive before them.
    #[default]
    Begins,
    /// It hears of what has changed.
    Hears,
    CaughtUp,
}

/// What the caches of a mesh know of an earlier process.
#[derive(Default)]
pub(crate) struct Resumption {
    /// From where this process goes on.
    from: OnceLock<Marks>,
    /// The save times of the files that were too old to resume from.
    pub(crate) too_old: OnceLock<Vec<Duration>>,
    state: Mutex<State>,
    changed: Condvar,
    /// Namespaces of which something was said before they had a cache; `None` when it may be all.
    unheard: Mutex<Option<BTreeSet<Box<str>>>>,
    /// When caches were first flushed for records of which nobody knows what they touched; 0 if they were not.
    flushed: AtomicU64,
}

impl Resumption {
    /// This process goes on from here. To be called before it begins.
    pub(crate) fn resume(&self, from: Marks) {
        *self.unheard() = Some(BTreeSet::new());
        // Once, by who starts the mesh.
        let _ = self.from.set(from);
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.from.get().is_some()
    }

    /// Whether the loop is to say when all was applied.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_wanted() && *self.state() != State::CaughtUp
    }

    /// All that was issued before this process began is applied to its caches.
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

    /// Blocks until a state is reached, for [`LOOK_EVERY`] at most. Returns whether it is.
    pub(crate) fn wait(&self, wanted: State) -> bool {
        let is_early = |state: &mut State| *state < wanted;
        let waited = self.changed.wait_timeout_while(self.state(), LOOK_EVERY, is_early);
        *waited.unwrap_or_else(PoisonError::into_inner).0 >= wanted
    }

    /// Blocks the loop until the first cache is to be restored, so that all are there before anything arrives; some seconds at most, or
    /// until `is_over`.
    pub(crate) fn wait_for_caches(&self, is_over: impl Fn() -> bool) {
        let began = Instant::now();
        while self.is_wanted() && !is_over() && began.elapsed() < CACHES_PATIENCE {
            if self.wait(State::Hears) {
                return;
            }
        }
        self.reached(State::Hears);
    }

    /// A namespace has no cache, and something was said of it.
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

    /// At `now`, and before caches are flushed: what was missed may be of any namespace.
    pub(crate) fn flushed(&self, now: u64) {
        // Only the loop flushes.
        if self.flushed.load(Relaxed) == 0 {
            self.flushed.store(now.max(1), Relaxed);
        }
    }

    fn unheard(&self) -> MutexGuard<'_, Option<BTreeSet<Box<str>>>> {
        self.unheard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a cache was told of everything that came; it was in the registry at `registered`. For who knows that this process
    /// has caught up.
    pub(crate) fn has_heard_all(&self, namespace: &str, registered: u64) -> bool {
        let unheard = self.unheard();
        let is_heard = unheard.as_ref().is_some_and(|names| !names.contains(namespace));
        let flushed = self.flushed.load(Relaxed);
        is_heard && (flushed == 0 || registered < flushed)
    }

    /// Whether what a file reflects was followed by all that this process has heard.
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
