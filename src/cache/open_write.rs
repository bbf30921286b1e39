//! What every write does between its beginning and its end, whether it has one key or several.

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use weft_cache::Ticket;
use weft_proto::id::KeyHash;
use weft_proto::wire::note::{Note, Priority};

use super::Shared;
use super::confirm::{Confirmation, Unconfirmed};
use super::counted::OperationHandle;
use super::tiering::Admitted;
use super::written::Written;
use crate::mailbox::Intent;
use crate::publish::{Outgoing, WriteSlot};
use crate::registry::{Ending, Listed, OwnedChangeGuard};
use crate::trace::{self, Span};
use crate::types::PublishError;

/// The keys of a write.
pub(super) trait Keys<V: Clone + Send + Sync + 'static>: Send + Sync + 'static {
    /// Returns each key's hash and its place among the cache's open writes.
    fn listed(&self) -> impl Iterator<Item = (KeyHash, Listed)>;
    /// Returns the record that invalidates the keys, without an annotation.
    fn record(&self, shared: &Shared<V>) -> Outgoing;
    /// Adds the regions that receive the record to its annotation.
    fn scoped(&self, shared: &Shared<V>, annotation: Option<Arc<Note>>) -> Option<Arc<Note>>;
    /// Removes the keys from the local cache.
    fn remove(&self, shared: &Shared<V>);
    /// Applies the rest of the record locally once the keys have changed, and queues its repeat.
    fn propagate(&self, shared: &Shared<V>);
}

/// A write in flight. Dropping it leaves its keys [in doubt](crate::Write#dropping).
pub(super) struct OpenWrite<V: Clone + Send + Sync + 'static, K: Keys<V>> {
    pub(super) shared: OperationHandle<V>,
    pub(super) keys: K,
    pub(super) ticket: Ticket,
    /// The tags of the entries that the new values replace.
    pub(super) kept_tags: Box<[u32]>,
    /// The reserved publish queue slots. `None` if the write is not published.
    pub(super) slot: Option<WriteSlot>,
    /// Whether the source may have changed without a record that says so.
    pub(super) is_open: bool,
    pub(super) annotation: Option<Arc<Note>>,
    /// `None` if the cache has no tiers, strategy or guard.
    pub(super) admitted: Option<Box<Admitted>>,
    pub(super) spans: WriteSpans,
    /// Set once the write has tried to publish its intent.
    pub(super) intent: OnceLock<Option<Intent>>,
    /// Tracks the loads of the entries that depend on a cascading key.
    pub(super) guard: Option<u64>,
}

/// The spans of a write. They end when it is dropped, so an exporter cannot delay its record.
pub(super) struct WriteSpans {
    publish: Span,
    /// Lasts until the write is confirmed.
    pub(super) write: Span,
}

impl WriteSpans {
    #[inline]
    pub(super) fn start(
        annotation: &mut Option<Arc<Note>>,
        namespace: &str,
        admitted: Option<&Admitted>,
    ) -> Self {
        let write = Span::write(annotation, namespace);
        if let Some(Admitted { plan, .. }) = admitted {
            write.set("weft.tier", &plan.tier);
            write.set("weft.tier_reason", &plan.reason);
        }
        Self { publish: Span::NONE, write }
    }
}

impl<V: Clone + Send + Sync + 'static, K: Keys<V>> OpenWrite<V, K> {
    /// Returns the record that invalidates the keys, for a use before the write's end.
    pub(super) fn record(&self) -> Outgoing {
        let note = self.keys.scoped(&self.shared, self.annotation.clone());
        Outgoing { note, ..self.keys.record(&self.shared) }
    }

    /// Returns the write's tier and quorum, if it has any and is published.
    #[inline]
    pub(super) fn published_plan(&self) -> Option<&Admitted> {
        self.admitted.as_deref().filter(|_| self.slot.is_some())
    }

    /// Ends the write without a value. Returns the outcome for one that the cache has rejected.
    pub(super) fn invalidate(&mut self) -> Written {
        let _change_guard = OwnedChangeGuard::begin(&self.shared);
        self.keys.remove(&self.shared);
        let is_stopped = self.shared.is_stopped();
        let is_published = self.publish(None, None) && !is_stopped;
        if is_published { Written::Clogged } else { Written::Unpublished }
    }

    /// Ends a write that has not changed the source.
    pub(super) fn cancel(&mut self) {
        self.is_open = false;
        drop(self.intent.take());
        self.keys.listed().for_each(|(hash, listed)| self.shared.discard_loads(hash, listed));
        self.close_guard(Ending::Failed);
    }

    #[inline]
    fn close_guard(&mut self, ending: Ending) {
        if let Some(id) = self.guard.take() {
            self.shared.close_guard(id, ending);
        }
    }

    /// Publishes the change, which must already have been applied locally. `push` is the record
    /// that carries the new value, if any, and `value_bytes` the size of that value if it is known.
    ///
    /// If publishing fails, removes the keys and returns `false`, because the cache would not
    /// receive later invalidations either.
    pub(super) fn publish(
        &mut self,
        push: Option<(KeyHash, Vec<u8>)>,
        value_bytes: Option<usize>,
    ) -> bool {
        self.is_open = false;
        let (shared, keys): (&Shared<V>, _) = (&self.shared, &self.keys);
        // Dropped, and so resolved, after the record is queued.
        let intent = self.intent.take().flatten();
        keys.propagate(shared);
        let mut priority = Priority::Normal;
        if let Some(admitted) = &self.admitted {
            keys.listed().for_each(|(hash, _)| shared.count_write(admitted, hash, value_bytes));
            priority = admitted.plan.priority;
        }
        let Some(slot) = self.slot.take() else { return true };
        let mut record = match push {
            Some((hash, payload)) => shared.namespace.push_record(hash, payload),
            None => keys.record(shared),
        };
        let namespace = shared.namespace.name.as_str();
        self.spans.publish = trace::publishing(&mut self.annotation, namespace, record.kind);
        record.note = keys.scoped(shared, self.annotation.take());
        if priority == Priority::High
            && let Ok(Some(mut slots)) = shared.publisher.try_reserve(1, priority)
        {
            Arc::make_mut(record.note.get_or_insert_default()).priority = priority;
            slots.push(record);
            return true;
        }
        // The resolution wakes the event loop, which then sends both in one packet.
        let is_published =
            if intent.is_some() { slot.push_without_waking(record) } else { slot.push(record) };
        if !is_published {
            keys.remove(shared);
        }
        is_published
    }

    #[cold]
    fn doubt(&mut self) {
        let publisher = self.slot.as_ref().map(|_| &self.shared.publisher);
        let intent = self.intent.take().flatten().map(Intent::doubt);
        self.shared.registry.doubt(self.record(), publisher, intent);
        self.invalidate();
        self.close_guard(Ending::Failed);
    }
}

impl<V: Clone + Send + Sync + 'static, K: Keys<V>> Drop for OpenWrite<V, K> {
    #[inline]
    fn drop(&mut self) {
        if self.is_open {
            self.doubt();
        }
        self.close_guard(Ending::Committed);
        self.keys.listed().for_each(|(hash, listed)| self.shared.open_writes.remove(hash, listed));
    }
}

/// Waits for the `confirmation` of a write that has ended, if it needs one.
#[inline]
pub(super) fn confirmed(
    written: Written,
    confirmation: Option<Confirmation>,
    span: Span,
) -> impl Future<Output = Result<Written, Unconfirmed>> + Send {
    let mut wait = confirmation.map(|confirmation| -> Confirmation {
        Box::pin(async move {
            let closed = Err(Unconfirmed::because(PublishError::Closed));
            let result = if written == Written::Unpublished { closed } else { confirmation.await };
            result.inspect_err(|error| span.fail(error))
        })
    });
    poll_fn(move |context| match &mut wait {
        None => Poll::Ready(Ok(written)),
        Some(wait) => wait.as_mut().poll(context).map_ok(|()| written),
    })
}
