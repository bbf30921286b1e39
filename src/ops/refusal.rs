//! Cancellation flag shared by an invalidation and the call that wraps it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::types::PublishError;

/// Links an invalidation to a call that wraps it, such as a wait for acknowledgements.
///
/// The wrapper sets it when it tells its caller that publishing failed, so that dropping the
/// invalidation publishes nothing more.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusal(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    is_refused: AtomicBool,
    /// Once the invalidation has had an effect, the error that describes it.
    effect: Mutex<Option<PublishError>>,
}

impl Refusal {
    pub(crate) fn set(&self) {
        // Relaxed: the wrapping call owns the request, and ownership orders this before the drop.
        self.0.is_refused.store(true, Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.is_refused.load(Relaxed)
    }

    /// Sets the flag if `check` failed, and clears it otherwise: the caller may have relaxed its
    /// requirements after an earlier failure.
    pub(crate) fn set_if_err<T, E>(&self, check: Result<T, E>) -> Result<T, E> {
        self.0.is_refused.store(check.is_err(), Relaxed);
        check
    }

    /// Sets the flag after a timeout, and returns the error that says how much was published.
    pub(crate) fn time_out(&self) -> PublishError {
        self.set();
        self.effect().clone().unwrap_or(PublishError::Backpressure)
    }

    pub(super) fn effect(&self) -> MutexGuard<'_, Option<PublishError>> {
        self.0.effect.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
