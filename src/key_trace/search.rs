//! Searches the repair log for the records that precede a filter.
//!
//! The log belongs to the event loop, so the search reads one window of one stream per iteration.
//! It takes the streams in turn, newest records first, and then dates one result per iteration.

use std::collections::VecDeque;

use weft_cache::BootTime;
use weft_proto::clock::hlc::Hlc;
use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::cover::Covering;
use super::filter::{Earlier, Filter};

/// The records in a window. If each has its own batch, reading them takes about a millisecond.
const WINDOW_RECORDS: u64 = 512;
/// The windows that one search reads, which cover about a million records.
const WINDOWS_MAX: usize = 2_048;
/// The number of records that a search returns.
const FOUND_MAX: usize = 16;

/// The progress of one filter's search.
pub(crate) struct LogSearch {
    /// The streams that have more records, each with the newest one that has not been read.
    streams: VecDeque<(Origin, Seq)>,
    windows: usize,
    /// The records that have not been dated.
    found: Vec<(Hlc, Origin, Covering)>,
    /// Oldest first.
    dated: Vec<Earlier>,
}

impl LogSearch {
    /// Starts a search of the records that the node has now.
    pub(crate) fn new(node: &Node) -> Self {
        let tracked = node.streams().map(|stream| (stream.origin, stream.head));
        let forgotten = node.forgotten_streams().map(|(origin, last, _)| (origin, last));
        let streams = tracked.chain(forgotten).filter(|&(_, head)| head > Seq(0)).collect();
        Self { streams, windows: 0, found: Vec::new(), dated: Vec::new() }
    }

    /// Reads one window or dates one record. At the end, gives the result to `filter` and returns
    /// `None`. `now` is the same moment on the node's clock and on the filter's.
    pub(crate) fn advance(
        mut self,
        node: &Node,
        filter: &Filter,
        now: (Instant, BootTime),
    ) -> Option<Self> {
        if let Some((origin, hi)) = self.streams.pop_front().filter(|_| self.windows < WINDOWS_MAX)
        {
            self.read_window(node, filter, origin, hi);
            self.windows += 1;
        } else if !self.found.is_empty() {
            self.date_oldest(node, now);
        } else {
            filter.set_earlier(self.dated);
            return None;
        }
        Some(self)
    }

    fn date_oldest(&mut self, node: &Node, (now, boot_time): (Instant, BootTime)) {
        self.found.sort_by_key(|(timestamp, _, found)| (*timestamp, found.record.seq));
        let (_, origin, Covering { record, is_targeted, cover }) = self.found.remove(0);
        let age = node.logged_at(origin, Seq(record.seq)).map(|at| now.saturating_since(at));
        let logged_at =
            age.map(|age| (boot_time.as_nanos() / 1_000).saturating_sub(age.as_micros() as u64));
        let is_applied = is_targeted || origin == node.origin();
        self.dated.push(Earlier { record, cover, is_applied, logged_at });
    }

    fn read_window(&mut self, node: &Node, filter: &Filter, origin: Origin, hi: Seq) {
        let lo = Seq(hi.0.saturating_sub(WINDOW_RECORDS) + 1);
        let mut first = None;
        for batch in node.logged(origin, lo, hi) {
            first.get_or_insert_with(|| batch.first.min(lo));
            filter.for_each_covering(node, (origin, batch), |found| {
                self.keep((batch.base, origin, found))
            });
        }
        // The log evicts the oldest batches, so an empty window ends its stream.
        if let Some(first) = first.filter(|&first| first > Seq(1)) {
            self.streams.push_back((origin, Seq(first.0 - 1)));
        }
    }

    /// Keeps the newest records, and prefers those that are known to cover the key.
    fn keep(&mut self, found: (Hlc, Origin, Covering)) {
        self.found.push(found);
        if self.found.len() > FOUND_MAX {
            let rank = |index: &usize| {
                let (timestamp, _, Covering { record, .. }) = &self.found[*index];
                (!record.possible, *timestamp, record.seq)
            };
            let least = (0..self.found.len()).min_by_key(rank).unwrap_or_default();
            self.found.swap_remove(least);
        }
    }
}
