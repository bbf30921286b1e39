//! Broadcasts applied records and flushes to watchers, and serves their repair log requests.
//!
//! No batches are built while there are no watchers.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_proto::event::{Arrival, Flush, FlushReason};
use weft_proto::id::Namespace;
use weft_proto::node::Node;
use weft_proto::shards::{SHARDS, Touched};
use weft_proto::time::Now;

use super::Shared;
use crate::log;
use crate::runtime::Runtime;
use crate::view::Metrics;
use crate::watch::{
    Channel, FlushCause, FlushHistory, FlushedNamespace, Unpacker, WatchBatch, read_page,
};

/// Maximum repair log requests served per iteration, which takes at most about two milliseconds.
/// The rest wait for the next iteration.
const REQUESTS_PER_ITERATION_MAX: usize = 4;

/// The event loop's side of the watch channel.
pub(super) struct Watchers {
    channel: Arc<Channel>,
    runtime: Runtime,
    unpacker: Unpacker,
    flushes: FlushHistory,
    /// Pages read from the repair log.
    pages: u64,
    /// Requested records that the repair log did not have.
    missing: u64,
    /// The number of retirements that watchers have been told of.
    retirements: u64,
}

impl Watchers {
    pub(super) fn new(shared: &Shared, node: &Node) -> Self {
        let (channel, runtime) = (Arc::clone(&shared.watchers), shared.registry.runtime.clone());
        let config = node.config();
        let (unpacker, flushes) =
            (Unpacker::new(config.cluster.key_hasher()), FlushHistory::new(config.boot));
        Self { channel, runtime, unpacker, flushes, pages: 0, missing: 0, retirements: 0 }
    }

    /// Reports a cache flush. A flush in several parts is reported once, at its last part.
    pub(super) fn flushed(&mut self, node: &Node, now: Now, flush: &Flush) {
        if !flush.ends {
            return;
        }
        let (cause, reason) = match flush.reason {
            FlushReason::Joined => (FlushCause::Joined, "joined".to_owned()),
            FlushReason::Away => {
                log::warn!("flushed all caches: peers were out of contact for too long");
                (FlushCause::Away, "away".to_owned())
            }
            FlushReason::GoneShards(range)
            | FlushReason::GoneNamespaces(range)
            | FlushReason::Gone(range) => {
                let (origin, lo, hi) = (range.origin, range.lo.0, range.hi.0);
                let dropped = describe(&flush.whole);
                let reason = format!("gone: {origin} {lo}..={hi}: {dropped}");
                log::warn!(%origin, lo, hi, dropped, "flushed caches: records are unrecoverable");
                let (peer, boot) = (origin.peer.0, origin.boot.0);
                let origin = self.unpacker.stream_name(node, origin).to_string();
                (FlushCause::Gone { origin, peer, boot, from: lo, to: hi }, reason)
            }
        };
        let flushed = self.flushes.record(now, cause, namespaces(&flush.whole), reason);
        self.channel.broadcast(WatchBatch::Flushed(flushed));
    }

    /// Reports that anti-entropy changed values of a replicated namespace.
    pub(super) fn repaired(&mut self, now: Now, namespace: &Namespace) {
        let name = namespace.to_string();
        let reason = format!("repaired: anti-entropy changed values of {name}");
        let namespaces = Some(vec![FlushedNamespace { name, is_whole: true }]);
        let flushed = self.flushes.record(now, FlushCause::Repaired, namespaces, reason);
        self.channel.broadcast(WatchBatch::Flushed(flushed));
    }

    /// Reports batches from other peers that were applied together.
    pub(super) fn applied(&mut self, node: &Node, arrivals: &[Arrival]) {
        if self.channel.watchers() == 0 {
            return;
        }
        let mut seen_origins = BTreeSet::new();
        let is_last: Vec<bool> =
            arrivals.iter().rev().map(|arrival| seen_origins.insert(arrival.origin)).collect();
        for (arrival, &is_last) in arrivals.iter().zip(is_last.iter().rev()) {
            self.broadcast(node, arrival, is_last);
        }
    }

    /// Reports a batch that this peer has published.
    pub(super) fn issued(&mut self, node: &Node, arrival: &Arrival) {
        if self.channel.watchers() > 0 {
            // The local stream has no gaps, and its later batches follow in order.
            self.broadcast(node, arrival, false);
        }
    }

    fn broadcast(&mut self, node: &Node, arrival: &Arrival, is_last: bool) {
        // Read the clock here, because the iteration may have started milliseconds ago.
        let batch = self.unpacker.unpack(node, arrival, self.runtime.monotonic_nanos(), is_last);
        self.channel.broadcast(WatchBatch::Applied(Arc::new(batch)));
    }

    /// Serves watchers' requests for missed records. Returns `true` if more requests may be
    /// waiting.
    ///
    /// Must be called only after every batch that the node has applied has been broadcast.
    pub(super) fn serve_requests(&mut self, node: &Node, now: Now) -> bool {
        if self.retirements != node.retirements_applied() {
            self.retirements = node.retirements_applied();
            self.channel.prompt();
        }
        let requests = self.channel.take_requests(REQUESTS_PER_ITERATION_MAX);
        let count = requests.len();
        for (request, reply) in requests {
            let page = read_page(node, now, &mut self.unpacker, &self.flushes, request);
            self.pages += 1;
            self.missing += page.missing();
            self.channel.respond(reply, page);
        }
        count == REQUESTS_PER_ITERATION_MAX
    }

    /// Sets the watcher metrics.
    pub(super) fn fill_metrics(&self, metrics: &mut Metrics) {
        metrics.watchers = self.channel.watchers() as u64;
        metrics.watch_pages = self.pages;
        metrics.watch_records_missing = self.missing;
    }
}

/// Returns the namespaces that a flush affects, or `None` if it affects all of them.
fn namespaces(touched: &Touched) -> Option<Vec<FlushedNamespace>> {
    let namespaces = touched.within().map(|(name, shards)| FlushedNamespace {
        name: name.to_string(),
        is_whole: shards.is_all(),
    });
    touched.everywhere().is_empty().then(|| namespaces.collect())
}

/// Describes the extent of a flush for log messages and flush reasons.
fn describe(touched: &Touched) -> String {
    if touched.is_nothing() {
        return "nothing".to_owned();
    }
    if !touched.everywhere().is_empty() {
        return "all caches".to_owned();
    }
    let parts: Vec<String> = touched
        .within()
        .map(|(name, shards)| match shards.len() {
            SHARDS => name.to_string(),
            count => format!("{count}/{SHARDS} of {name}"),
        })
        .collect();
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use weft_proto::shards::ShardSet;

    use super::*;

    #[test]
    fn flush_lists_namespaces_and_whether_each_is_flushed_fully() {
        let mut touched = Touched::default();
        assert_eq!(namespaces(&touched), Some(Vec::new()));
        let mut shards = ShardSet::NONE;
        shards.insert(7);
        touched.add_by_name("orders", &shards);
        touched.add_by_name("users", &ShardSet::ALL);
        let flushed = namespaces(&touched).expect("only some namespaces should be flushed");
        let flushed: Vec<_> =
            flushed.iter().map(|namespace| (&*namespace.name, namespace.is_whole)).collect();
        assert_eq!(flushed, [("orders", false), ("users", true)]);
        assert_eq!(describe(&touched), "1/256 of orders, users");
        assert_eq!(namespaces(&Touched::everything()), None);
    }
}
