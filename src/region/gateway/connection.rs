//! Shared state of one connection to a remote gateway.
//!
//! Frames are sent either immediately or as *promises*: barriers that are sent only after every
//! record published before them. The connection also matches responses to pending requests.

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

/// Promises that are not kept yet, tokens that are waited for, and frames that wait to be sent: beyond it nothing is promised.
pub(super) const PROMISES_MAX: usize = 1_024;

/// Who waits for an answer of the other side.
type Awaited = oneshot::Sender<Option<Progress>>;

/// See the module.
pub(super) struct Connection {
    sender: AsyncMutex<Sender>,
    /// The other side has asked for what this region publishes, and then said that it is enough.
    pub(super) is_exporting: AtomicBool,
    pub(super) is_enough: AtomicBool,
    /// Regions whose records it gets through this one.
    pub(super) others: Mutex<Vec<(String, RegionHorizon)>>,
    /// What is imported over it, once something is, and that nothing is taken in any more.
    pub(super) from: OnceLock<Neighbour>,
    pub(super) is_spent: AtomicBool,
    /// Nothing was known of what is imported over it, so that everything is dropped first.
    pub(super) is_new: AtomicBool,
    /// The other gateway carries other namespaces than this one.
    pub(super) carries_others: AtomicBool,
    /// The replicated namespaces in which this import may have missed values.
    pub(super) gaps: Gaps,
    /// The other side compares, and is being answered.
    pub(super) is_answering: AtomicBool,
    /// Who takes what the other side answers to that.
    pub(super) answers: Mutex<Option<mpsc::Sender<Vec<u8>>>>,
    promises: Mutex<Vec<Frames>>,
    pub(super) promised: Notify,
    /// By number, who waits for what the other side is to say; nobody any more when it has ended.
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

    /// Sends frames. Not to be cancelled: a message that is cut off ends the connection.
    pub(super) async fn send(&self, frames: &Frames) -> io::Result<()> {
        self.sender.lock().await.send(frames).await
    }

    /// Whether records go to the other side: those that came from a region, or those of this one.
    pub(super) fn exports(&self, of: Option<&str>) -> bool {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_exporting.load(Relaxed)
            && of.is_none_or(|of| others.iter().any(|(other, _)| other == of))
    }

    /// The other side has compared: who asked for that goes on when there is room.
    pub(super) async fn compared(&self, says: &[u8]) {
        let answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(answers) = answers {
            // Whoever asked may have given up.
            let _ = answers.send(says.to_vec()).await;
        }
    }

    /// Says this when all is said that is published here by now.
    pub(super) fn promise(&self, frame: &Frame<'_>) -> io::Result<()> {
        let frames = Frames::one(frame)?;
        let mut promises = self.promises.lock().unwrap_or_else(PoisonError::into_inner);
        // Who reads nothing hears nothing.
        if promises.len() < PROMISES_MAX {
            promises.push(frames);
            self.promised.notify_one();
        }
        Ok(())
    }

    pub(super) fn take_promises(&self) -> Vec<Frames> {
        std::mem::take(&mut self.promises.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Somebody waits for what the other side is to say; not for longer than the connection lasts.
    pub(super) fn wait_for(&self, number: u64) -> oneshot::Receiver<Option<Progress>> {
        let (said, is_said) = oneshot::channel();
        if let Some(all) = &mut *self.awaited.lock().unwrap_or_else(PoisonError::into_inner) {
            all.retain(|_, said| !said.is_closed());
            all.insert(number, said);
        }
        is_said
    }

    /// It has said that.
    pub(super) fn heard(&self, number: u64, progress: Option<Progress>) {
        let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
        let said = awaited.as_mut().and_then(|all| all.remove(&number));
        // Whoever waited may have given up.
        said.map(|said| said.send(progress));
    }

    /// The connection has ended.
    pub(super) fn end(&self) {
        *self.awaited.lock().unwrap_or_else(PoisonError::into_inner) = None;
        *self.answers.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
