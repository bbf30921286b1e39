//! The beginning of every write: the wait for its queue slots, and its announcement.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use weft_cache::Ticket;
use weft_proto::wire::note::Note;

use super::handle::Cache;
use super::open_write::{Keys, OpenWrite, WriteSpans};
use super::tiering::Admitted;
use crate::bugs::StalenessBug;
use crate::publish::WriteSlot;
use crate::trace;

/// A write that waits for the acknowledgement of its announcement. The mutex is never locked, and
/// only keeps the request `Sync`.
type Announcing<V, K> = Box<Mutex<BoxFuture<'static, OpenWrite<V, K>>>>;

/// The part of a request to begin a write that does not depend on its keys.
pub(super) struct Begin<'a, V: Clone + Send + Sync + 'static, K: Keys<V>> {
    pub(super) cache: &'a Cache<V>,
    pub(super) annotation: Option<Arc<Note>>,
    pub(super) timeout: Option<Duration>,
    /// Kept between attempts, so that the guard and the strategy run once.
    pub(super) admitted: Option<Box<Admitted>>,
    pub(super) announcing: Option<Announcing<V, K>>,
}

impl<'a, V: Clone + Send + Sync + 'static, K: Keys<V>> Begin<'a, V, K> {
    #[inline]
    pub(super) fn new(cache: &'a Cache<V>) -> Self {
        Self { cache, annotation: trace::note(), timeout: None, admitted: None, announcing: None }
    }

    /// Returns the write, whose `ticket` must precede the lookup of its `kept_tags`.
    #[inline(always)]
    pub(super) fn open(
        &mut self,
        keys: K,
        slot: Option<WriteSlot>,
        ticket: Ticket,
        kept_tags: Box<[u32]>,
    ) -> OpenWrite<V, K> {
        let (mut annotation, admitted) = (self.annotation.take(), self.admitted.take());
        let spans = WriteSpans::start(&mut annotation, self.cache.namespace(), admitted.as_deref());
        let (shared, announced_at) = (self.cache.handles.for_operation(), 0.into());
        let is_open = true;
        OpenWrite {
            shared,
            keys,
            ticket,
            kept_tags,
            slot,
            is_open,
            annotation,
            admitted,
            spans,
            announced_at,
        }
    }

    #[inline]
    pub(super) fn announces(&self) -> bool {
        self.cache.announces_writes() && !StalenessBug::BeginsUnannounced.is_injected()
    }

    /// Starts to announce a write that has just begun.
    #[cold]
    pub(super) fn announce(&mut self, mut write: OpenWrite<V, K>) {
        // The source cannot change before the caller has the write.
        write.is_open = false;
        self.announcing = Some(Box::new(Mutex::new(Box::pin(async move {
            // A failure is counted and logged.
            let _ = write.announce().await;
            write.is_open = true;
            write
        }))));
    }

    #[cold]
    pub(super) fn poll_announced(&mut self, context: &mut Context<'_>) -> Poll<OpenWrite<V, K>> {
        let announcing = self.announcing.as_mut().expect("invariant: the write has begun");
        let announcing = announcing.get_mut().unwrap_or_else(PoisonError::into_inner);
        let write = ready!(announcing.as_mut().poll(context));
        self.announcing = None;
        Poll::Ready(write)
    }

    pub(super) fn start_timer(&self) -> Option<oneshot::Receiver<()>> {
        let registry = self.cache.registry();
        Some(registry.mailbox().timer(&registry.time(), self.timeout?))
    }
}
