//! Chooses the waiter that starts the next load when one is abandoned or overdue.
//!
//! That is the newest one. If all callers have the same timeout, it has the most time left, while
//! the oldest would be cancelled in turn and the key would never load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Context;

use super::deadlock::LoadId;
use crate::sync::{Mutex, MutexGuard, PanicSafeWaker, PoisonError};

/// The current waiters of a load, by arrival. Those that wait for their turn have a waker.
type Waiters = BTreeMap<LoadId, Option<PanicSafeWaker>>;

#[derive(Clone, Default)]
pub(super) struct Handover(Arc<Mutex<Waiters>>);

/// One waiter's position in a [`Handover`]. Dropping it passes the turn on.
pub(super) struct Candidate {
    handover: Handover,
    id: LoadId,
}

impl Handover {
    pub(super) fn add(&self, id: LoadId) -> Candidate {
        self.lock().entry(id).or_default();
        Candidate { handover: self.clone(), id }
    }

    fn lock(&self) -> MutexGuard<'_, Waiters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Candidate {
    /// Returns `true` if this is the newest waiter, or the load has been restarted. Otherwise the
    /// task is woken when that changes.
    pub(super) fn has_turn(&self, context: &Context<'_>) -> bool {
        let mut waker = Some(PanicSafeWaker::new(context.waker()));
        let mut waiters = self.handover.lock();
        let is_newest = waiters.keys().next_back() == Some(&self.id);
        let Some(slot) = waiters.get_mut(&self.id) else { return true };
        std::mem::swap(slot, &mut waker);
        is_newest
    }

    /// Lets the other waiters join the restarted load.
    pub(super) fn release_others(self) {
        let waiters = std::mem::take(&mut *self.handover.lock());
        waiters.into_values().flatten().for_each(PanicSafeWaker::wake);
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        let mut waiters = self.handover.lock();
        let _dropped_after_unlocking = waiters.remove(&self.id);
        let newest = waiters.values_mut().next_back().and_then(Option::take);
        drop(waiters);
        newest.into_iter().for_each(PanicSafeWaker::wake);
    }
}
