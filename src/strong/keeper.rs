//! The backend of a guard whose lock is stored outside the Raft group.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use weft_cache::BootTime;
use weft_cache::sync::Home;
use weft_strong::{Error, LockEvent, Outage};

use super::progress::Progress;

/// The counterpart of a guard from [`LockGuard::external`](super::LockGuard::external), held by the
/// task that renews and releases the lock. Dropping it makes the guard lose the lock.
///
/// The guard compares its deadline with the clock only when it is asked, so the task must call
/// [`end`](Self::end) at the deadline to wake [`lost`](super::LockGuard::lost).
#[derive(Debug)]
pub struct LockKeeper {
    shared: Arc<Shared>,
    token: u64,
}

/// The guard's end of a [`LockKeeper`]. Dropping it requests the release.
#[derive(Debug)]
pub(super) struct External(Arc<Shared>);

struct Shared {
    progress: Progress,
    release_requested: Notify,
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
    /// A forked child has no keeper, and may have inherited locked mutexes.
    home: Home,
}

impl LockKeeper {
    /// Reads the clock that strong mode uses for deadlines. It is monotonic, and it also
    /// advances while the host is suspended.
    #[must_use]
    pub fn now() -> Duration {
        Duration::from_nanos(BootTime::now().as_nanos())
    }

    /// Moves the guard's deadline after a renewal. Returns `false`, and has no effect, if the
    /// previous deadline has passed.
    #[must_use]
    pub fn extend(&self, deadline: Duration) -> bool {
        if self.shared.is_held() {
            self.shared.progress.report(LockEvent::Held(self.token, deadline));
        }
        self.shared.is_held()
    }

    /// Waits until the guard is released or dropped. This completes only once, and is cancel safe.
    pub async fn release_requested(&self) {
        self.shared.release_requested.notified().await;
    }

    /// Ends the hold, and sets the result of [`LockGuard::release`](super::LockGuard::release).
    /// Pass `Ok` for a lock that was lost.
    pub fn end(self, result: Result<(), Error>) {
        self.shared.progress.report(LockEvent::Released(result));
    }
}

impl Drop for LockKeeper {
    fn drop(&mut self) {
        let outage = Outage::new("the task that renewed the lock has ended");
        self.shared.progress.report(LockEvent::Released(Err(Error::Indeterminate(outage))));
    }
}

impl External {
    pub(super) fn new(
        token: u64,
        deadline: Duration,
        clock: Box<dyn Fn() -> Duration + Send + Sync>,
    ) -> (Self, LockKeeper) {
        let progress = Progress::default();
        progress.report(LockEvent::Held(token, deadline));
        let (release_requested, home) = (Notify::new(), Home::here());
        let shared = Arc::new(Shared { progress, release_requested, clock, home });
        (Self(Arc::clone(&shared)), LockKeeper { shared, token })
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.0.progress
    }

    pub(super) fn is_held(&self) -> bool {
        self.0.is_held()
    }

    pub(super) async fn release(self) -> Result<(), Error> {
        let shared = Arc::clone(&self.0);
        drop(self);
        if !shared.home.is_here() {
            return Err(Error::Stopped);
        }
        match shared.progress.wait(|state| state.end.clone()).await {
            LockEvent::Released(result) => result,
            _ => Ok(()),
        }
    }
}

impl Drop for External {
    fn drop(&mut self) {
        if self.0.home.is_here() {
            self.0.release_requested.notify_one();
        }
    }
}

impl Shared {
    fn is_held(&self) -> bool {
        self.home.is_here() && self.progress.is_held((self.clock)())
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("progress", &self.progress).finish_non_exhaustive()
    }
}
