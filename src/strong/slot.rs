//! Passes the result of one call from the service to its future.
//!
//! Unlike tokio's `oneshot`, a slot does not use a task's cooperative budget, so a simulation can
//! poll any number of calls without yielding.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use weft_cache::sync::contained;
use weft_strong::Error;

/// The receiving end.
pub(super) struct Slot<T> {
    result: Mutex<Option<Result<T, Error>>>,
    waker: AtomicWaker,
}

/// The sending end. Dropping it unused sends [`Error::Stopped`].
pub(super) struct Sender<T>(Option<Arc<Slot<T>>>);

impl<T> Slot<T> {
    pub(super) fn new() -> (Sender<T>, Arc<Self>) {
        let slot = Arc::new(Self { result: Mutex::new(None), waker: AtomicWaker::new() });
        (Sender(Some(Arc::clone(&slot))), slot)
    }

    pub(super) fn set(&self, result: Result<T, Error>) {
        *self.result() = Some(result);
        self.waker.wake();
    }

    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<Result<T, Error>> {
        if let Some(result) = self.result().take() {
            return Poll::Ready(result);
        }
        self.waker.register(&contained(context.waker()));
        self.result().take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Forgets the waker, so that an abandoned call does not wake its task.
    pub(super) fn abandon(&self) {
        self.waker.take();
    }

    fn result(&self) -> MutexGuard<'_, Option<Result<T, Error>>> {
        self.result.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Sender<T> {
    pub(super) fn send(mut self, result: Result<T, Error>) {
        if let Some(slot) = self.0.take() {
            slot.set(result);
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if let Some(slot) = self.0.take() {
            slot.set(Err(Error::Stopped));
        }
    }
}
