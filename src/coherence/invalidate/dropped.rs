//! Completes an invalidation that the application dropped unfinished.
//!
//! `Drop` can neither await queue capacity nor return an error, so it falls back in steps: the
//! normal queue, the queue's reserve, and then one flush of the whole namespace, which covers any
//! number of dropped invalidations.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use super::Invalidate;
use super::request::Request;
use crate::coherence::error::PublishError;
use crate::coherence::publishing::Portion;

/// What dropping a request does.
pub(super) enum OnDrop {
    Publish,
    PublishUnless(Refusal),
    /// The caller has the result, or has opted out.
    Nothing,
}

/// Set by a call that wraps an invalidation when it tells its caller that nothing was published.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusal(Arc<AtomicBool>);

impl Refusal {
    pub(crate) fn set(&self) {
        // Relaxed: the wrapping call owns the request, and ownership orders this before the drop.
        self.0.store(true, Relaxed);
    }

    /// Sets the flag if `check` failed, and clears it otherwise: the caller may have relaxed its
    /// requirements after an earlier failure.
    pub(crate) fn follow<T, E>(&self, check: Result<T, E>) -> Result<T, E> {
        self.0.store(check.is_err(), Relaxed);
        check
    }
}

impl OnDrop {
    pub(super) fn refusal(&mut self) -> Refusal {
        let refusal = Refusal::default();
        if !matches!(self, Self::Nothing) {
            *self = Self::PublishUnless(refusal.clone());
        }
        refusal
    }
}

impl Drop for Request<'_> {
    #[inline]
    fn drop(&mut self) {
        match &self.on_drop {
            OnDrop::Nothing => {}
            OnDrop::PublishUnless(refusal) if refusal.0.load(Relaxed) => {}
            OnDrop::Publish | OnDrop::PublishUnless(_) => self.complete(),
        }
    }
}

impl Request<'_> {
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
        let flushed = self.target.within(|space, cache| {
            if let Some(cache) = cache {
                cache.apply_text(false, RecordKind::Namespace, &[]);
            }
            self.target.publisher.push_flush(space.broad_record(RecordKind::Namespace, None))
        });
        match flushed {
            Err(PublishError::Backpressure) => Invalidate::all(self.target).blocking(),
            result => result,
        }
    }
}
