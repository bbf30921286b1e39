//! Change feed of the records that this peer applies or publishes, ordered per origin.
//!
//! The event loop broadcasts batches on one bounded channel, which each watcher reads at its own
//! pace. A separate thread wakes waiting watchers ([`notifier`]). Each watcher restores sequence
//! order itself ([`sequencer`]). When it falls behind, resumes from a cursor or sees a gap, it requests
//! the missing records from the repair log ([`page`]). Idle and stalled watchers therefore add no
//! work to the event loop, and a lagging watcher learns exactly which records it missed.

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

/// A question of a watcher, and where it waits for the answer.
pub(crate) type Asked = (Question, oneshot::Sender<Page>);

/// What the loop shares with all watchers.
pub(crate) struct Channel {
    /// `None` says that the mesh was left. Nobody waits for it: see the notifier.
    batches: broadcast::Sender<Option<WatchBatch>>,
    notifier: Notifier,
    /// No watcher asks before it was answered, so there is one for each at most; `None` once the loop has
    /// ended.
    questions: Mutex<Option<VecDeque<Asked>>>,
    /// Ends the loop's sleep.
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Channel {
    /// For watchers that may be so many batches behind before they ask for them.
    pub(crate) fn new(batches: usize, wake: Box<dyn Fn() + Send + Sync>) -> Self {
        let questions = Mutex::new(Some(VecDeque::new()));
        let (batches, notifier) = (broadcast::channel(batches).0, Notifier::new());
        Self { batches, notifier, questions, wake }
    }

    /// How many watch.
    pub(crate) fn watchers(&self) -> usize {
        self.batches.receiver_count()
    }

    /// Tells all of them. Takes the same time however many they are, and whatever their wakers do.
    pub(crate) fn tell(&self, batch: WatchBatch) {
        // Without watchers there is nobody to tell.
        let _ = self.batches.send(Some(batch));
        self.notifier.notify();
    }

    /// At most so many questions, the oldest first. For the loop.
    pub(crate) fn take(&self, most: usize) -> Vec<Asked> {
        let mut questions = self.questions();
        questions.as_mut().map_or_else(Vec::new, |all| all.drain(..all.len().min(most)).collect())
    }

    /// Gives a watcher the answer to its question. Takes as long as [`tell`](Self::tell).
    pub(crate) fn answer(&self, watcher: oneshot::Sender<Page>, page: Page) {
        self.notifier.answer([(watcher, Some(page))]);
    }

    /// The loop has ended: watchers are told, and nothing is answered any more.
    pub(crate) fn end(&self) {
        // First: those who subscribe afterwards find it so.
        let unanswered = self.questions().take();
        self.notifier.answer(unanswered.into_iter().flatten().map(|(_, watcher)| (watcher, None)));
        let _ = self.batches.send(None);
        self.notifier.notify();
    }

    /// The answer fails once the loop has ended.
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

/// Where the batches come out.
struct Batches {
    told: broadcast::Receiver<Option<WatchBatch>>,
    channel: Arc<Channel>,
}

impl Batches {
    /// From now on; `None` once the loop has ended.
    fn subscribe(channel: Arc<Channel>) -> Option<Self> {
        let told = channel.batches.subscribe();
        let is_open = channel.questions().is_some();
        is_open.then_some(Self { told, channel })
    }

    /// The next one that is there already: `Some(None)` at the end.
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
    /// `None` once the mesh was left.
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

    /// The next batch, if there is one by now. Nobody is woken for later ones.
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
/// A watch keeps its peer in the mesh until it is dropped or [`leave`](crate::Mesh::leave) is called.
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
    /// `None` once the mesh was left.
    source: Option<Source>,
    _membership: Option<Arc<dyn Send + Sync>>,
}

/// Where a watcher has it from.
struct Source {
    batches: Batches,
    /// A question under way.
    asked: Option<oneshot::Receiver<Page>>,
}

impl Watch {
    /// Begins when the loop has said where.
    pub(crate) async fn begin(
        channel: Option<Arc<Channel>>,
        filter: WatchFilter,
        hasher: &KeyHasher,
    ) -> Self {
        // Before it asks: what comes between the two is told twice, and dropped once.
        let batches = channel.and_then(Batches::subscribe);
        let source = batches.map(|batches| Source { batches, asked: None });
        let mut watch = Self { order: Order::new(filter, hasher), source, _membership: None };
        // It asks, and takes the answer.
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

    /// The next part, if there is one by now.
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

    /// See [`Order::catch_up`].
    #[cfg(feature = "regions")]
    pub(crate) const fn catch_up(&mut self) -> usize {
        self.order.catch_up()
    }

    /// See [`Order::caught_up`].
    #[cfg(feature = "regions")]
    pub(crate) const fn caught_up(&self) -> usize {
        self.order.caught_up()
    }

    /// Whether the log had more than it was told last.
    #[cfg(feature = "regions")]
    pub(crate) const fn is_reading_on(&self) -> bool {
        self.order.is_behind()
    }

    /// Waits until there may be one. Returns false when the mesh was left.
    #[cfg(feature = "regions")]
    pub(crate) async fn changed(&mut self) -> bool {
        self.go_on().await;
        self.source.is_some()
    }

    /// One step: takes an answer, or what the loop told by itself, or asks.
    async fn go_on(&mut self) {
        let Some(source) = &mut self.source else { return };
        if !source.go_on(&mut self.order).await {
            self.source = None;
        }
    }
}

impl Source {
    /// False when the mesh was left.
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
