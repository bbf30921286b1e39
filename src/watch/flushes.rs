//! Replays missed cache flushes to watchers that fell behind or resumed from another peer.
//!
//! All flushes that a watcher missed are coalesced into one event. The start of the process counts
//! as a flush, because its caches start empty: a watcher with an older cursor may have missed
//! records from peers that were gone by then.

use std::sync::Arc;

use weft_proto::id::Boot;
use weft_proto::time::Now;

use super::cursor::Cursor;
use super::event::{FlushCause, Flushed, FlushedNamespace};

/// The most recent flush of this process, kept for watchers that missed it.
#[derive(Debug)]
pub(crate) struct FlushHistory {
    last: Arc<Flushed>,
    /// The time of the last flush, in milliseconds since the Unix epoch.
    timestamp_ms: u64,
}

impl FlushHistory {
    /// Creates the history with the start of the process as its first flush. The generation is the
    /// start time in microseconds.
    pub(crate) fn new(boot: Boot) -> Self {
        let (cause, reason) = (FlushCause::Joined, "joined".to_owned());
        let last = Flushed { cause, namespaces: None, reason, number: 0 };
        Self { last: Arc::new(last), timestamp_ms: boot.0 / 1000 }
    }

    /// Records a flush of `namespaces`, or of all namespaces if `None`, and returns its event.
    pub(crate) fn record(
        &mut self,
        now: Now,
        cause: FlushCause,
        namespaces: Option<Vec<FlushedNamespace>>,
        reason: String,
    ) -> Arc<Flushed> {
        let number = self.last.number + 1;
        self.last = Arc::new(Flushed { cause, namespaces, reason, number });
        self.timestamp_ms = now.wall.as_millis();
        Arc::clone(&self.last)
    }

    /// Returns the number of the last flush, and one event that covers the flushes a watcher has
    /// missed.
    ///
    /// `last_seen` is the number of the last flush that the watcher received. On its first request,
    /// the timestamp of its `cursor` is used instead.
    pub(super) fn missed_since(
        &self,
        last_seen: Option<u64>,
        cursor: Option<&Cursor>,
    ) -> (u64, Option<Arc<Flushed>>) {
        let number = self.last.number;
        let missed = match (last_seen, cursor) {
            (Some(seen), _) => number - seen,
            // The cursor predates the last flush, and the number of missed flushes is unknown.
            (None, Some(cursor)) if (1..=self.timestamp_ms).contains(&cursor.timestamp_ms) => {
                u64::MAX
            }
            (None, _) => 0,
        };
        let event = match missed {
            0 => None,
            1 => Some(Arc::clone(&self.last)),
            // The scope of earlier flushes is not retained, so report all namespaces.
            _ => Some(Arc::new(Flushed { namespaces: None, ..Flushed::clone(&self.last) })),
        };
        (number, event)
    }
}
