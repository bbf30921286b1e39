//! Completes an invalidation that the application dropped unfinished.
//!
//! `Drop` can neither await queue capacity nor return an error, so it falls back in steps: the
//! normal queue, the queue's reserve, and then one flush of the whole namespace, which covers any
//! number of dropped invalidations.

use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use super::Invalidate;
use super::request::{Request, Target};
use crate::ops::refusal::Refusal;
use crate::publish::Portion;
use crate::registry::{Ending, Invalidation};
use crate::types::PublishError;

impl Drop for Request<'_> {
    #[inline]
    fn drop(&mut self) {
        let is_refused = || self.refusal.as_ref().is_some_and(Refusal::is_set);
        if self.held.is_some() || self.publishes_on_drop && !is_refused() {
            self.complete();
            self.release(Ending::Failed);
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
        result.map(|()| self.release(Ending::Committed)).map_err(|error| self.fail(error))
    }

    #[cold]
    fn complete(&mut self) {
        if !self.doubt_commit() {
            return;
        }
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
        let flushed = self.with_namespace(|space, cache| {
            if let Some(cache) = cache {
                cache.apply(Invalidation::ALL);
            }
            self.publisher.push_flush(space.broad_record(RecordKind::Namespace, None))
        });
        match flushed {
            Err(PublishError::Backpressure) => Invalidate::all(self).blocking(),
            result => result,
        }
    }
}
