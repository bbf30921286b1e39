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
use super::filter::{Wanted, WatchFilter};
use super::page::{Missing, Page, Question, Told};

/// The sans-I/O state machine that orders the events of one watcher.
#[derive(Debug)]
pub(crate) struct Order {
    wanted: Wanted,
    /// Advances with each delivered event.
    cursor: Cursor,
    /// Whether the watch started at this peer's current position rather than from a saved cursor.
    begins_here: bool,
    /// Whether `cursor` is valid, because the caller supplied it or the event loop has initialized
    /// it.
    has_begun: bool,
    /// Whether the log may have records that have not been read.
    is_behind: bool,
    /// The last reported applied position of each stream. Any records between the cursor and this
    /// position must be read from the log.
    held: BTreeMap<StreamId, u64>,
    ready: VecDeque<Told>,
    /// The number of the last flush that was delivered or that preceded the start of the watch.
    flushes: Option<u64>,
    /// The number of page requests made so far.
    questions: usize,
    /// Page requests are made until `requests` reaches this number, regardless of live batches.
    wanted_question: usize,
    /// The number of the last request whose records have all been delivered, up to the end of the
    /// log.
    #[cfg(feature = "regions")]
    caught_up: usize,
    /// Injected bug: delivers batches in arrival order instead of sequence order.
    #[cfg(feature = "planted")]
    pub(crate) tells_on_arrival: bool,
}

/// An unfiltered unit of delivery, in the order of each stream.
#[cfg(feature = "regions")]
#[derive(Debug)]
pub(crate) enum Part {
    /// The records of a batch, starting at this index.
    Batch(Arc<AppliedBatch>, usize),
    /// A range of records that this peer's log does not have.
    Missing,
    /// A flush of this peer's caches, caused by lost records.
    Flushed(Arc<Flushed>),
}

impl Order {
    /// Creates a sequencer that starts after the filter's cursor or, without one, at the position
    /// in the first response.
    pub(crate) fn new(filter: WatchFilter, hasher: &KeyHasher) -> Self {
        let (wanted, after) = Wanted::new(filter, hasher);
        Self {
            wanted,
            begins_here: after.is_none(),
            has_begun: after.is_some(),
            cursor: after.unwrap_or_default(),
            is_behind: true,
            held: BTreeMap::new(),
            ready: VecDeque::new(),
            flushes: None,
            questions: 0,
            wanted_question: 0,
            #[cfg(feature = "regions")]
            caught_up: 0,
            #[cfg(feature = "planted")]
            tells_on_arrival: false,
        }
    }

    /// Returns the current position, or `None` before it is initialized.
    pub(crate) fn cursor(&self) -> Option<&Cursor> {
        self.has_begun.then_some(&self.cursor)
    }

    /// Returns `true` if a page must be requested before any more live batches are processed.
    pub(super) const fn is_behind(&self) -> bool {
        self.is_behind || self.questions < self.wanted_question
    }

    /// Forces a page request for all records applied so far, and returns its number. Those records
    /// have been delivered once [`caught_up`](Self::caught_up) reaches that number.
    #[cfg(feature = "regions")]
    pub(crate) const fn catch_up(&mut self) -> usize {
        self.wanted_question = self.questions + 1;
        self.wanted_question
    }

    /// Returns the number of the last request up to which all records have been delivered.
    #[cfg(feature = "regions")]
    pub(crate) const fn caught_up(&self) -> usize {
        self.caught_up
    }

    /// Returns the next event that matches the filter, if one is ready.
    pub(crate) fn next(&mut self) -> Option<WatchEvent> {
        while let Some(told) = self.ready.pop_front() {
            match told {
                Told::Batch(batch, from) => {
                    let at = usize::try_from(from - batch.first_seq).unwrap_or(usize::MAX);
                    let event = self.wanted.find(&batch, at);
                    let upto = event.as_ref().map_or_else(|| batch.last_seq(), |event| event.seq);
                    self.cursor.marks.insert(batch.stream, upto);
                    if let Some(event) = event {
                        if upto < batch.last_seq() {
                            self.ready.push_front(Told::Batch(batch, upto + 1));
                        }
                        return Some(WatchEvent::Applied(event));
                    }
                }
                Told::Missing(Missing { stream, name, origin, from, to }) => {
                    self.cursor.marks.insert(stream, to);
                    let (peer, boot) = (origin.peer.0, origin.boot.0);
                    let origin = name.to_string();
                    return Some(WatchEvent::Lagged { origin, peer, boot, from, to });
                }
                Told::Flushed(flushed) => return Some(WatchEvent::Flushed(flushed)),
                Told::Upto(at, done) => {
                    // Update both together, because the timestamp implies that these streams were
                    // delivered.
                    self.cursor.at = at;
                    for stream in done {
                        self.cursor.marks.remove(&stream);
                    }
                }
            }
        }
        None
    }

    /// Like [`next`](Self::next), but returns many records at a time and ignores the filter.
    #[cfg(feature = "regions")]
    pub(crate) fn next_part(&mut self) -> Option<Part> {
        while let Some(told) = self.ready.pop_front() {
            match told {
                Told::Batch(batch, from) => {
                    self.cursor.marks.insert(batch.stream, batch.last_seq());
                    let from = usize::try_from(from - batch.first_seq).unwrap_or(usize::MAX);
                    return Some(Part::Batch(batch, from));
                }
                Told::Missing(Missing { stream, to, .. }) => {
                    self.cursor.marks.insert(stream, to);
                    return Some(Part::Missing);
                }
                Told::Flushed(flushed) => return Some(Part::Flushed(flushed)),
                Told::Upto(at, done) => {
                    self.caught_up = self.questions;
                    self.cursor.at = at;
                    for stream in done {
                        self.cursor.marks.remove(&stream);
                    }
                }
            }
        }
        None
    }

    /// Handles a live broadcast. Call this only after [`next`](Self::next) has returned `None`.
    pub(crate) fn take(&mut self, told: WatchBatch) {
        match told {
            WatchBatch::Applied(batch) => self.take_applied(batch),
            WatchBatch::Flushed(flushed) => {
                // Lost records appear in no batch, so only a page can move the cursor past them.
                self.is_behind = true;
                if self.flushes.is_none_or(|told| told < flushed.number) {
                    self.flushes = Some(flushed.number);
                    self.ready.push_back(Told::Flushed(flushed));
                }
            }
            WatchBatch::Lagged(_) => self.is_behind = true,
        }
    }

    fn take_applied(&mut self, batch: Arc<AppliedBatch>) {
        #[cfg(feature = "planted")]
        if self.tells_on_arrival {
            let first = batch.first_seq;
            return self.ready.push_back(Told::Batch(batch, first));
        }
        let Some(&mark) = self.cursor.marks.get(&batch.stream) else {
            // Only the event loop knows where a new stream starts.
            self.is_behind = true;
            return;
        };
        self.held.insert(batch.stream, batch.held);
        if batch.first_seq <= mark + 1 && mark < batch.last_seq() {
            self.ready.push_back(Told::Batch(batch, mark + 1));
        }
    }

    /// Returns the next page request, if one is needed. Call this only after all pending live
    /// batches have been handled.
    pub(crate) fn question(&mut self) -> Option<Question> {
        let marks = &self.cursor.marks;
        self.held.retain(|stream, held| marks.get(stream).is_some_and(|mark| mark < held));
        if !self.is_behind() && self.held.is_empty() {
            return None;
        }
        self.questions += 1;
        let cursor = self.cursor().cloned();
        Some(Question {
            cursor,
            begins_here: self.begins_here,
            flushes: self.flushes,
            number: self.questions,
        })
    }

    /// Handles the response to a page request.
    pub(crate) fn answer(&mut self, page: Page) {
        self.cursor = page.cursor;
        self.has_begun = true;
        self.flushes = Some(page.flushes);
        self.is_behind = !page.is_whole;
        self.held.clear();
        self.ready.extend(page.told);
    }
}
