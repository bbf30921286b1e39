//! Wakers for a single-threaded driver, which only record that they were called.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Wake, Waker};

use super::options::PeerAt;

/// Locks state that a waker shares. A simulation runs on one thread, so this never waits.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Accessed with `Relaxed` ordering, because a simulation runs on one thread.
pub(super) struct WakeFlag(AtomicBool);

impl WakeFlag {
    /// Returns a flag that is set, and the waker that sets it again.
    pub(super) fn new() -> (Arc<Self>, Waker) {
        let flag = Arc::new(Self(AtomicBool::new(true)));
        (Arc::clone(&flag), flag.into())
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }

    pub(super) fn clear(&self) {
        self.0.store(false, Relaxed);
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// The processes whose event loop has been woken.
#[derive(Default)]
pub(super) struct WokenProcesses(Arc<Mutex<BTreeSet<PeerAt>>>);

struct ProcessWaker(Arc<Mutex<BTreeSet<PeerAt>>>, PeerAt);

impl WokenProcesses {
    pub(super) fn waker(&self, peer: PeerAt) -> Waker {
        Arc::new(ProcessWaker(Arc::clone(&self.0), peer)).into()
    }

    pub(super) fn take(&self) -> BTreeSet<PeerAt> {
        std::mem::take(&mut lock(&self.0))
    }
}

impl Wake for ProcessWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.0).insert(self.1);
    }
}
