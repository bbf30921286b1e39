//! The beginning of every write: the wait for its queue slots, and for a peer to have its intent.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::oneshot;
use weft_cache::Ticket;
use weft_proto::wire::note::Note;

use super::handle::Cache;
use super::open_write::{Keys, OpenWrite, WriteSpans};
use super::tiering::Admitted;
use crate::ops::{SilentPeers, acknowledged};
use crate::publish::WriteSlot;
use crate::trace;

/// A write that waits for the acknowledgement of its intent.
type Announcing<V, K> = Pin<Box<dyn Future<Output = OpenWrite<V, K>> + Send + Sync>>;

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
        let write = OpenWrite {
            shared: self.cache.handles.for_operation(),
            keys,
            ticket,
            kept_tags,
            slot,
            is_open: true,
            annotation,
            admitted,
            spans,
            intent: OnceLock::new(),
            guard: None,
        };
        if write.needs_intent() {
            write.open_intent();
        }
        write
    }

    /// Returns `false` if blocking for an acknowledgement would stop the peer that must receive it.
    pub(super) fn can_block(&self) -> bool {
        !self.cache.registry().is_simulated()
    }

    /// Takes the write that has just begun, if any, and returns it once a peer has its intent.
    #[inline]
    pub(super) fn poll_announced(
        &mut self,
        begun: Option<OpenWrite<V, K>>,
        context: &mut Context<'_>,
    ) -> Poll<OpenWrite<V, K>> {
        match begun {
            Some(write) if write.intent.get().is_none() => return Poll::Ready(write),
            Some(write) => self.announcing = Some(announcing(write)),
            None => {}
        }
        let announcing = self.announcing.as_mut().expect("invariant: the write has begun");
        let write = ready!(announcing.as_mut().poll(context));
        self.announcing = None;
        Poll::Ready(write)
    }

    pub(super) fn start_timer(&self) -> Option<oneshot::Receiver<()>> {
        let registry = self.cache.registry();
        Some(registry.mailbox().timer(&registry.time(), self.timeout?))
    }
}

fn announcing<V: Clone + Send + Sync + 'static, K: Keys<V>>(
    mut write: OpenWrite<V, K>,
) -> Announcing<V, K> {
    // The source cannot change before the caller has the write.
    write.is_open = false;
    let wait = acknowledged(&write.shared.registry, write.open_intent(), SilentPeers::Skip);
    Box::pin(async move {
        // A failure is counted and logged.
        let _ = wait.await;
        write.is_open = true;
        write
    })
}
