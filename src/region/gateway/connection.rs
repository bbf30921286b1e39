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
pub(super) const BARRIERS_MAX: usize = 1_024;

/// Delivers the remote gateway's response to a waiting requester.
type ResponseSender = oneshot::Sender<Option<Progress>>;

/// State shared by the tasks that use a connection.
pub(super) struct Connection {
    sender: AsyncMutex<Sender>,
    /// Whether the remote gateway is subscribed to this region's records.
    pub(super) is_exporting: AtomicBool,
    /// Whether the remote gateway has cancelled its subscription.
    pub(super) is_unsubscribed: AtomicBool,
    /// The regions whose records are relayed to the remote gateway, and their watermarks.
    pub(super) relayed: Mutex<Vec<(String, RegionHorizon)>>,
    /// The source of the import over this connection, set when the import starts.
    pub(super) import_source: OnceLock<Neighbour>,
    /// Whether the import has stopped. A connection is used for at most one import.
    pub(super) is_import_stopped: AtomicBool,
    /// Whether the import started without a cursor, so that its first flush is expected.
    pub(super) is_initial_import: AtomicBool,
    /// Whether the import resumed from a cursor and has not caught up yet.
    pub(super) is_replaying: AtomicBool,
    /// Whether the remote gateway carries different namespaces than this one.
    pub(super) namespaces_differ: AtomicBool,
    /// The replicated namespaces in which this import may have missed values.
    pub(super) gaps: Gaps,
    /// Whether an anti-entropy request from the remote gateway is being served.
    pub(super) is_serving_anti_entropy: AtomicBool,
    /// Delivers response messages to this gateway's current anti-entropy round.
    pub(super) anti_entropy_responses: Mutex<Option<mpsc::Sender<Vec<u8>>>>,
    barriers: Mutex<Vec<Frames>>,
    pub(super) barrier_added: Notify,
    /// Requests that await a response, by ID. `None` once the connection has closed.
    pending: Mutex<Option<BTreeMap<u64, ResponseSender>>>,
}

impl Connection {
    pub(super) fn new(sender: Sender) -> Self {
        Self {
            sender: AsyncMutex::new(sender),
            is_exporting: AtomicBool::new(false),
            is_initial_import: AtomicBool::new(false),
            is_replaying: AtomicBool::new(false),
            is_unsubscribed: AtomicBool::new(false),
            relayed: Mutex::default(),
            import_source: OnceLock::new(),
            is_import_stopped: AtomicBool::new(false),
            namespaces_differ: AtomicBool::new(false),
            gaps: Gaps::default(),
            is_serving_anti_entropy: AtomicBool::new(false),
            anti_entropy_responses: Mutex::default(),
            barriers: Mutex::default(),
            barrier_added: Notify::new(),
            pending: Mutex::new(Some(BTreeMap::new())),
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
    pub(super) fn exports(&self, source: Option<&str>) -> bool {
        let relayed = self.relayed.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_exporting.load(Relaxed)
            && source.is_none_or(|source| relayed.iter().any(|(other, _)| other == source))
    }

    /// Passes a response message to the current anti-entropy round, waiting for channel capacity.
    pub(super) async fn deliver_anti_entropy_response(&self, response: &[u8]) {
        let responses =
            self.anti_entropy_responses.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(responses) = responses {
            // The round may have ended already.
            let _ = responses.send(response.to_vec()).await;
        }
    }

    /// Queues `frame` to be sent after all records that have been published so far.
    pub(super) fn push_barrier(&self, frame: &Frame<'_>) -> io::Result<()> {
        let frames = Frames::single(frame)?;
        let mut barriers = self.barriers.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the frame if the remote gateway is not keeping up.
        if barriers.len() < BARRIERS_MAX {
            barriers.push(frames);
            self.barrier_added.notify_one();
        }
        Ok(())
    }

    pub(super) fn take_barriers(&self) -> Vec<Frames> {
        std::mem::take(&mut self.barriers.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Registers a request and returns a receiver for its response. The receiver fails when the
    /// connection closes.
    pub(super) fn register_request(&self, id: u64) -> oneshot::Receiver<Option<Progress>> {
        let (sender, receiver) = oneshot::channel();
        if let Some(requests) = &mut *self.pending.lock().unwrap_or_else(PoisonError::into_inner) {
            requests.retain(|_, sender| !sender.is_closed());
            requests.insert(id, sender);
        }
        receiver
    }

    /// Completes the pending request `id`.
    pub(super) fn complete_request(&self, id: u64, progress: Option<Progress>) {
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        let sender = pending.as_mut().and_then(|requests| requests.remove(&id));
        // The requester may have timed out.
        sender.map(|sender| sender.send(progress));
    }

    /// Fails all pending requests and the current anti-entropy round.
    pub(super) fn close(&self) {
        *self.pending.lock().unwrap_or_else(PoisonError::into_inner) = None;
        *self.anti_entropy_responses.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
