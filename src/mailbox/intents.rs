//! The application's side of write intents: their handles, and the steps that the event loop takes.
//!
//! The steps bypass the publish queue, so that an intent needs no slot and overtakes any backlog.

use std::ops::Range;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::Mailbox;
use crate::publish::Outgoing;

/// The unread steps at which no intent opens: a tenth of a second of writes at full speed.
const STEPS_MAX: usize = 1 << 18;

/// Receives `Ok` once a peer has an intent, or else the names of the peers that stayed silent.
pub(crate) type IntentReply = oneshot::Sender<Result<(), Vec<String>>>;

/// A change to this peer's intents. Each record has its own ID.
pub(crate) enum IntentStep {
    /// Opens intents for the records, with consecutive IDs from this one.
    Open(u64, Vec<Outgoing>),
    /// Publishes the intents again.
    Renew(Range<u64>),
    /// Waits for the acknowledgement of this intent, and so of all earlier ones.
    Wait(u64, IntentReply),
    /// Their write was dropped, and now has its own schedule of invalidations.
    Doubt(Range<u64>),
    /// Ends the intents, once the records that are already queued have been published.
    Resolve(Range<u64>),
}

/// The steps that the event loop has not read yet, and the state that it shares with writers.
#[derive(Default)]
pub(crate) struct IntentSteps {
    steps: Mutex<Vec<IntentStep>>,
    /// Spares the loop the lock.
    has_steps: AtomicBool,
    next_id: AtomicU64,
    /// Whether a wait has timed out, and no peer has acknowledged anything since.
    pub(crate) is_unanswered: AtomicBool,
    /// The writes that continued without an acknowledged intent.
    pub(crate) failures: AtomicU64,
}

impl IntentSteps {
    /// Takes all steps, in order. Called by the event loop.
    #[inline]
    pub(crate) fn take(&self) -> Vec<IntentStep> {
        // Pairs with the store in `Intent::send`, which precedes the wake-up.
        if self.has_steps.load(Acquire) { self.drain() } else { Vec::new() }
    }

    pub(super) fn drain(&self) -> Vec<IntentStep> {
        let mut steps = self.steps();
        self.has_steps.store(false, Relaxed);
        std::mem::take(&mut steps)
    }

    fn steps(&self) -> MutexGuard<'_, Vec<IntentStep>> {
        self.steps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The intents of one write or guard. Dropping this resolves them.
pub(crate) struct Intent {
    mailbox: Arc<Mailbox>,
    ids: SmallVec<Range<u64>, 1>,
}

impl Intent {
    /// Publishes `records` as intents. Returns `None` if there are none, or no event loop takes them.
    pub(crate) fn open(mailbox: &Arc<Mailbox>, records: Vec<Outgoing>) -> Option<Self> {
        let mut intent = Self { mailbox: Arc::clone(mailbox), ids: SmallVec::new() };
        intent.extend(records);
        (!intent.ids.is_empty()).then_some(intent)
    }

    /// Publishes `record` as an intent that is independent of these.
    pub(crate) fn open_another(&self, record: Outgoing) -> Option<Self> {
        Self::open(&self.mailbox, vec![record])
    }

    /// Publishes further intents, which end together with the others.
    pub(crate) fn extend(&mut self, records: Vec<Outgoing>) {
        // The cast widens.
        let count = records.len() as u64;
        let first = self.mailbox.intents.next_id.fetch_add(count, Relaxed);
        if count > 0 && self.send(IntentStep::Open(first, records)) {
            self.ids.push(first..first + count);
        }
    }

    /// Publishes the intents again, for peers of 0.1.3, which remember them only briefly.
    pub(crate) fn renew(&self) {
        for ids in &self.ids {
            self.send(IntentStep::Renew(ids.clone()));
        }
    }

    /// Starts a wait for one acknowledgement. The channel closes if the peer or the intent ends.
    pub(crate) fn wait(&self) -> oneshot::Receiver<Result<(), Vec<String>>> {
        let (reply, outcome) = oneshot::channel();
        if let Some(ids) = self.ids.last() {
            self.send(IntentStep::Wait(ids.end - 1, reply));
        }
        outcome
    }

    /// Hands the intents to the schedule of a dropped write, whose records each keep a reference.
    pub(crate) fn doubt(self) -> Arc<Self> {
        for ids in &self.ids {
            self.send(IntentStep::Doubt(ids.clone()));
        }
        Arc::new(self)
    }

    /// Queues a step, and makes sure that the event loop runs afterwards.
    fn send(&self, step: IntentStep) -> bool {
        let mailbox = &*self.mailbox;
        // In a fork, the lock may be held forever.
        let Some(waker) = mailbox.waker.get().filter(|_| mailbox.is_here()) else { return false };
        let mut steps = mailbox.intents.steps();
        // The open intents bound the other steps.
        let is_full = steps.len() >= STEPS_MAX && matches!(step, IntentStep::Open(..));
        // Checked under the lock, because `close` sets the flag and then drains the steps.
        if is_full || mailbox.is_closed() {
            return false;
        }
        steps.push(step);
        let is_first = steps.len() == 1;
        mailbox.intents.has_steps.store(true, Release);
        drop(steps);
        if is_first {
            waker();
        }
        true
    }
}

impl Drop for Intent {
    fn drop(&mut self) {
        for ids in &self.ids {
            self.send(IntentStep::Resolve(ids.clone()));
        }
    }
}
