//! A feed of the invalidations and messages that this peer applies.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! use weft::watch::{WatchEvent, WatchFilter};
//!
//! let mut watch = mesh.watch(WatchFilter::namespace("users")).await;
//! mesh.invalidate("users", "42").await?;
//! assert!(matches!(watch.next().await, Some(WatchEvent::Applied(_))));
//! # Ok(()) }
//! ```
//!
//! A [`Watch`] delivers each peer's records in order, reports any that it missed, and can resume
//! from a [`Cursor`]. A [`BatchWatch`] costs less, but neither orders nor resumes.

// The event loop broadcasts batches on one bounded channel, which each watcher reads at its own
// pace. A separate thread wakes waiting watchers (`notifier`). Each watcher restores sequence
// order itself (`sequencer`). When it falls behind, resumes from a cursor or sees a gap, it
// requests the missing records from the repair log (`page`). Idle and stalled watchers therefore
// add no work to the event loop, and a lagging watcher learns exactly which records it missed.

mod cursor;
mod event;
mod filter;
mod flushes;
mod internal;
mod notifier;
mod page;
mod retired;
mod sequencer;
mod topic;
mod unpack;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[cfg(feature = "regions")]
use futures_util::FutureExt as _;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{broadcast, oneshot};
use weft_cache::sync::woken;
use weft_proto::id::KeyHasher;

pub use self::cursor::{Cursor, InvalidCursor};
pub use self::event::{
    Applied, AppliedBatch, AppliedRun, FlushCause, Flushed, FlushedNamespace, RecordKind,
    WatchBatch, WatchEvent,
};
pub(crate) use self::filter::CANARY_NAMESPACE;
pub use self::filter::WatchFilter;
pub(crate) use self::flushes::FlushHistory;
use self::notifier::Notifier;
pub(crate) use self::page::{Page, PageRequest, read_page};
#[cfg(feature = "regions")]
pub(crate) use self::sequencer::Chunk;
pub(crate) use self::sequencer::Sequencer;
pub use self::topic::InvalidTopic;
pub(crate) use self::unpack::Unpacker;

/// A watcher's page request and the channel for its response.
pub(crate) type PendingRequest = (PageRequest, oneshot::Sender<Page>);

/// State shared between the event loop and all watchers.
pub(crate) struct Channel {
    /// Live batches. `None` signals that the peer has left the mesh. Watchers never wait on this
    /// channel directly; the notifier wakes them.
    batches: broadcast::Sender<Option<WatchBatch>>,
    notifier: Notifier,
    /// Pending page requests, or `None` once the event loop has stopped. Each watcher has at most
    /// one request in flight, which bounds the queue.
    requests: Mutex<Option<VecDeque<PendingRequest>>>,
    /// Wakes the event loop.
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Channel {
    /// Creates a channel on which watchers can lag by `capacity` batches before they must read the
    /// log.
    pub(crate) fn new(capacity: usize, wake: Box<dyn Fn() + Send + Sync>) -> Self {
        let requests = Mutex::new(Some(VecDeque::new()));
        let (batches, notifier) = (broadcast::channel(capacity).0, Notifier::new());
        Self { batches, notifier, requests, wake }
    }

    /// Makes the event loop wake watchers itself if `is_inline`, as the simulator needs.
    pub(crate) const fn waking_inline(mut self, is_inline: bool) -> Self {
        self.notifier.is_inline = is_inline;
        self
    }

    /// Returns the number of watchers.
    pub(crate) fn watchers(&self) -> usize {
        self.batches.receiver_count()
    }

    /// Sends a batch to all watchers. The cost is independent of their number and of their wakers.
    pub(crate) fn broadcast(&self, batch: WatchBatch) {
        // Sending fails only if there are no watchers.
        let _ = self.batches.send(Some(batch));
        self.notifier.notify();
    }

    /// Makes every [`Watch`] request a page, which brings its cursor up to date.
    pub(crate) fn prompt(&self) {
        self.broadcast(WatchBatch::Lagged(0));
    }

    /// Dequeues up to `limit` requests, oldest first. Called by the event loop.
    pub(crate) fn take_requests(&self, limit: usize) -> Vec<PendingRequest> {
        let mut requests = self.requests();
        requests
            .as_mut()
            .map_or_else(Vec::new, |queue| queue.drain(..queue.len().min(limit)).collect())
    }

    /// Sends a page to a watcher. Like [`broadcast`](Self::broadcast), it leaves waking to the
    /// notifier.
    pub(crate) fn respond(&self, watcher: oneshot::Sender<Page>, page: Page) {
        self.notifier.respond([(watcher, Some(page))]);
    }

    /// Closes the channel when the event loop stops. Notifies all watchers and fails pending
    /// requests.
    pub(crate) fn close(&self) {
        // Close the queue first, so that later subscribers see that the channel is closed.
        let pending = self.requests().take();
        self.notifier.respond(pending.into_iter().flatten().map(|(_, watcher)| (watcher, None)));
        let _ = self.batches.send(None);
        self.notifier.notify();
    }

    /// Queues a page request. The returned receiver fails once the event loop has stopped.
    fn request_page(&self, request: PageRequest) -> oneshot::Receiver<Page> {
        let (sender, response) = oneshot::channel();
        let mut requests = self.requests();
        if let Some(requests) = &mut *requests {
            requests.push_back((request, sender));
        }
        drop(requests);
        (self.wake)();
        response
    }

    fn requests(&self) -> MutexGuard<'_, Option<VecDeque<PendingRequest>>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A subscription to the live batches of a [`Channel`].
struct Subscription {
    receiver: broadcast::Receiver<Option<WatchBatch>>,
    channel: Arc<Channel>,
}

impl Subscription {
    /// Subscribes to future batches. Returns `None` if the event loop has stopped.
    fn subscribe(channel: Arc<Channel>) -> Option<Self> {
        let receiver = channel.batches.subscribe();
        let is_open = channel.requests().is_some();
        is_open.then_some(Self { receiver, channel })
    }

    /// Returns the next batch without waiting, or `Some(None)` if the channel is closed.
    fn try_next(&mut self) -> Option<Option<WatchBatch>> {
        try_receive(&mut self.receiver)
    }

    async fn next(&mut self) -> Option<WatchBatch> {
        loop {
            if let Some(batch) = try_receive(&mut self.receiver) {
                return batch;
            }
            let notified = self.channel.notifier.listen();
            if let Some(batch) = try_receive(&mut self.receiver) {
                return batch;
            }
            woken(notified).await;
        }
    }
}

/// Returns `true` for the broadcast of [`Channel::prompt`].
const fn is_prompt(batch: &WatchBatch) -> bool {
    matches!(batch, WatchBatch::Lagged(0))
}

fn try_receive(
    receiver: &mut broadcast::Receiver<Option<WatchBatch>>,
) -> Option<Option<WatchBatch>> {
    match receiver.try_recv() {
        Ok(batch) => Some(batch),
        Err(TryRecvError::Lagged(missed)) => Some(Some(WatchBatch::Lagged(missed))),
        Err(TryRecvError::Closed) => Some(None),
        Err(TryRecvError::Empty) => None,
    }
}

/// An unfiltered subscription to batches of records, for following high record rates cheaply.
///
/// Created by [`Mesh::watch_batches`](crate::Mesh::watch_batches). Batches arrive in the order in
/// which they were applied, which can differ from sequence order, and skip the sequence numbers of
/// [intents](crate::Write#intents). A reader that falls more than
/// [`watch_capacity`](crate::MeshBuilder::watch_capacity) batches behind misses some and receives
/// [`WatchBatch::Lagged`]. Use [`Watch`] for ordering, filtering and resumption.
pub struct BatchWatch {
    /// `None` once the peer has left the mesh.
    batches: Option<Subscription>,
    /// The rest of one batch that had intents between its other records.
    parts: VecDeque<WatchBatch>,
    hides_intents: bool,
    _membership: Option<Arc<dyn Send + Sync>>,
}

impl BatchWatch {
    pub(crate) fn new(channel: Option<Arc<Channel>>) -> Self {
        let batches = channel.and_then(Subscription::subscribe);
        Self { batches, parts: VecDeque::new(), hides_intents: true, _membership: None }
    }

    /// Includes the records of intents, for a reader that accounts for every sequence number. They
    /// belong to no [run](AppliedBatch::runs).
    #[must_use]
    pub const fn with_intents(mut self) -> Self {
        self.hides_intents = false;
        self
    }

    /// Makes this subscription keep the peer in the mesh.
    pub(crate) fn with_membership(self, membership: Option<Arc<dyn Send + Sync>>) -> Self {
        Self { _membership: membership, ..self }
    }

    /// Returns the next batch if one is ready, without registering a waker.
    #[cfg(feature = "regions")]
    pub(crate) fn try_next(&mut self) -> Option<WatchBatch> {
        std::iter::from_fn(|| self.batches.as_mut()?.try_next()?).find(|it| !is_prompt(it))
    }

    /// Waits for the next batch. Returns `None` once the peer has left the mesh.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<WatchBatch> {
        while self.parts.is_empty() {
            match self.batches.as_mut()?.next().await {
                None => self.batches = None,
                Some(batch) if is_prompt(&batch) => {}
                Some(WatchBatch::Applied(batch)) if self.hides_intents && batch.has_intents() => {
                    self.parts
                        .extend(batch.without_intents().map(Arc::new).map(WatchBatch::Applied));
                }
                batch => return batch,
            }
        }
        self.parts.pop_front()
    }
}

/// An ordered, resumable subscription to the records that a peer applies.
///
/// Created by [`Mesh::watch`](crate::Mesh::watch). Records from one origin (publishing process)
/// arrive in sequence order without duplicates, and any that cannot be delivered are reported as
/// [`WatchEvent::Lagged`]. Records that follow a lost one are therefore delayed until it has been
/// repaired or declared unrecoverable. There is no ordering between different origins.
///
/// A watch keeps its peer in the mesh until it is dropped or [`leave`](crate::Mesh::leave) is
/// called.
///
/// # Examples
///
/// ```no_run
/// use weft::{WatchEvent, WatchFilter};
///
/// # async fn example(mesh: &weft::Mesh) {
/// let mut watch = mesh.watch(WatchFilter::namespace("users")).await;
/// while let Some(event) = watch.next().await {
///     match event {
///         WatchEvent::Applied(record) => println!("{:?} from {}", record.kind, record.origin),
///         _ => println!("records were missed; assume that anything may have changed"),
///     }
/// }
/// # }
/// ```
#[doc(alias("subscription", "change_feed"))]
pub struct Watch {
    sequencer: Sequencer,
    /// `None` once the peer has left the mesh.
    source: Option<Source>,
    _membership: Option<Arc<dyn Send + Sync>>,
}

/// A watcher's connection to the event loop.
struct Source {
    batches: Subscription,
    /// The response to the page request in flight, if any.
    response: Option<oneshot::Receiver<Page>>,
}

impl Watch {
    /// Creates a watch, and waits for the event loop to establish its starting position.
    pub(crate) async fn start(
        channel: Option<Arc<Channel>>,
        filter: WatchFilter,
        hasher: &KeyHasher,
    ) -> Self {
        // Subscribe before the first request. Batches in between then arrive twice and are
        // deduplicated, rather than being missed.
        let batches = channel.and_then(Subscription::subscribe);
        let source = batches.map(|batches| Source { batches, response: None });
        let mut watch =
            Self { sequencer: Sequencer::new(filter, hasher), source, _membership: None };
        // The first step sends the request, and the second receives the response.
        watch.step().await;
        watch.step().await;
        watch
    }

    /// Makes this subscription keep the peer in the mesh.
    pub(crate) fn with_membership(self, membership: Option<Arc<dyn Send + Sync>>) -> Self {
        Self { _membership: membership, ..self }
    }

    /// Waits for the next event that matches the filter.
    ///
    /// Returns `None` once the peer has left the mesh. To receive the remaining events, resume from
    /// the [`cursor`](Self::cursor) on another peer.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<WatchEvent> {
        loop {
            if let Some(event) = self.sequencer.next() {
                return Some(event);
            }
            self.source.as_ref()?;
            self.step().await;
        }
    }

    /// Returns the position just after the last event that [`next`](Self::next) returned.
    ///
    /// Returns `None` if the peer left the mesh before the watch started.
    #[must_use]
    pub fn cursor(&self) -> Option<&Cursor> {
        self.sequencer.cursor()
    }

    /// Returns the number of key invalidations that [`WatchFilter::named_only`] has omitted.
    ///
    /// Any of them may have affected a matching key. The count covers the records up to the
    /// [`cursor`](Self::cursor), so it advances only while [`next`](Self::next) is being awaited.
    #[must_use]
    pub const fn unnamed(&self) -> u64 {
        self.sequencer.unnamed()
    }

    /// Returns the next chunk of records if one is ready.
    #[cfg(feature = "regions")]
    pub(crate) fn try_next_chunk(&mut self) -> Option<Chunk> {
        loop {
            if let Some(chunk) = self.sequencer.next_chunk() {
                return Some(chunk);
            }
            self.source.as_ref()?;
            self.step().now_or_never()?;
        }
    }

    /// See [`Sequencer::catch_up`].
    #[cfg(feature = "regions")]
    pub(crate) const fn catch_up(&mut self) -> usize {
        self.sequencer.catch_up()
    }

    /// See [`Sequencer::caught_up`].
    #[cfg(feature = "regions")]
    pub(crate) const fn caught_up(&self) -> usize {
        self.sequencer.caught_up()
    }

    /// Returns `true` if the watch has passed over a forgotten stream without an event.
    #[cfg(feature = "regions")]
    pub(crate) const fn omits_streams(&self) -> bool {
        self.sequencer.omits_streams
    }

    /// Returns `true` if the repair log may have records that this watch has not read yet.
    ///
    /// A watch that resumed from a cursor has caught up when this is `false` and
    /// [`next`](Self::next) has no event ready.
    #[must_use]
    pub const fn is_behind(&self) -> bool {
        self.sequencer.is_behind()
    }

    /// Waits until a chunk may be ready. Returns `false` once the peer has left the mesh.
    #[cfg(feature = "regions")]
    pub(crate) async fn changed(&mut self) -> bool {
        self.step().await;
        self.source.is_some()
    }

    /// Performs one step: receives a page, receives a live batch, or sends a page request.
    async fn step(&mut self) {
        let Some(source) = &mut self.source else { return };
        if !source.step(&mut self.sequencer).await {
            self.source = None;
        }
    }
}

impl Source {
    /// Performs one step. Returns `false` once the peer has left the mesh.
    async fn step(&mut self, sequencer: &mut Sequencer) -> bool {
        if let Some(response) = &mut self.response {
            let Ok(page) = woken(response).await else { return false };
            self.response = None;
            sequencer.handle_page(page);
            return true;
        }
        let next = if sequencer.is_behind() { None } else { self.batches.try_next() };
        let next = match next {
            Some(next) => next,
            None => {
                if let Some(request) = sequencer.poll_request() {
                    self.response = Some(self.batches.channel.request_page(request));
                    return true;
                }
                self.batches.next().await
            }
        };
        next.map(|batch| sequencer.handle_broadcast(batch)).is_some()
    }
}

impl fmt::Debug for BatchWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchWatch").finish_non_exhaustive()
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("cursor", &self.cursor()).finish_non_exhaustive()
    }
}
