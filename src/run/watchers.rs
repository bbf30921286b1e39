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

use super::now;
use crate::log;
use crate::net::monotonic_nanos;
use crate::view::Metrics;
use crate::watch::{Channel, FlushCause, FlushedNamespace, Flushes, Unpacker, WatchBatch, read};

/// Questions answered in one turn: a millisecond or two at most. The others wait for the next one.
const ANSWERS_PER_TURN: usize = 4;

/// Those who watch, and what it takes to tell them.
pub(super) struct Watchers {
    channel: Arc<Channel>,
    unpacker: Unpacker,
    flushes: Flushes,
    /// Pages read from the log.
    pages: u64,
    /// Records that were asked for, and that the log did not have.
    missing: u64,
}

impl Watchers {
    pub(super) fn new(channel: Arc<Channel>, node: &Node) -> Self {
        let config = node.config();
        let (unpacker, flushes) =
            (Unpacker::new(config.cluster.key_hasher()), Flushes::new(config.boot));
        Self { channel, unpacker, flushes, pages: 0, missing: 0 }
    }

    /// Caches were flushed, or a part of a flush was done: it is told at its end.
    pub(super) fn flushed(&mut self, node: &Node, flush: &Flush) {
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
                let origin = self.unpacker.name_of(node, origin.peer).to_string();
                (FlushCause::Gone { origin, peer, boot, from: lo, to: hi }, reason)
            }
        };
        let flushed = self.flushes.add(now(), cause, namespaces(&flush.whole), reason);
        self.channel.tell(WatchBatch::Flushed(flushed));
    }

    /// Reports that anti-entropy changed values of a replicated namespace.
    pub(super) fn repaired(&mut self, namespace: &Namespace) {
        let name = namespace.to_string();
        let reason = format!("repaired: anti-entropy changed values of {name}");
        let namespaces = Some(vec![FlushedNamespace { name, is_whole: true }]);
        let flushed = self.flushes.add(now(), FlushCause::Repaired, namespaces, reason);
        self.channel.tell(WatchBatch::Flushed(flushed));
    }

    /// Records of others were applied together.
    pub(super) fn applied(&mut self, node: &Node, arrivals: &[Arrival]) {
        if self.channel.watchers() == 0 {
            return;
        }
        let mut later = BTreeSet::new();
        let is_last: Vec<bool> =
            arrivals.iter().rev().map(|arrival| later.insert(arrival.origin)).collect();
        for (arrival, &is_last) in arrivals.iter().zip(is_last.iter().rev()) {
            self.tell(node, arrival, is_last);
        }
    }

    /// Own records were numbered.
    pub(super) fn issued(&mut self, node: &Node, arrival: &Arrival) {
        if self.channel.watchers() > 0 {
            // Their stream has no holes, and the rest of it follows.
            self.tell(node, arrival, false);
        }
    }

    fn tell(&mut self, node: &Node, arrival: &Arrival, is_last: bool) {
        // Read here and not at the start of the turn, which may be milliseconds ago.
        let batch = self.unpacker.unpack(node, arrival, monotonic_nanos(), is_last);
        self.channel.tell(WatchBatch::Applied(Arc::new(batch)));
    }

    /// Answers those who lack something. To be called when everything that the node has applied was told.
    /// True when more of them wait.
    pub(super) fn answer(&mut self, node: &Node, now: Now) -> bool {
        let asked = self.channel.take(ANSWERS_PER_TURN);
        let count = asked.len();
        for (question, answer) in asked {
            let page = read(node, now, &mut self.unpacker, &self.flushes, question);
            self.pages += 1;
            self.missing += page.missing();
            self.channel.answer(answer, page);
        }
        count == ANSWERS_PER_TURN
    }

    /// Sets the watcher metrics.
    pub(super) fn fill_metrics(&self, metrics: &mut Metrics) {
        metrics.watchers = self.channel.watchers() as u64;
        metrics.watch_pages = self.pages;
        metrics.watch_records_missing = self.missing;
    }
}

/// What a flush drops, for programs.
fn namespaces(touched: &Touched) -> Option<Vec<FlushedNamespace>> {
    let within = touched.within().map(|(name, shards)| FlushedNamespace {
        name: name.to_string(),
        is_whole: shards.is_all(),
    });
    touched.everywhere().is_empty().then(|| within.collect())
}

/// The same, for people.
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
            some => format!("{some}/{SHARDS} of {name}"),
        })
        .collect();
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use weft_proto::shards::ShardSet;

    use super::*;

    #[test]
    fn a_flush_says_which_namespaces_went_and_whether_in_full() {
        let mut touched = Touched::default();
        assert_eq!(namespaces(&touched), Some(Vec::new()));
        let mut some = ShardSet::NONE;
        some.insert(7);
        touched.add_by_name("orders", &some);
        touched.add_by_name("users", &ShardSet::ALL);
        let said = namespaces(&touched).expect("not all of them");
        let said: Vec<_> = said.iter().map(|one| (&*one.name, one.is_whole)).collect();
        assert_eq!(said, [("orders", false), ("users", true)]);
        assert_eq!(describe(&touched), "1/256 of orders, users");
        assert_eq!(namespaces(&Touched::everything()), None);
    }
}
