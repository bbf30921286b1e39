//! The moment at which a load begins to read its source, if it first waits for something else.

use std::sync::Arc;

use super::deadlock::LoadId;
use crate::sync::{Mutex, MutexGuard, PoisonError};

/// Lets a load answer every caller that arrives before it reads its source.
///
/// Without this, each invalidation of a key would add a load to the queue for a slot. Storing the
/// value is still fenced by the start of the load, so it cannot replace a later write.
#[derive(Clone, Default)]
pub struct Onset(Arc<Mutex<Phase>>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Unknown,
    Queued,
    Reading(LoadId),
}

impl Onset {
    /// Promises that the load reads nothing, not even the cache, before [`begin`](Self::begin).
    pub fn postpone(&self) {
        *self.lock() = Phase::Queued;
    }

    /// Records that the load is about to read.
    pub fn begin(&self) {
        // Taken under the lock, the ID exceeds that of every caller that saw the load queued.
        let mut phase = self.lock();
        *phase = Phase::Reading(LoadId::new());
    }

    pub(super) fn is_queued(&self) -> bool {
        *self.lock() == Phase::Queued
    }

    pub(super) fn id(&self) -> Option<LoadId> {
        if let Phase::Reading(id) = *self.lock() { Some(id) } else { None }
    }

    fn lock(&self) -> MutexGuard<'_, Phase> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
