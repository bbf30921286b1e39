//! A write queued for the event loop: its precondition and the channel that reports its outcome.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use weft_proto::id::Origin;

use super::outcome::WriteOutcome;
use super::riders::Riders;

/// The precondition of a conditional write: the fingerprint of the entries with these hashes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) hashes: (u64, u64),
    pub(crate) fingerprint: u64,
}

/// How a new share of a folded value was computed.
#[derive(Debug)]
pub(crate) struct Addition {
    /// The encoded value that was added, if any.
    pub(crate) value: Option<Box<[u8]>>,
    /// The stream, sequence number and version of the share that it continues.
    pub(crate) base: Option<(Origin, u64, u64)>,
    /// If it leaves out additions that other peers have removed, the number of such removals so far.
    pub(crate) rebuilt_at: Option<u64>,
}

/// The options and reply channel that accompany the record of a replicated write.
#[derive(Debug)]
pub(crate) struct Change {
    /// The precondition, or `None` for an unconditional write.
    pub(crate) expects: Option<Expected>,
    /// Whether the write keeps the deadline of the value that it expects.
    pub(crate) keeps_deadline: bool,
    /// The number of other replicas that must confirm the write, and how long to wait for them.
    pub(crate) copies: usize,
    pub(crate) timeout: Duration,
    /// For a batch, the key hash of each record and its place in the concatenated texts. Empty for
    /// a single write.
    pub(crate) batch: Vec<(u64, Range<usize>)>,
    pub(crate) addition: Option<Box<Addition>>,
    pub(crate) riders: Option<Arc<Riders>>,
    /// Dropped if the event loop ends before the write completes.
    reply: Mutex<Option<oneshot::Sender<WriteOutcome>>>,
}

impl Change {
    pub(crate) fn new(
        (expects, keeps_deadline): (Option<Expected>, bool),
        (copies, timeout): (usize, Duration),
    ) -> (Self, oneshot::Receiver<WriteOutcome>) {
        let (reply, outcome) = oneshot::channel();
        let reply = Mutex::new(Some(reply));
        (
            Self {
                expects,
                keeps_deadline,
                copies,
                timeout,
                batch: Vec::new(),
                addition: None,
                riders: None,
                reply,
            },
            outcome,
        )
    }

    /// Returns `true` if the writer is still waiting for the outcome.
    pub(crate) fn is_awaited(&self) -> bool {
        let reply = self.reply.lock().unwrap_or_else(PoisonError::into_inner);
        reply.as_ref().is_some_and(|reply| !reply.is_closed())
    }

    pub(crate) fn complete(&self, outcome: WriteOutcome) {
        let reply = self.reply.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(reply) = reply {
            let _ = reply.send(outcome); // the writer may have stopped waiting
        }
        if outcome == WriteOutcome::Done {
            self.riders.iter().for_each(|riders| riders.finish(true));
        }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        self.riders.iter().for_each(|riders| riders.finish(false));
    }
}

impl PartialEq for Change {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Change {}
