//! Paged reads from the repair log, with which watchers catch up.
//!
//! A request gives the watcher's position in each stream. The response is a page of the applied
//! records beyond it, in sequence order, and the ranges that the log has evicted. The log is the
//! only buffer for watchers that fall behind, resume or see a gap.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::Arrival;
use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;
use weft_proto::time::Now;

use super::cursor::{Cursor, StreamId};
use super::event::{AppliedBatch, Flushed};
use super::flushes::Flushes;
use super::unpack::Unpacker;

/// A page ends with the batch that reaches this: a few hundred microseconds of the loop's time.
const PAGE_BYTES: usize = 128 * 1024;
/// What a batch costs beside its bytes.
const BATCH_COST: usize = 1024;
/// Calendars of hosts differ by less, and so do the moments at which peers forget a stream. One that was
/// forgotten this long before a cursor was made, and is not in it, is told as missing once too often.
const CALENDARS_AGREE: Duration = Duration::from_secs(10);
/// Cursors name a stream for so long after it was forgotten. A peer that was cut off for longer forgets it later than
/// the others, and tells it anew to who comes from them.
const FORGOTTEN_KEPT: Duration = Duration::from_secs(600);
const _: () = assert!(FORGOTTEN_KEPT.as_secs() > 2 * CALENDARS_AGREE.as_secs());

/// What a watcher asks: what there is beyond its cursor.
#[derive(Debug)]
pub(crate) struct Question {
    /// Up to where it was told; `None` to begin now.
    pub(super) cursor: Option<Cursor>,
    /// It begins now, and at this peer: of a stream that is new to it, it wants what came after this peer
    /// had taken it up.
    pub(super) begins_here: bool,
    /// The number of the last flush that it was told of; `None` if it has not asked yet.
    pub(super) flushes: Option<u64>,
    /// How many it has asked. Each answer begins with another stream, so that a busy one leaves room for
    /// others.
    pub(super) number: usize,
}

/// An answer.
#[derive(Debug)]
pub(crate) struct Page {
    /// Where what is told begins.
    pub(super) cursor: Cursor,
    pub(super) told: Vec<Told>,
    /// The number of this peer's last flush.
    pub(super) flushes: u64,
    /// Whether this is all there is.
    pub(super) is_whole: bool,
}

/// Something for a watcher, in its order.
#[derive(Debug)]
pub(super) enum Told {
    /// Records of a batch, from this number on.
    Batch(Arc<AppliedBatch>, u64),
    Missing(Missing),
    Flushed(Arc<Flushed>),
    /// Nothing of what was forgotten before this moment of the calendar is left to tell, and these streams
    /// need no mark any more.
    Upto(u64, Vec<StreamId>),
}

/// Records that the log does not have.
#[derive(Debug)]
pub(super) struct Missing {
    pub(super) stream: StreamId,
    pub(super) origin: Origin,
    pub(super) name: Arc<str>,
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Page {
    /// Records that were asked for and are not to be had.
    pub(crate) fn missing(&self) -> u64 {
        let missing = |told: &Told| match told {
            Told::Missing(missing) => missing.to - missing.from + 1,
            _ => 0,
        };
        self.told.iter().map(missing).sum()
    }
}

/// The moment of a cursor, which may be by a calendar that is ahead of this peer's. It counts as no younger than
/// the first record of this peer that it lacks. Where that has left the log, it is told as missing anyway.
fn moment_here(node: &Node, now: Now, cursor: &Cursor) -> u64 {
    let mark = cursor.marks.get(&StreamId::of(node.origin())).copied().unwrap_or(0);
    let since = now.at.saturating_since(node.issued_at(Seq(mark + 1)).unwrap_or(now.at));
    let since = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    let latest = now.wall.as_millis().saturating_sub(since);
    if mark == 0 && Duration::from_millis(cursor.at.saturating_sub(latest)) > CALENDARS_AGREE {
        // Nothing shows that this process had begun.
        return node.origin().boot.0 / 1000;
    }
    cursor.at.min(latest)
}

/// Answers a question. What the node has applied must have been told to all watchers.
pub(crate) fn read(
    node: &Node,
    now: Now,
    unpacker: &mut Unpacker,
    history: &Flushes,
    mut question: Question,
) -> Page {
    if let (1, Some(cursor)) = (question.number, &mut question.cursor) {
        cursor.at = moment_here(node, now, cursor);
    }
    let (last_flush, flushed) = history.beyond(question.flushes, question.cursor.as_ref());
    let at = now.wall.as_millis();
    let gone_for = |since| now.at.saturating_since(since);
    let Question { cursor, begins_here, number, .. } = question;
    let Some(cursor) = cursor else {
        let held = node.held_streams().map(|(origin, _, held)| (origin, held));
        let forgotten = node.forgotten_streams();
        let forgotten = forgotten.filter(|&(.., since)| gone_for(since) <= FORGOTTEN_KEPT);
        let all = held.chain(forgotten.map(|(origin, last, _)| (origin, last)));
        let marks = all.map(|(origin, seq)| (StreamId::of(origin), seq.0)).collect();
        let cursor = Cursor { at, marks };
        return Page { cursor, told: Vec::new(), flushes: last_flush, is_whole: true };
    };
    let age = Duration::from_millis(at.saturating_sub(cursor.at));
    let mut reader = Reader { node, unpacker, told: Vec::new(), room: PAGE_BYTES };
    reader.told.extend(flushed.map(Told::Flushed));
    let mut page = Page { cursor, told: Vec::new(), flushes: last_flush, is_whole: false };
    let marks = &mut page.cursor.marks;
    // Processes that come and go without a record leave nothing.
    marks.retain(|_, mark| *mark > 0);

    // Before the others: a cursor that has moved on in a live stream is done with these.
    let mut done = Vec::new();
    for (origin, last, since) in node.forgotten_streams() {
        let stream = StreamId::of(origin);
        // Who does not know it has missed all of it, if it came and went after the cursor was made.
        let is_news = gone_for(since) <= age + CALENDARS_AGREE;
        let known = marks.get(&stream).copied();
        let Some(mark) = known.or_else(|| is_news.then_some(0)) else { continue };
        if mark < last.0 {
            marks.insert(stream, mark);
            if !reader.read(origin, mark + 1, last.0) {
                page.told = reader.told;
                return page;
            }
        } else if gone_for(since) > FORGOTTEN_KEPT {
            done.push(stream);
        }
    }
    let mut streams: Vec<_> = node.held_streams().collect();
    let begin = number % streams.len().max(1);
    streams.rotate_left(begin);
    for (origin, begun, held) in streams {
        let begun = if begins_here { begun.0 } else { 0 };
        let mark = *marks.entry(StreamId::of(origin)).or_insert(begun);
        if !reader.read(origin, mark + 1, held.0) {
            page.told = reader.told;
            return page;
        }
    }
    page.told = reader.told;
    page.told.push(Told::Upto(at, done));
    page.is_whole = true;
    page
}

struct Reader<'a> {
    node: &'a Node,
    unpacker: &'a mut Unpacker,
    told: Vec<Told>,
    /// Bytes that the page can still take.
    room: usize,
}

impl Reader<'_> {
    /// Takes `next..=held` of a stream; false when the page was full before its end.
    fn read(&mut self, origin: Origin, mut next: u64, held: u64) -> bool {
        if next > held {
            return true;
        }
        for batch in self.node.logged(origin, Seq(next), Seq(held)) {
            if self.room == 0 {
                return false;
            }
            // It was opened before it came into the log.
            let Ok(body) = batch.open() else { continue };
            let (first, last) = (batch.first, batch.last().0);
            if first.0 > next {
                self.miss(origin, next, first.0 - 1);
                next = first.0;
            }
            let arrival = Arrival { origin, first, count: batch.count, base: batch.base, body };
            let unpacked = self.unpacker.unpack(self.node, &arrival, 0, false);
            self.told.push(Told::Batch(Arc::new(unpacked), next));
            self.room = self.room.saturating_sub(batch.raw_len as usize + BATCH_COST);
            next = last + 1;
        }
        if next <= held {
            self.miss(origin, next, held);
        }
        true
    }

    fn miss(&mut self, origin: Origin, from: u64, to: u64) {
        let (stream, name) = (StreamId::of(origin), self.unpacker.name_of(self.node, origin.peer));
        self.told.push(Told::Missing(Missing { stream, origin, name, from, to }));
    }
}
