//! Per-watcher sequencing: delivers each stream in order, without gaps or duplicates.
//!
//! Merges live batches with pages from the repair log. There is no reorder buffer: a batch that
//! arrives early is skipped and requested from the log once its predecessors have been applied.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use weft_proto::id::KeyHasher;

use super::cursor::{Cursor, StreamId};
#[cfg(feature = "regions")]
use super::event::Flushed;
use super::event::{AppliedBatch, WatchBatch, WatchEvent};
use super::filter::{Matcher, WatchFilter};
use super::page::{Item, Missing, Page, PageRequest};
use crate::bugs::{Bug, Bugs};

/// The sans-I/O state machine that orders the events of one watcher.
#[derive(Debug)]
pub(crate) struct Sequencer {
    matcher: Matcher,
    /// Advances with each delivered event.
    cursor: Cursor,
    /// Whether the watch started at this peer's current position rather than from a saved cursor.
    starts_at_head: bool,
    /// Whether `cursor` is valid, because the caller supplied it or the event loop has initialized
    /// it.
    is_initialized: bool,
    /// Whether the log may have records that have not been read.
    is_behind: bool,
    /// The last reported applied position of each stream. Any records between the cursor and this
    /// position must be read from the log.
    applied_through: BTreeMap<StreamId, u64>,
    ready: VecDeque<Item>,
    /// The number of the last flush that was delivered or that preceded the start of the watch.
    last_flush: Option<u64>,
    /// The number of page requests made so far.
    requests: usize,
    /// Page requests are made until `requests` reaches this number, regardless of live batches.
    required_requests: usize,
    /// The number of the last request whose records have all been delivered, up to the end of the
    /// log.
    #[cfg(feature = "regions")]
    caught_up: usize,
    /// Whether any page has passed over a forgotten stream.
    pub(super) omits_streams: bool,
    pub(crate) bugs: Bugs,
}

/// An unfiltered unit of delivery, in the order of each stream.
#[cfg(feature = "regions")]
#[derive(Debug)]
pub(crate) enum Chunk {
    /// The records of a batch, starting at this index.
    Batch(Arc<AppliedBatch>, usize),
    /// A range of records that this peer's log does not have.
    Missing,
    /// A flush of this peer's caches, caused by lost records.
    Flushed(Arc<Flushed>),
}

impl Sequencer {
    /// Creates a sequencer that starts after the filter's cursor or, without one, at the position
    /// in the first response.
    pub(crate) fn new(filter: WatchFilter, hasher: &KeyHasher) -> Self {
        let (matcher, after) = Matcher::new(filter, hasher);
        Self {
            matcher,
            starts_at_head: after.is_none(),
            is_initialized: after.is_some(),
            cursor: after.unwrap_or_default(),
            is_behind: true,
            applied_through: BTreeMap::new(),
            ready: VecDeque::new(),
            last_flush: None,
            requests: 0,
            required_requests: 0,
            #[cfg(feature = "regions")]
            caught_up: 0,
            omits_streams: false,
            bugs: Bugs::default(),
        }
    }

    /// Returns the current position, or `None` before it is initialized.
    pub(crate) fn cursor(&self) -> Option<&Cursor> {
        self.is_initialized.then_some(&self.cursor)
    }

    /// Returns the number of hash-only records that the filter has omitted.
    pub(super) const fn unnamed(&self) -> u64 {
        self.matcher.unnamed
    }

    /// Returns `true` if a page must be requested before any more live batches are processed.
    pub(super) const fn is_behind(&self) -> bool {
        self.is_behind || self.requests < self.required_requests
    }

    /// Forces a page request for all records applied so far, and returns its number. Those records
    /// have been delivered once [`caught_up`](Self::caught_up) reaches that number.
    #[cfg(feature = "regions")]
    pub(crate) const fn catch_up(&mut self) -> usize {
        self.required_requests = self.requests + 1;
        self.required_requests
    }

    /// Returns the number of the last request up to which all records have been delivered.
    #[cfg(feature = "regions")]
    pub(crate) const fn caught_up(&self) -> usize {
        self.caught_up
    }

    /// Returns the next event that matches the filter, if one is ready.
    pub(crate) fn next(&mut self) -> Option<WatchEvent> {
        while let Some(item) = self.ready.pop_front() {
            match item {
                Item::Batch(batch, from) => {
                    let index = usize::try_from(from - batch.first_seq).unwrap_or(usize::MAX);
                    let event = self.matcher.find(&batch, index);
                    let last_seq =
                        event.as_ref().map_or_else(|| batch.last_seq(), |event| event.seq);
                    self.cursor.positions.insert(batch.stream, last_seq);
                    if let Some(event) = event {
                        if last_seq < batch.last_seq() {
                            self.ready.push_front(Item::Batch(batch, last_seq + 1));
                        }
                        return Some(WatchEvent::Applied(event));
                    }
                }
                Item::Missing(Missing { stream, name, origin, from, to }) => {
                    self.cursor.positions.insert(stream, to);
                    let (peer, boot) = (origin.peer.0, origin.boot.0);
                    let origin = name.to_string();
                    return Some(WatchEvent::Lagged { origin, peer, boot, from, to });
                }
                Item::Flushed(flushed) => return Some(WatchEvent::Flushed(flushed)),
                Item::Retired(stream) => drop(self.cursor.positions.insert(stream, 1)),
                Item::Checkpoint(timestamp_ms, finished) => {
                    // Update both together, because the timestamp implies that these streams were
                    // delivered.
                    self.cursor.timestamp_ms = timestamp_ms;
                    for stream in finished {
                        self.cursor.positions.remove(&stream);
                    }
                }
            }
        }
        None
    }

    /// Like [`next`](Self::next), but returns many records at a time and ignores the filter.
    #[cfg(feature = "regions")]
    pub(crate) fn next_chunk(&mut self) -> Option<Chunk> {
        while let Some(item) = self.ready.pop_front() {
            match item {
                Item::Batch(batch, from) => {
                    self.cursor.positions.insert(batch.stream, batch.last_seq());
                    let from = usize::try_from(from - batch.first_seq).unwrap_or(usize::MAX);
                    return Some(Chunk::Batch(batch, from));
                }
                Item::Missing(Missing { stream, to, .. }) => {
                    self.cursor.positions.insert(stream, to);
                    return Some(Chunk::Missing);
                }
                Item::Flushed(flushed) => return Some(Chunk::Flushed(flushed)),
                Item::Retired(stream) => drop(self.cursor.positions.insert(stream, 1)),
                Item::Checkpoint(timestamp_ms, finished) => {
                    self.caught_up = self.requests;
                    self.cursor.timestamp_ms = timestamp_ms;
                    for stream in finished {
                        self.cursor.positions.remove(&stream);
                    }
                }
            }
        }
        None
    }

    /// Handles a live broadcast. Call this only after [`next`](Self::next) has returned `None`.
    pub(crate) fn handle_broadcast(&mut self, broadcast: WatchBatch) {
        match broadcast {
            WatchBatch::Applied(batch) => self.handle_applied(batch),
            WatchBatch::Flushed(flushed) => {
                // Lost records appear in no batch, so only a page can move the cursor past them.
                self.is_behind = true;
                if self.last_flush.is_none_or(|seen| seen < flushed.number) {
                    self.last_flush = Some(flushed.number);
                    self.ready.push_back(Item::Flushed(flushed));
                }
            }
            WatchBatch::Lagged(_) => self.is_behind = true,
        }
    }

    fn handle_applied(&mut self, batch: Arc<AppliedBatch>) {
        if Bug::SkipsOrdering.is(self.bugs) {
            let first = batch.first_seq;
            return self.ready.push_back(Item::Batch(batch, first));
        }
        let Some(&position) = self.cursor.positions.get(&batch.stream) else {
            // Only the event loop knows where a new stream starts.
            self.is_behind = true;
            return;
        };
        self.applied_through.insert(batch.stream, batch.applied_through);
        if batch.first_seq <= position + 1 && position < batch.last_seq() {
            self.ready.push_back(Item::Batch(batch, position + 1));
        }
    }

    /// Returns the next page request, if one is needed. Call this only after all pending live
    /// batches have been handled.
    pub(crate) fn poll_request(&mut self) -> Option<PageRequest> {
        let positions = &self.cursor.positions;
        self.applied_through.retain(|stream, applied_through| {
            positions.get(stream).is_some_and(|position| position < applied_through)
        });
        if !self.is_behind() && self.applied_through.is_empty() {
            return None;
        }
        self.requests += 1;
        let cursor = self.cursor().cloned();
        Some(PageRequest {
            cursor,
            starts_at_head: self.starts_at_head,
            last_flush: self.last_flush,
            number: self.requests,
        })
    }

    /// Handles the response to a page request.
    pub(crate) fn handle_page(&mut self, page: Page) {
        self.cursor = page.cursor;
        self.is_initialized = true;
        self.last_flush = Some(page.last_flush);
        self.is_behind = !page.is_complete;
        self.omits_streams |= page.omits_streams;
        self.applied_through.clear();
        self.ready.extend(page.items);
    }
}
