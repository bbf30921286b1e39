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

/// Page size limit, which bounds a read to a few hundred microseconds of event loop time. The batch
/// that reaches the limit is still included.
const PAGE_BYTES: usize = 128 * 1024;
/// The fixed cost charged for each batch in addition to its size.
const BATCH_COST: usize = 1024;
/// Assumed bound on the wall clock skew between hosts, and on the difference between the times at
/// which peers forget a stream.
///
/// A stream that is absent from a cursor and was forgotten up to this long before the cursor's
/// timestamp may be reported as missing again.
const CALENDARS_AGREE: Duration = Duration::from_secs(10);
/// How long cursors keep the position of a forgotten stream.
///
/// A peer that was partitioned for longer forgets the stream later than the others, and delivers it
/// again to watchers that resume from them.
const FORGOTTEN_KEPT: Duration = Duration::from_secs(600);
const _: () = assert!(FORGOTTEN_KEPT.as_secs() > 2 * CALENDARS_AGREE.as_secs());

/// A watcher's request for the records after its cursor.
#[derive(Debug)]
pub(crate) struct Question {
    /// The watcher's position, or `None` to start at the current position.
    pub(super) cursor: Option<Cursor>,
    /// Whether the watch started at this peer's current position. If so, a stream that is new to
    /// the watcher starts where this peer adopted it.
    pub(super) begins_here: bool,
    /// The number of the last flush that the watcher received, or `None` on its first request.
    pub(super) flushes: Option<u64>,
    /// The number of requests so far, including this one. It rotates the stream that a page starts
    /// with, so that a busy stream cannot starve the others.
    pub(super) number: usize,
}

/// The response to a [`PageRequest`].
#[derive(Debug)]
pub(crate) struct Page {
    /// The position before the first item.
    pub(super) cursor: Cursor,
    pub(super) told: Vec<Told>,
    /// The number of this peer's last flush.
    pub(super) flushes: u64,
    /// Whether the page reaches the end of the log.
    pub(super) is_whole: bool,
}

/// An item queued for delivery to a watcher.
#[derive(Debug)]
pub(super) enum Told {
    /// The records of a batch, starting at this sequence number.
    Batch(Arc<AppliedBatch>, u64),
    Missing(Missing),
    Flushed(Arc<Flushed>),
    /// The end of the log: a wall-clock time before which all forgotten streams have been
    /// delivered, and the streams that can be removed from the cursor.
    Upto(u64, Vec<StreamId>),
}

/// A range of records that the log does not have.
#[derive(Debug)]
pub(super) struct Missing {
    pub(super) stream: StreamId,
    pub(super) origin: Origin,
    pub(super) name: Arc<str>,
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Page {
    /// Returns the number of requested records that the log does not have.
    pub(crate) fn missing(&self) -> u64 {
        let missing = |told: &Told| match told {
            Told::Missing(missing) => missing.to - missing.from + 1,
            _ => 0,
        };
        self.told.iter().map(missing).sum()
    }
}

/// Returns the cursor's timestamp, corrected for a source whose wall clock is ahead of this peer's.
///
/// The result is no later than the first record of this peer that the cursor lacks. If that record
/// has left the log, it is reported as missing anyway.
fn moment_here(node: &Node, now: Now, cursor: &Cursor) -> u64 {
    let mark = cursor.marks.get(&StreamId::of(node.origin())).copied().unwrap_or(0);
    let since = now.at.saturating_since(node.issued_at(Seq(mark + 1)).unwrap_or(now.at));
    let since = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    let latest = now.wall.as_millis().saturating_sub(since);
    if mark == 0 && Duration::from_millis(cursor.at.saturating_sub(latest)) > CALENDARS_AGREE {
        // The cursor gives no evidence that it was created after this process started.
        return node.origin().boot.0 / 1000;
    }
    cursor.at.min(latest)
}

/// Reads the page for a request. All records that the node has applied must already have been
/// broadcast.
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
    // Drop empty positions, so that processes that never published do not accumulate in the cursor.
    marks.retain(|_, mark| *mark > 0);

    // Read forgotten streams first, because a cursor that has advanced in a live stream counts as
    // having finished them.
    let mut done = Vec::new();
    for (origin, last, since) in node.forgotten_streams() {
        let stream = StreamId::of(origin);
        // A stream that is absent from the cursor was missed entirely if it was forgotten after the
        // cursor's timestamp.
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
    /// Remaining capacity of the page in bytes.
    room: usize,
}

impl Reader<'_> {
    /// Reads the range `next..=end` of a stream. Returns `false` if the page filled up first.
    fn read(&mut self, origin: Origin, mut next: u64, held: u64) -> bool {
        if next > held {
            return true;
        }
        for batch in self.node.logged(origin, Seq(next), Seq(held)) {
            if self.room == 0 {
                return false;
            }
            // Batches are validated before they enter the log, so this does not fail.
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
