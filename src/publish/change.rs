//! A write queued for the event loop: its precondition and the channel that reports its outcome.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

/// What a write expects to find of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) hashes: (u64, u64),
    pub(crate) print: u64,
}

/// What became of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    /// It shows here, and is on its way to the others.
    Done,
    /// The key has another value than was expected. Nothing was changed.
    Conflict,
    /// There is no room. Nothing was changed.
    Full,
    /// It shows here, but only so many others had it in time.
    Uncopied(usize),
    /// Only so many others hold the namespace. Nothing was changed.
    TooFewHolders(usize),
}

/// What the loop has to know of a write beside its record.
#[derive(Debug)]
pub(crate) struct Change {
    /// What must be there for it to happen; anything, if there is none.
    pub(crate) expects: Option<Expected>,
    /// Whether the write keeps the deadline of the value that it expects.
    pub(crate) keeps_deadline: bool,
    /// How many others are to have it before its writer is told, and for how long that is waited for.
    pub(crate) copies: usize,
    pub(crate) patience: Duration,
    /// Dropped when nobody will answer.
    waiting: Mutex<Option<oneshot::Sender<Changed>>>,
}

impl Change {
    pub(crate) fn new(
        (expects, keeps_deadline): (Option<Expected>, bool),
        (copies, patience): (usize, Duration),
    ) -> (Self, oneshot::Receiver<Changed>) {
        let (waiting, outcome) = oneshot::channel();
        let waiting = Mutex::new(Some(waiting));
        (Self { expects, keeps_deadline, copies, patience, waiting }, outcome)
    }

    /// One that nobody waits for.
    pub(crate) fn unawaited() -> Self {
        let (patience, waiting) = (Duration::ZERO, Mutex::new(None));
        Self { expects: None, keeps_deadline: false, copies: 0, patience, waiting }
    }

    /// Whether its writer waits still.
    pub(crate) fn is_awaited(&self) -> bool {
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.as_ref().is_some_and(|waiting| !waiting.is_closed())
    }

    pub(crate) fn tell(&self, changed: Changed) {
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(waiting) = waiting {
            let _ = waiting.send(changed); // whoever waited may have given up
        }
    }
}

impl PartialEq for Change {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Change {}
