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

/// See the module.
#[derive(Debug)]
pub(crate) struct Order {
    wanted: Wanted,
    /// Moves with each event that is given out.
    cursor: Cursor,
    /// It begins now, and not after another watcher's cursor.
    begins_here: bool,
    /// The cursor says something: it was given, or the loop has said where now is.
    has_begun: bool,
    /// There may be more in the loop's log.
    is_behind: bool,
    /// Up to where more is applied of a stream than was told, as far as known.
    held: BTreeMap<StreamId, u64>,
    ready: VecDeque<Told>,
    /// The number of the last flush that it was told of, or after which it began.
    flushes: Option<u64>,
    questions: usize,
    /// Whatever came by itself, this question is to be asked.
    wanted_question: usize,
    /// The last one of which all was given out that there was.
    #[cfg(feature = "regions")]
    caught_up: usize,
    /// A bug on purpose: what comes is told as it comes.
    #[cfg(feature = "planted")]
    pub(crate) tells_on_arrival: bool,
}

/// What comes next, in the order of each stream.
#[cfg(feature = "regions")]
#[derive(Debug)]
pub(crate) enum Part {
    /// The records of a batch, from this one on.
    Batch(Arc<AppliedBatch>, usize),
    /// Records that are not to be had here.
    Missing,
    /// What the caches here dropped for such.
    Flushed(Arc<Flushed>),
}

impl Order {
    /// Begins after the filter's cursor, or now: when its first question is answered.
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

    /// Where it is, once it has begun.
    pub(crate) fn cursor(&self) -> Option<&Cursor> {
        self.has_begun.then_some(&self.cursor)
    }

    /// Whether what the loop tells can wait: it has to be asked first.
    pub(super) const fn is_behind(&self) -> bool {
        self.is_behind || self.questions < self.wanted_question
    }

    /// Has the loop asked for all that there is by now. It is given out once [`caught_up`](Self::caught_up) is what this returns.
    #[cfg(feature = "regions")]
    pub(crate) const fn catch_up(&mut self) -> usize {
        self.wanted_question = self.questions + 1;
        self.wanted_question
    }

    /// The last question after which everything was given out that there was then.
    #[cfg(feature = "regions")]
    pub(crate) const fn caught_up(&self) -> usize {
        self.caught_up
    }

    /// The next event, if there is one.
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
                    // Together: the moment says that these were told.
                    self.cursor.at = at;
                    for stream in done {
                        self.cursor.marks.remove(&stream);
                    }
                }
            }
        }
        None
    }

    /// As [`next`](Self::next), many records at a time, whatever the filter says.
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

    /// Takes what the loop tells to all. To be called when there is no [`next`](Self::next) event.
    pub(crate) fn take(&mut self, told: WatchBatch) {
        match told {
            WatchBatch::Applied(batch) => self.take_applied(batch),
            WatchBatch::Flushed(flushed) => {
                // What was given up is in no batch.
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
            // The loop knows where it begins.
            self.is_behind = true;
            return;
        };
        self.held.insert(batch.stream, batch.held);
        if batch.first_seq <= mark + 1 && mark < batch.last_seq() {
            self.ready.push_back(Told::Batch(batch, mark + 1));
        }
    }

    /// What to ask the loop, if anything. To be called when there is nothing left of what it told by itself.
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

    /// Takes the answer.
    pub(crate) fn answer(&mut self, page: Page) {
        self.cursor = page.cursor;
        self.has_begun = true;
        self.flushes = Some(page.flushes);
        self.is_behind = !page.is_whole;
        self.held.clear();
        self.ready.extend(page.told);
    }
}
