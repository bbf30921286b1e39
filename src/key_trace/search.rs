//! Searches the repair log for the records that precede a filter.
//!
//! The log belongs to the event loop, so the search reads one window of one stream per iteration.
//! It takes the streams in turn, newest records first.

use std::collections::VecDeque;

use weft_proto::clock::hlc::Hlc;
use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;

use super::filter::{Covering, Filter};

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
    found: Vec<(Hlc, Covering)>,
}

impl LogSearch {
    /// Starts a search of the records that the node has now.
    pub(crate) fn new(node: &Node) -> Self {
        let tracked = node.streams().map(|stream| (stream.origin, stream.head));
        let forgotten = node.forgotten_streams().map(|(origin, last, _)| (origin, last));
        let streams = tracked.chain(forgotten).filter(|&(_, head)| head > Seq(0)).collect();
        Self { streams, windows: 0, found: Vec::new() }
    }

    /// Reads one window. At the end, gives the result to `filter` and returns `None`.
    pub(crate) fn advance(mut self, node: &Node, filter: &Filter) -> Option<Self> {
        if let Some((origin, hi)) = self.streams.pop_front() {
            self.read_window(node, filter, origin, hi);
        }
        self.windows += 1;
        if !self.streams.is_empty() && self.windows < WINDOWS_MAX {
            return Some(self);
        }
        self.found.sort_by_key(|(timestamp, found)| (*timestamp, found.record.seq));
        filter.set_earlier(self.found.into_iter().map(|(_, found)| found).collect());
        None
    }

    fn read_window(&mut self, node: &Node, filter: &Filter, origin: Origin, hi: Seq) {
        let lo = Seq(hi.0.saturating_sub(WINDOW_RECORDS) + 1);
        let mut first = None;
        for batch in node.logged(origin, lo, hi) {
            first.get_or_insert_with(|| batch.first.min(lo));
            filter.for_each_covering(node, (origin, batch), |found| self.keep(batch.base, found));
        }
        // The log evicts the oldest batches, so an empty window ends its stream.
        if let Some(first) = first.filter(|&first| first > Seq(1)) {
            self.streams.push_back((origin, Seq(first.0 - 1)));
        }
    }

    /// Keeps the newest records, and prefers those that are known to cover the key.
    fn keep(&mut self, timestamp: Hlc, found: Covering) {
        self.found.push((timestamp, found));
        if self.found.len() > FOUND_MAX {
            let rank = |index: &usize| {
                let (timestamp, Covering { record, .. }) = &self.found[*index];
                (!record.possible, *timestamp, record.seq)
            };
            let least = (0..self.found.len()).min_by_key(rank).unwrap_or_default();
            self.found.swap_remove(least);
        }
    }
}
