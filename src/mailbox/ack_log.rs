//! Counters and events for the outcomes of acknowledgement waits.
//!
//! Events go through a bounded broadcast channel, so a slow subscriber never blocks the event loop.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use weft_cache::sync::woken;

/// The number of events buffered for slow subscribers.
const EVENTS_MAX: usize = 1_024;

/// The outcome of a wait for acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckResult {
    /// Enough acknowledgements arrived in time.
    Satisfied,
    /// The wait timed out.
    Unconfirmed,
    /// The caller cancelled the wait.
    Abandoned,
    /// The call was rejected before anything was published.
    Refused,
    /// A missing peer acknowledged after the timeout.
    Late,
}

impl AckResult {
    pub(crate) const ALL: [(Self, &'static str); 5] = [
        (Self::Satisfied, "met"),
        (Self::Unconfirmed, "unconfirmed"),
        (Self::Abandoned, "abandoned"),
        (Self::Refused, "refused"),
        (Self::Late, "late"),
    ];
}

/// A report of a missing or late acknowledgement, from [`AckEvents`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AckEvent {
    /// A wait timed out before these peers acknowledged the record.
    Unconfirmed {
        /// The publisher's generation, which identifies one run of its process.
        boot: u64,
        /// The record's sequence number.
        seq: u64,
        /// The names of the peers that had not acknowledged it.
        missing: Vec<String>,
    },
    /// A peer acknowledged the record after the wait had timed out.
    Late {
        /// The publisher's generation, which identifies one run of its process.
        boot: u64,
        /// The record's sequence number.
        seq: u64,
        /// The name of the acknowledging peer.
        peer: String,
        /// The time from the start of the wait to the acknowledgement.
        after: Duration,
    },
    /// The subscriber fell behind and missed this many events.
    Lagged(u64),
}

/// Outcome counters and the event channel for acknowledgement waits.
pub(crate) struct AckLog {
    /// The number of waits in progress.
    pub(super) waiting: AtomicUsize,
    counts: [AtomicU64; AckResult::ALL.len()],
    events: broadcast::Sender<AckEvent>,
}

impl Default for AckLog {
    fn default() -> Self {
        let events = broadcast::Sender::new(EVENTS_MAX);
        Self { waiting: AtomicUsize::new(0), counts: Default::default(), events }
    }
}

impl AckLog {
    pub(crate) fn count(&self, result: AckResult) {
        self.counts[result as usize].fetch_add(1, Relaxed);
    }

    /// Broadcasts an event if there are subscribers.
    pub(crate) fn emit(&self, event: impl FnOnce() -> AckEvent) {
        if self.events.receiver_count() > 0 {
            let _ = self.events.send(event());
        }
    }

    /// Returns the number of waits in progress and the count of each outcome.
    pub(crate) fn counts(&self) -> (u64, Vec<(&'static str, u64)>) {
        let count = |(result, name)| (name, self.counts[result as usize].load(Relaxed));
        (self.waiting.load(Relaxed) as u64, AckResult::ALL.into_iter().map(count).collect())
    }

    pub(crate) fn events(&self) -> AckEvents {
        AckEvents { events: self.events.subscribe() }
    }
}

impl fmt::Debug for AckLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AckLog").field("waiting", &self.waiting).finish_non_exhaustive()
    }
}

/// A subscription to missing and late acknowledgements.
///
/// Returned by [`Mesh::ack_events`](crate::Mesh::ack_events). It buffers 1,024 events; a subscriber
/// that falls further behind receives [`AckEvent::Lagged`].
#[derive(Debug)]
pub struct AckEvents {
    events: broadcast::Receiver<AckEvent>,
}

impl AckEvents {
    /// Waits for the next event. Returns `None` once all handles to the mesh have been dropped.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<AckEvent> {
        match woken(self.events.recv()).await {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(missed)) => Some(AckEvent::Lagged(missed)),
            Err(RecvError::Closed) => None,
        }
    }
}
