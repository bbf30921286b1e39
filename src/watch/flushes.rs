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

/// See the module.
#[derive(Debug)]
pub(crate) struct Flushes {
    last: Arc<Flushed>,
    /// When it happened, in milliseconds since 1970.
    at: u64,
}

impl Flushes {
    /// Of a process: its lifetime has the number of the microsecond in which it began.
    pub(crate) fn new(boot: Boot) -> Self {
        let (cause, reason) = (FlushCause::Joined, "joined".to_owned());
        let last = Flushed { cause, namespaces: None, reason, number: 0 };
        Self { last: Arc::new(last), at: boot.0 / 1000 }
    }

    /// One more; `None` for all namespaces.
    pub(crate) fn add(
        &mut self,
        now: Now,
        cause: FlushCause,
        namespaces: Option<Vec<FlushedNamespace>>,
        reason: String,
    ) -> Arc<Flushed> {
        let number = self.last.number + 1;
        self.last = Arc::new(Flushed { cause, namespaces, reason, number });
        self.at = now.wall.as_millis();
        Arc::clone(&self.last)
    }

    /// The number of the last one, and what to tell who asks this.
    pub(super) fn beyond(
        &self,
        last_seen: Option<u64>,
        cursor: Option<&Cursor>,
    ) -> (u64, Option<Arc<Flushed>>) {
        let number = self.last.number;
        let missed = match (last_seen, cursor) {
            (Some(told), _) => number - told,
            // How many it missed is not known.
            (None, Some(cursor)) if (1..=self.at).contains(&cursor.at) => u64::MAX,
            (None, _) => 0,
        };
        let told = match missed {
            0 => None,
            1 => Some(Arc::clone(&self.last)),
            // What the others dropped is not known any more.
            _ => Some(Arc::new(Flushed { namespaces: None, ..Flushed::clone(&self.last) })),
        };
        (number, told)
    }
}
