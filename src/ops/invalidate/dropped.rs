//! Completes an invalidation that the application dropped unfinished.
//!
//! `Drop` can neither await queue capacity nor return an error, so it falls back in steps: the
//! normal queue, the queue's reserve, and then one flush of the whole namespace, which covers any
//! number of dropped invalidations.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use super::Invalidate;
use super::request::{Request, Target};
use crate::publish::Portion;
use crate::types::PublishError;

/// Links an invalidation to a call that wraps it, such as a wait for acknowledgements.
///
/// The wrapper sets it when it tells its caller that publishing failed, so that dropping the
/// invalidation publishes nothing more.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusal(Arc<Link>);

#[derive(Debug, Default)]
struct Link {
    is_refused: AtomicBool,
    /// Once the invalidation has had an effect, the error that describes it.
    effect: Mutex<Option<PublishError>>,
}

impl Refusal {
    pub(crate) fn set(&self) {
        // Relaxed: the wrapping call owns the request, and ownership orders this before the drop.
        self.0.is_refused.store(true, Relaxed);
    }

    /// Sets the flag if `check` failed, and clears it otherwise: the caller may have relaxed its
    /// requirements after an earlier failure.
    pub(crate) fn follow<T, E>(&self, check: Result<T, E>) -> Result<T, E> {
        self.0.is_refused.store(check.is_err(), Relaxed);
        check
    }

    /// Sets the flag after a timeout, and returns the error that says how much was published.
    pub(crate) fn time_out(&self) -> PublishError {
        self.set();
        self.effect().clone().unwrap_or(PublishError::Backpressure)
    }

    fn effect(&self) -> MutexGuard<'_, Option<PublishError>> {
        self.0.effect.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Request<'_> {
    #[inline]
    fn drop(&mut self) {
        let is_refused = |refusal: &Refusal| refusal.0.is_refused.load(Relaxed);
        if self.publishes_on_drop && !self.refusal.as_ref().is_some_and(is_refused) {
            self.complete();
        }
    }
}

impl Request<'_> {
    /// Makes one attempt for a caller that retries after [`PublishError::Backpressure`].
    #[inline]
    pub(super) fn advance(&mut self, portion: Portion) -> Result<(), PublishError> {
        let result = self.attempt(portion);
        if let Some(refusal) = &self.refusal {
            *refusal.effect() =
                if result.is_ok() { Some(PublishError::NoToken) } else { self.incomplete() };
        }
        if matches!(result, Err(PublishError::Backpressure)) {
            return result;
        }
        self.publishes_on_drop = false;
        result.map_err(|error| self.incomplete().unwrap_or(error))
    }

    #[cold]
    fn complete(&mut self) {
        let Err(error) = self.publish_without_waiting() else { return };
        if error == PublishError::Closed {
            // No other peer can be reached, but this one must stop serving the old value.
            let _ = self.apply_locally();
        }
        let namespace = self.target.namespace().to_owned();
        crate::log::warn!(
            namespace,
            %error,
            "a dropped invalidation was not published; await it to handle this error"
        );
    }

    fn publish_without_waiting(&mut self) -> Result<(), PublishError> {
        match self.attempt(Portion::Some) {
            Err(PublishError::Backpressure) => {}
            result => return result,
        }
        self.options.set_priority(Priority::Normal);
        self.options.uses_reserve = true;
        match self.attempt(Portion::Some) {
            Err(PublishError::Backpressure) => {}
            result => return result,
        }
        self.target.flush_for_dropped()
    }
}

impl Target<'_> {
    /// Invalidates the whole namespace in place of a dropped call that did not fit in the reserve.
    pub(crate) fn flush_for_dropped(self) -> Result<(), PublishError> {
        let flushed = self.within(|space, cache| {
            if let Some(cache) = cache {
                cache.apply_text(false, RecordKind::Namespace, &[]);
            }
            self.publisher.push_flush(space.broad_record(RecordKind::Namespace, None))
        });
        match flushed {
            Err(PublishError::Backpressure) => Invalidate::all(self).blocking(),
            result => result,
        }
    }
}
