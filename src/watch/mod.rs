//! Change feed of the records that this peer applies or publishes, ordered per origin.
//!
//! The event loop broadcasts batches on one bounded channel, which each watcher reads at its own
//! pace. A separate thread wakes waiting watchers ([`notifier`]). Each watcher restores sequence
//! order itself ([`sequencer`]). When it falls behind, resumes from a cursor or sees a gap, it
//! requests the missing records from the repair log ([`page`]). Idle and stalled watchers therefore
//! add no work to the event loop, and a lagging watcher learns exactly which records it missed.

mod cursor;
mod event;
mod filter;
mod flushes;
mod notifier;
mod page;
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
pub use self::filter::WatchFilter;
pub(crate) use self::flushes::Flushes;
use self::notifier::Notifier;
pub(crate) use self::page::{Page, Question, read};
pub(crate) use self::sequencer::Order;
#[cfg(feature = "regions")]
pub(crate) use self::sequencer::Part;
pub use self::topic::InvalidTopic;
pub(crate) use self::unpack::Unpacker;

/// A watcher's page request and the channel for its response.
pub(crate) type Asked = (Question, oneshot::Sender<Page>);

/// State shared between the event loop and all watchers.
pub(crate) struct Channel {
    /// Live batches. `None` signals that the peer has left the mesh. Watchers never wait on this
    /// channel directly; the notifier wakes them.
    batches: broadcast::Sender<Option<WatchBatch>>,
    notifier: Notifier,
    /// Pending page requests, or `None` once the event loop has stopped. Each watcher has at most
    /// one request in flight, which bounds the queue.
    questions: Mutex<Option<VecDeque<Asked>>>,
    /// Wakes the event loop.
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Channel {
    /// Creates a channel on which watchers can lag by `capacity` batches before they must read the
    /// log.
    pub(crate) fn new(batches: usize, wake: Box<dyn Fn() + Send + Sync>) -> Self {
        let questions = Mutex::new(Some(VecDeque::new()));
        let (batches, notifier) = (broadcast::channel(batches).0, Notifier::new());
        Self { batches, notifier, questions, wake }
    }

    /// Returns the number of watchers.
    pub(crate) fn watchers(&self) -> usize {
        self.batches.receiver_count()
    }

    /// Sends a batch to all watchers. The cost is independent of their number and of their wakers.
    pub(crate) fn tell(&self, batch: WatchBatch) {
        // Sending fails only if there are no watchers.
        let _ = self.batches.send(Some(batch));
        self.notifier.notify();
    }

    /// Dequeues up to `limit` requests, oldest first. Called by the event loop.
    pub(crate) fn take(&self, most: usize) -> Vec<Asked> {
        let mut questions = self.questions();
        questions.as_mut().map_or_else(Vec::new, |all| all.drain(..all.len().min(most)).collect())
    }

    /// Sends a page to a watcher. Like [`broadcast`](Self::broadcast), it leaves waking to the
    /// notifier.
    pub(crate) fn answer(&self, watcher: oneshot::Sender<Page>, page: Page) {
        self.notifier.answer([(watcher, Some(page))]);
    }

    /// Closes the channel when the event loop stops. Notifies all watchers and fails pending
    /// requests.
    pub(crate) fn end(&self) {
        // Close the queue first, so that later subscribers see that the channel is closed.
        let unanswered = self.questions().take();
        self.notifier.answer(unanswered.into_iter().flatten().map(|(_, watcher)| (watcher, None)));
        let _ = self.batches.send(None);
        self.notifier.notify();
    }

    /// Queues a page request. The returned receiver fails once the event loop has stopped.
    fn ask(&self, question: Question) -> oneshot::Receiver<Page> {
        let (sender, answer) = oneshot::channel();
        let mut questions = self.questions();
        if let Some(questions) = &mut *questions {
            questions.push_back((question, sender));
        }
        drop(questions);
        (self.wake)();
        answer
    }

    fn questions(&self) -> MutexGuard<'_, Option<VecDeque<Asked>>> {
        self.questions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A subscription to the live batches of a [`Channel`].
struct Batches {
    told: broadcast::Receiver<Option<WatchBatch>>,
    channel: Arc<Channel>,
}

impl Batches {
    /// Subscribes to future batches. Returns `None` if the event loop has stopped.
    fn subscribe(channel: Arc<Channel>) -> Option<Self> {
        let told = channel.batches.subscribe();
        let is_open = channel.questions().is_some();
        is_open.then_some(Self { told, channel })
    }

    /// Returns the next batch without waiting, or `Some(None)` if the channel is closed.
    fn try_next(&mut self) -> Option<Option<WatchBatch>> {
        receive(&mut self.told)
    }

    async fn next(&mut self) -> Option<WatchBatch> {
        loop {
            if let Some(told) = receive(&mut self.told) {
                return told;
            }
            let notified = self.channel.notifier.listen();
            if let Some(told) = receive(&mut self.told) {
                return told;
            }
            woken(notified).await;
        }
    }
}

fn receive(told: &mut broadcast::Receiver<Option<WatchBatch>>) -> Option<Option<WatchBatch>> {
    match told.try_recv() {
        Ok(told) => Some(told),
        Err(TryRecvError::Lagged(missed)) => Some(Some(WatchBatch::Lagged(missed))),
        Err(TryRecvError::Closed) => Some(None),
        Err(TryRecvError::Empty) => None,
    }
}

/// An unfiltered subscription to batches of records, for following high record rates cheaply.
///
/// Created by [`Mesh::watch_batches`](crate::Mesh::watch_batches). Batches arrive in the order in
/// which they were applied, which can differ from sequence order. A reader that falls more than
/// [`watch_capacity`](crate::MeshBuilder::watch_capacity) batches behind misses some and receives
/// [`WatchBatch::Lagged`]. Use [`Watch`] for ordering, filtering and resumption.
pub struct BatchWatch {
    /// `None` once the peer has left the mesh.
    batches: Option<Batches>,
    _membership: Option<Arc<dyn Send + Sync>>,
}

impl BatchWatch {
    pub(crate) fn new(channel: Option<Arc<Channel>>) -> Self {
        Self { batches: channel.and_then(Batches::subscribe), _membership: None }
    }

    /// Makes this subscription keep the peer in the mesh.
    pub(crate) fn with_membership(self, membership: Option<Arc<dyn Send + Sync>>) -> Self {
        Self { _membership: membership, ..self }
    }

    /// Returns the next batch if one is ready, without registering a waker.
    #[cfg(feature = "regions")]
    pub(crate) fn try_next(&mut self) -> Option<WatchBatch> {
        self.batches.as_mut()?.try_next()?
    }

    /// Waits for the next batch. Returns `None` once the peer has left the mesh.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<WatchBatch> {
        let told = self.batches.as_mut()?.next().await;
        if told.is_none() {
            self.batches = None;
        }
        told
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
    order: Order,
    /// `None` once the peer has left the mesh.
    source: Option<Source>,
    _membership: Option<Arc<dyn Send + Sync>>,
}

/// A watcher's connection to the event loop.
struct Source {
    batches: Batches,
    /// The response to the page request in flight, if any.
    asked: Option<oneshot::Receiver<Page>>,
}

impl Watch {
    /// Creates a watch, and waits for the event loop to establish its starting position.
    pub(crate) async fn begin(
        channel: Option<Arc<Channel>>,
        filter: WatchFilter,
        hasher: &KeyHasher,
    ) -> Self {
        // Subscribe before the first request. Batches in between then arrive twice and are
        // deduplicated, rather than being missed.
        let batches = channel.and_then(Batches::subscribe);
        let source = batches.map(|batches| Source { batches, asked: None });
        let mut watch = Self { order: Order::new(filter, hasher), source, _membership: None };
        // The first step sends the request, and the second receives the response.
        watch.go_on().await;
        watch.go_on().await;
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
            if let Some(event) = self.order.next() {
                return Some(event);
            }
            self.source.as_ref()?;
            self.go_on().await;
        }
    }

    /// Returns the position just after the last event that [`next`](Self::next) returned.
    ///
    /// Returns `None` in a standalone mesh, or if the peer left the mesh before the watch started.
    #[must_use]
    pub fn cursor(&self) -> Option<&Cursor> {
        self.order.cursor()
    }

    /// Returns the next chunk of records if one is ready.
    #[cfg(feature = "regions")]
    pub(crate) fn try_part(&mut self) -> Option<Part> {
        loop {
            if let Some(part) = self.order.next_part() {
                return Some(part);
            }
            self.source.as_ref()?;
            self.go_on().now_or_never()?;
        }
    }

    /// See [`Sequencer::catch_up`].
    #[cfg(feature = "regions")]
    pub(crate) const fn catch_up(&mut self) -> usize {
        self.order.catch_up()
    }

    /// See [`Sequencer::caught_up`].
    #[cfg(feature = "regions")]
    pub(crate) const fn caught_up(&self) -> usize {
        self.order.caught_up()
    }

    /// Returns `true` if the log may have records that this watch has not read yet.
    #[cfg(feature = "regions")]
    pub(crate) const fn is_reading_on(&self) -> bool {
        self.order.is_behind()
    }

    /// Waits until a chunk may be ready. Returns `false` once the peer has left the mesh.
    #[cfg(feature = "regions")]
    pub(crate) async fn changed(&mut self) -> bool {
        self.go_on().await;
        self.source.is_some()
    }

    /// Performs one step: receives a page, receives a live batch, or sends a page request.
    async fn go_on(&mut self) {
        let Some(source) = &mut self.source else { return };
        if !source.go_on(&mut self.order).await {
            self.source = None;
        }
    }
}

impl Source {
    /// Performs one step. Returns `false` once the peer has left the mesh.
    async fn go_on(&mut self, order: &mut Order) -> bool {
        if let Some(asked) = &mut self.asked {
            let Ok(page) = woken(asked).await else { return false };
            self.asked = None;
            order.answer(page);
            return true;
        }
        let told = if order.is_behind() { None } else { self.batches.try_next() };
        let told = match told {
            Some(told) => told,
            None => {
                if let Some(question) = order.question() {
                    self.asked = Some(self.batches.channel.ask(question));
                    return true;
                }
                self.batches.next().await
            }
        };
        told.map(|batch| order.take(batch)).is_some()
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
