//! Paged reads from the repair log, with which watchers catch up.
//!
//! A request gives the watcher's position in each stream. The response is a page of the applied
//! records beyond it, in sequence order, and the ranges that the log has evicted. The log is the
//! only buffer for watchers that fall behind, resume or see a gap.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::Arrival;
use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;
use weft_proto::stream::MarkerBasis;
use weft_proto::time::Now;

use super::cursor::{Cursor, StreamId};
use super::event::{AppliedBatch, Flushed};
use super::flushes::FlushHistory;
use super::retired::Unread;
use super::unpack::Unpacker;
use crate::tree::CollectTree as _;

/// Page size limit, which bounds a read to a few hundred microseconds of event loop time. The batch
/// that reaches the limit is still included.
const PAGE_BYTES: usize = 128 * 1024;
/// The fixed cost charged for each batch in addition to its size.
const BATCH_OVERHEAD_BYTES: usize = 1024;
/// Assumed bound on the wall clock skew between hosts, and on the difference between the times at
/// which peers forget a stream.
///
/// A stream that is absent from a cursor and was forgotten up to this long before the cursor's
/// timestamp may be reported as missing again.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);
/// How long cursors keep the position of a forgotten stream.
///
/// A peer that was partitioned for longer forgets the stream later than the others, and delivers it
/// again to watchers that resume from them.
const FORGOTTEN_RETENTION: Duration = Duration::from_secs(600);
const _: () = assert!(FORGOTTEN_RETENTION.as_secs() > 2 * CLOCK_SKEW_MAX.as_secs());

/// The number of streams that a cursor keeps although this peer does not know them. A few may be
/// beyond a partition, and would be delivered again. More are left over from departed processes.
const UNKNOWN_STREAMS_MAX: usize = 256;

/// A watcher's request for the records after its cursor.
#[derive(Debug)]
pub(crate) struct PageRequest {
    /// The watcher's position, or `None` to start at the current position.
    pub(super) cursor: Option<Cursor>,
    /// Whether the watch started at this peer's current position. If so, a stream that is new to
    /// the watcher starts where this peer adopted it.
    pub(super) starts_at_head: bool,
    /// The number of the last flush that the watcher received, or `None` on its first request.
    pub(super) last_flush: Option<u64>,
    /// The number of requests so far, including this one. It rotates the stream that a page starts
    /// with, so that a busy stream cannot starve the others.
    pub(super) number: usize,
}

/// The response to a [`PageRequest`].
#[derive(Debug)]
pub(crate) struct Page {
    /// The position before the first item.
    pub(super) cursor: Cursor,
    pub(super) items: Vec<Item>,
    /// The number of this peer's last flush.
    pub(super) last_flush: u64,
    /// Whether the page reaches the end of the log.
    pub(super) is_complete: bool,
    /// Whether it passes over a forgotten stream without reporting its records as missing.
    pub(super) omits_streams: bool,
}

/// An item queued for delivery to a watcher.
#[derive(Debug)]
pub(super) enum Item {
    /// The records of a batch, starting at this sequence number.
    Batch(Arc<AppliedBatch>, u64),
    Missing(Missing),
    Flushed(Arc<Flushed>),
    /// A retirement whose streams have all been delivered.
    Retired(StreamId),
    /// The end of the log: a wall-clock time before which all forgotten streams have been
    /// delivered, and the streams that can be removed from the cursor.
    Checkpoint(u64, Vec<StreamId>),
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
        let missing = |item: &Item| match item {
            Item::Missing(missing) => missing.to - missing.from + 1,
            _ => 0,
        };
        self.items.iter().map(missing).sum()
    }
}

/// Returns the cursor's timestamp, corrected for a source whose wall clock is ahead of this peer's.
///
/// The result is no later than the first record of this peer that the cursor lacks. If that record
/// has left the log, it is reported as missing anyway.
fn local_timestamp(node: &Node, now: Now, cursor: &Cursor) -> u64 {
    let position =
        cursor.positions.get(&StreamId::from_origin(node.origin())).copied().unwrap_or(0);
    let since = now.at.saturating_since(node.issued_at(Seq(position + 1)).unwrap_or(now.at));
    let since = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    let latest = now.wall.as_millis().saturating_sub(since);
    if position == 0
        && Duration::from_millis(cursor.timestamp_ms.saturating_sub(latest)) > CLOCK_SKEW_MAX
    {
        // The cursor gives no evidence that it was created after this process started.
        return node.origin().boot.0 / 1000;
    }
    cursor.timestamp_ms.min(latest)
}

/// Reads the page for a request. All records that the node has applied must already have been
/// broadcast.
pub(crate) fn read_page(
    node: &Node,
    now: Now,
    unpacker: &mut Unpacker,
    history: &FlushHistory,
    mut request: PageRequest,
) -> Page {
    if let (1, Some(cursor)) = (request.number, &mut request.cursor) {
        cursor.timestamp_ms = local_timestamp(node, now, cursor);
    }
    let (last_flush, flushed) = history.missed_since(request.last_flush, request.cursor.as_ref());
    let now_ms = now.wall.as_millis();
    let elapsed = |since| now.at.saturating_since(since);
    let PageRequest { cursor, starts_at_head, number, .. } = request;
    let Some(cursor) = cursor else {
        let live =
            node.held_streams().map(|(origin, _, applied_through)| (origin, applied_through));
        // A retirement stands for the many markers that a new peer copies.
        let recent = node.markers().filter(|(_, marker)| {
            let is_copy = marker.is_retired && marker.basis == MarkerBasis::Join;
            !is_copy && marker.last.0 > 0 && elapsed(marker.at) <= FORGOTTEN_RETENTION
        });
        let all = live.chain(recent.map(|(origin, marker)| (origin, marker.last)));
        let positions =
            all.map(|(origin, seq)| (StreamId::from_origin(origin), seq.0)).collect_tree();
        let cursor = Cursor { timestamp_ms: now_ms, positions };
        return Page {
            cursor,
            items: Vec::new(),
            last_flush,
            is_complete: true,
            omits_streams: false,
        };
    };
    let age = Duration::from_millis(now_ms.saturating_sub(cursor.timestamp_ms));
    let mut reader = Reader { node, unpacker, items: Vec::new(), remaining_bytes: PAGE_BYTES };
    reader.items.extend(flushed.map(Item::Flushed));
    let mut page =
        Page { cursor, items: Vec::new(), last_flush, is_complete: false, omits_streams: false };
    let positions = &mut page.cursor.positions;
    // Drop empty positions, so that processes that never published do not accumulate in the cursor.
    positions.retain(|_, position| *position > 0);

    // Read forgotten streams first, because a cursor that has advanced in a live stream counts as
    // having finished them.
    let Unread { retirements, streams: mut unread } = Unread::find(node, positions, starts_at_head);
    let (mut finished, mut unknown) =
        (Vec::new(), positions.keys().copied().collect_tree::<BTreeSet<_>>());
    for (origin, marker) in node.markers() {
        let stream = StreamId::from_origin(origin);
        // A stream that is absent from the cursor was missed entirely if it was forgotten after the
        // cursor's timestamp.
        let is_recent =
            marker.basis == MarkerBasis::Agreement && elapsed(marker.at) <= age + CLOCK_SKEW_MAX;
        let known = unknown.take(&stream).map(|stream| positions[&stream]);
        let Some(position) = known.or_else(|| is_recent.then_some(0)) else {
            page.omits_streams |= marker.last.0 > 0;
            continue;
        };
        if position < marker.last.0 {
            unread.insert(origin, marker.last);
        } else if elapsed(marker.at) > FORGOTTEN_RETENTION {
            finished.push(stream);
        }
    }
    for (origin, last) in unread {
        let position = *positions.entry(StreamId::from_origin(origin)).or_default();
        if !reader.read(origin, position + 1, last.0) {
            page.items = reader.items;
            return page;
        }
    }
    reader.items.extend(retirements.into_iter().map(Item::Retired));
    let mut streams: Vec<_> = node.held_streams().collect();
    for &(origin, ..) in &streams {
        unknown.remove(&StreamId::from_origin(origin));
    }
    if node.joined() && unknown.len() > UNKNOWN_STREAMS_MAX {
        finished.extend(unknown);
    }
    streams.retain(|(origin, ..)| !origin.is_retirement());
    let rotation = number % streams.len().max(1);
    streams.rotate_left(rotation);
    for (origin, start, applied_through) in streams {
        let start = if starts_at_head { start.0 } else { 0 };
        let position = *positions.entry(StreamId::from_origin(origin)).or_insert(start);
        if !reader.read(origin, position + 1, applied_through.0) {
            page.items = reader.items;
            return page;
        }
    }
    page.items = reader.items;
    page.items.push(Item::Checkpoint(now_ms, finished));
    page.is_complete = true;
    page
}

struct Reader<'a> {
    node: &'a Node,
    unpacker: &'a mut Unpacker,
    items: Vec<Item>,
    /// Remaining capacity of the page in bytes.
    remaining_bytes: usize,
}

impl Reader<'_> {
    /// Reads the range `next..=end` of a stream. Returns `false` if the page filled up first.
    fn read(&mut self, origin: Origin, mut next: u64, end: u64) -> bool {
        if next > end {
            return true;
        }
        for batch in self.node.logged(origin, Seq(next), Seq(end)) {
            if self.remaining_bytes == 0 {
                return false;
            }
            // Batches are validated before they enter the log, so this does not fail.
            let Ok(body) = batch.open() else { continue };
            let (first, last) = (batch.first, batch.last().0);
            if first.0 > next {
                self.push_missing(origin, next, first.0 - 1);
                next = first.0;
            }
            let arrival = Arrival { origin, first, count: batch.count, base: batch.base, body };
            let unpacked = self.unpacker.unpack(self.node, &arrival, 0, false);
            self.items.push(Item::Batch(Arc::new(unpacked), next));
            self.remaining_bytes =
                self.remaining_bytes.saturating_sub(batch.raw_len as usize + BATCH_OVERHEAD_BYTES);
            next = last + 1;
        }
        if next <= end {
            self.push_missing(origin, next, end);
        }
        true
    }

    fn push_missing(&mut self, origin: Origin, from: u64, to: u64) {
        let (stream, name) =
            (StreamId::from_origin(origin), self.unpacker.stream_name(self.node, origin));
        self.items.push(Item::Missing(Missing { stream, origin, name, from, to }));
    }
}
