//! State that a server's handle shares with its thread.

use std::mem;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use weft::Replicated;

use crate::engine::Stats;

/// Both locks are held only to move a value in or out, so neither side waits for the other's work.
#[derive(Default)]
pub(super) struct Shared {
    requests: Mutex<Requests>,
    stats: Mutex<Stats>,
    /// The namespace of each database.
    pub(super) namespaces: OnceLock<Vec<String>>,
}

/// Requests that the thread has not seen yet.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) open: Option<Vec<Replicated<Vec<u8>>>>,
    pub(super) leave: bool,
    /// Stop without handing leadership over.
    pub(super) stop: bool,
}

impl Shared {
    pub(super) fn requests(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn take_requests(&self) -> Requests {
        mem::take(&mut self.requests())
    }

    pub(super) fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
