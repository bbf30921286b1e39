//! The state of one lock request, which the service updates and a guard reads.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use weft_cache::sync::woken;
use weft_strong::{Error, LockEvent};

use crate::publish::Membership;

/// The events of a request so far.
#[derive(Debug, Default)]
pub(super) struct State {
    /// The fencing token and the deadline, once the lock is granted.
    pub(super) grant: Option<(u64, Duration)>,
    /// Whether the holder has seen the deadline pass. A later renewal does not reset it.
    pub(super) has_lapsed: bool,
    /// The event that ended the request.
    pub(super) end: Option<LockEvent>,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    state: Mutex<State>,
    changed: Notify,
}

/// The service's end of a [`Progress`]. Dropping it ends the request.
pub(super) struct Reporter {
    pub(super) progress: Arc<Progress>,
    /// Keeps the peer in the mesh until the release is complete, even if the guard was its last
    /// handle.
    pub(super) _membership: Option<Membership>,
}

impl Progress {
    pub(super) fn report(&self, event: LockEvent) {
        let mut state = self.state();
        match event {
            _ if state.end.is_some() => return,
            LockEvent::Held(token, until) => state.grant = Some((token, until)),
            end => state.end = Some(end),
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Returns whether the lock is held at `now`. After `false`, it never returns `true` again.
    pub(super) fn is_held(&self, now: Duration) -> bool {
        let mut state = self.state();
        if state.has_lapsed || state.end.is_some() {
            return false;
        }
        if state.grant.is_some_and(|(_, until)| now < until) {
            return true;
        }
        state.has_lapsed = true;
        drop(state);
        self.changed.notify_waiters();
        false
    }

    /// Waits until `select` returns a value.
    pub(super) async fn wait<T>(&self, select: impl Fn(&State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(selected) = select(&self.state()) {
                return selected;
            }
            woken(changed).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.progress.report(LockEvent::Failed(Error::Stopped));
    }
}
