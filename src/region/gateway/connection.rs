//! Shared state of one connection to a remote gateway.
//!
//! Frames are sent either immediately or as *barriers*, which wait until every record published
//! before them has been sent. The connection also matches responses to pending requests.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, OnceLock, PoisonError};

use tokio::sync::{Mutex as AsyncMutex, Notify, mpsc, oneshot};

use crate::region::channel::Sender;
use crate::region::client::RegionHorizon;
use crate::region::frame::{Frame, Frames};
use crate::region::gaps::Gaps;
use crate::region::import::Neighbour;
use crate::region::progress::Progress;

/// The maximum number of queued barriers, and of concurrent request tasks, per connection. Further
/// ones are dropped.
pub(super) const PROMISES_MAX: usize = 1_024;

/// Delivers the remote gateway's response to a waiting requester.
type Awaited = oneshot::Sender<Option<Progress>>;

/// State shared by the tasks that use a connection.
pub(super) struct Connection {
    sender: AsyncMutex<Sender>,
    /// Whether the remote gateway is subscribed to this region's records.
    pub(super) is_exporting: AtomicBool,
    /// Whether the remote gateway has cancelled its subscription.
    pub(super) is_enough: AtomicBool,
    /// The regions whose records are relayed to the remote gateway, and their watermarks.
    pub(super) others: Mutex<Vec<(String, RegionHorizon)>>,
    /// The source of the import over this connection, set when the import starts.
    pub(super) from: OnceLock<Neighbour>,
    /// Whether the import has stopped. A connection is used for at most one import.
    pub(super) is_spent: AtomicBool,
    /// Whether the import started without a cursor, so that its first flush is expected.
    pub(super) is_new: AtomicBool,
    /// Whether the remote gateway carries different namespaces than this one.
    pub(super) carries_others: AtomicBool,
    /// The replicated namespaces in which this import may have missed values.
    pub(super) gaps: Gaps,
    /// Whether an anti-entropy request from the remote gateway is being served.
    pub(super) is_answering: AtomicBool,
    /// Delivers response messages to this gateway's current anti-entropy round.
    pub(super) answers: Mutex<Option<mpsc::Sender<Vec<u8>>>>,
    promises: Mutex<Vec<Frames>>,
    pub(super) promised: Notify,
    /// Requests that await a response, by ID. `None` once the connection has closed.
    awaited: Mutex<Option<BTreeMap<u64, Awaited>>>,
}

impl Connection {
    pub(super) fn new(sender: Sender) -> Self {
        Self {
            sender: AsyncMutex::new(sender),
            is_exporting: AtomicBool::new(false),
            is_new: AtomicBool::new(false),
            is_enough: AtomicBool::new(false),
            others: Mutex::default(),
            from: OnceLock::new(),
            is_spent: AtomicBool::new(false),
            carries_others: AtomicBool::new(false),
            gaps: Gaps::default(),
            is_answering: AtomicBool::new(false),
            answers: Mutex::default(),
            promises: Mutex::default(),
            promised: Notify::new(),
            awaited: Mutex::new(Some(BTreeMap::new())),
        }
    }

    /// Sends frames immediately.
    ///
    /// This method is not cancel safe: a partly written message breaks the connection.
    pub(super) async fn send(&self, frames: &Frames) -> io::Result<()> {
        self.sender.lock().await.send(frames).await
    }

    /// Returns `true` if this connection exports the records of region `source`, or those of this
    /// region if it is `None`.
    pub(super) fn exports(&self, of: Option<&str>) -> bool {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_exporting.load(Relaxed)
            && of.is_none_or(|of| others.iter().any(|(other, _)| other == of))
    }

    /// Passes a response message to the current anti-entropy round, waiting for channel capacity.
    pub(super) async fn compared(&self, says: &[u8]) {
        let answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(answers) = answers {
            // The round may have ended already.
            let _ = answers.send(says.to_vec()).await;
        }
    }

    /// Queues `frame` to be sent after all records that have been published so far.
    pub(super) fn promise(&self, frame: &Frame<'_>) -> io::Result<()> {
        let frames = Frames::one(frame)?;
        let mut promises = self.promises.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the frame if the remote gateway is not keeping up.
        if promises.len() < PROMISES_MAX {
            promises.push(frames);
            self.promised.notify_one();
        }
        Ok(())
    }

    pub(super) fn take_promises(&self) -> Vec<Frames> {
        std::mem::take(&mut self.promises.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Registers a request and returns a receiver for its response. The receiver fails when the
    /// connection closes.
    pub(super) fn wait_for(&self, number: u64) -> oneshot::Receiver<Option<Progress>> {
        let (said, is_said) = oneshot::channel();
        if let Some(all) = &mut *self.awaited.lock().unwrap_or_else(PoisonError::into_inner) {
            all.retain(|_, said| !said.is_closed());
            all.insert(number, said);
        }
        is_said
    }

    /// Completes the pending request `id`.
    pub(super) fn heard(&self, number: u64, progress: Option<Progress>) {
        let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
        let said = awaited.as_mut().and_then(|all| all.remove(&number));
        // The requester may have timed out.
        said.map(|said| said.send(progress));
    }

    /// Fails all pending requests and the current anti-entropy round.
    pub(super) fn end(&self) {
        *self.awaited.lock().unwrap_or_else(PoisonError::into_inner) = None;
        *self.answers.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
