//! Replays missed cache flushes to watchers that fell behind or resumed from another peer.
//!
//! All flushes that a watcher missed are coalesced into one event. The start of the process counts
//! as a flush, because its caches start empty: a watcher with an older cursor may have missed
//! records from peers that were gone by then.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_proto::id::Boot;
use weft_proto::time::Now;

use super::cursor::Cursor;
use super::event::{FlushCause, Flushed, FlushedNamespace};

/// The most namespaces whose repairs are remembered by name.
const REPAIRED_MAX: usize = 256;

/// The most recent flush of this process, kept for watchers that missed it.
#[derive(Debug)]
pub(crate) struct FlushHistory {
    last: Arc<Flushed>,
    /// The time of the last flush, in milliseconds since the Unix epoch.
    timestamp_ms: u64,
    /// The namespaces that anti-entropy has repaired since the last flush of another kind. Repairs
    /// are routine, so missing one must not flush unrelated caches in other regions or sinks.
    repaired: BTreeSet<String>,
    /// The number and time of that last other flush.
    other: (u64, u64),
}

impl FlushHistory {
    /// Creates the history with the start of the process as its first flush. The generation is the
    /// start time in microseconds.
    pub(crate) fn new(boot: Boot) -> Self {
        let (cause, reason) = (FlushCause::Joined, "joined".to_owned());
        let last = Flushed { cause, namespaces: None, reason, number: 0 };
        let timestamp_ms = boot.0 / 1000;
        Self {
            last: Arc::new(last),
            timestamp_ms,
            repaired: BTreeSet::new(),
            other: (0, timestamp_ms),
        }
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
        self.timestamp_ms = now.wall.as_millis();
        match &namespaces {
            Some(some) if cause == FlushCause::Repaired && self.repaired.len() < REPAIRED_MAX => {
                self.repaired.extend(some.iter().map(|namespace| namespace.name.clone()));
            }
            _ => (self.repaired, self.other) = (BTreeSet::new(), (number, self.timestamp_ms)),
        }
        self.last = Arc::new(Flushed { cause, namespaces, reason, number });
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
        let is_missed = |(number, timestamp_ms): (u64, u64)| match (last_seen, cursor) {
            (Some(seen), _) => number > seen,
            (None, cursor) => {
                cursor.is_some_and(|it| (1..=timestamp_ms).contains(&it.timestamp_ms))
            }
        };
        let namespaces = if last_seen.is_some_and(|seen| seen + 1 == number) {
            self.last.namespaces.clone()
        } else if is_missed(self.other) {
            // The scope of earlier flushes is not retained, so report all namespaces.
            None
        } else if is_missed((number, self.timestamp_ms)) {
            let whole = |name: &String| FlushedNamespace { name: name.clone(), is_whole: true };
            Some(self.repaired.iter().map(whole).collect())
        } else {
            return (number, None);
        };
        (number, Some(Arc::new(Flushed { namespaces, ..Flushed::clone(&self.last) })))
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::time::{Instant, Wall};

    use super::*;

    #[test]
    fn missed_repairs_cover_only_their_namespaces() {
        let mut history = FlushHistory::new(Boot(10_000));
        let whole = |name: &str| FlushedNamespace { name: name.to_owned(), is_whole: true };
        for name in ["carts", "users"] {
            let now = Now { at: Instant::ZERO, wall: Wall::from_micros(30_000) };
            history.record(now, FlushCause::Repaired, Some(vec![whole(name)]), String::new());
        }
        let missed = |last_seen, timestamp_ms| {
            let cursor = Cursor { timestamp_ms, positions: [].into() };
            history.missed_since(last_seen, Some(&cursor)).1.map(|it| it.namespaces.clone())
        };
        let both = Some(Some(vec![whole("carts"), whole("users")]));
        assert_eq!([missed(None, 20), missed(Some(0), 0)], [both.clone(), both]);
        assert_eq!(
            [missed(None, 5), missed(None, 40), missed(Some(2), 0)],
            [Some(None), None, None]
        );
    }
}
