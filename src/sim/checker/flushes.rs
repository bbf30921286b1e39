//! Models flushes: the versions that a peer may no longer serve afterwards, and the unapplied
//! writes that a flush covers.

use std::time::Duration;

use weft_proto::event::{Flush, FlushReason};
use weft_proto::id::KeyHash;
use weft_proto::node::Node;
use weft_proto::shards::{ShardSet, shard_of};
use weft_proto::wire::section::StreamRange;

use super::{Judge, Known, What, Write};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// Returns whether a range is still in some log, but cannot be fetched from any member that `peer`
/// knows.
///
/// This happens when a peer is partitioned with only joining peers. They adopted the stream after
/// the range and will never fetch it.
fn is_out_of_reach(sim: &Sim, at: PeerAt, StreamRange { origin, lo, hi }: StreamRange) -> bool {
    let members = sim.live_at(at);
    let others = sim.live().filter(|&other| other != at).map(|other| sim.node(other));
    let (near, far): (Vec<_>, Vec<_>) = others.partition(|node| members.contains(&node.origin()));
    let logs = |node: &Node| node.logged(origin, lo, hi).next().is_some();
    !near.is_empty()
        && near.into_iter().all(|node| node.held_of(origin) >= hi && !logs(node))
        && far.into_iter().any(logs)
}

impl Judge {
    /// Classifies a flush at its first step, when it was decided, and counts it at its last.
    fn count_flush(&mut self, sim: &Sim, at: PeerAt, flush: &Flush) {
        let this = (at, flush.reason);
        if !self.flushing.contains(&this) {
            self.flushing.push(this);
            self.avoidable_flushes += u64::from(match flush.reason {
                FlushReason::Joined => false,
                FlushReason::Gone(range) => !is_out_of_reach(sim, at, range),
                _ => true,
            });
        }
        if flush.ends {
            self.flushing.retain(|other| *other != this);
            self.flushes[usize::from(flush.reason != FlushReason::Joined)] += 1;
        }
    }

    pub(super) fn flushed(&mut self, sim: &Sim, at: PeerAt, flush: &Flush) {
        self.count_flush(sim, at, flush);
        let named = flush.now.within().find(|(name, _)| **name == self.namespace);
        let shards = named.map_or(ShardSet::NONE, |(_, shards)| *shards);
        let shards = shards.union(flush.now.everywhere());
        let order = self.order;
        self.known(at).flushed.push((order, sim.now(), shards));
        // A joining peer starts at the other peers' positions. With single-flight loads, it may
        // then get a value from them that predates a change that has not been published.
        let newest = if self.loads_once && flush.reason == FlushReason::Joined {
            self.taken_up(sim, at)
        } else {
            self.truth.clone()
        };
        let hashes = &self.hashes;
        let Known { least, least_shown, .. } = &mut self.known[at.0];
        for least in [least, least_shown] {
            for (key, least) in least.iter_mut().enumerate() {
                if shards.contains(shard_of(KeyHash(hashes[key]))) {
                    *least = newest[key].max(*least);
                }
            }
        }
    }

    /// Returns, for each key, the newest version among the writes that a peer considers applied.
    fn taken_up(&self, sim: &Sim, at: PeerAt) -> Vec<u32> {
        let mut newest = vec![0; self.truth.len()];
        for (&origin, writes) in &self.streams {
            let applied = usize::try_from(sim.node(at).applied_of(origin).0).unwrap_or(usize::MAX);
            for write in writes.iter().take(applied) {
                match write.what {
                    What::Key(key, version) if write.says.zone.is_none() => {
                        let newest = &mut newest[key as usize];
                        *newest = version.max(*newest);
                    }
                    What::Broad(_, place) => {
                        for (newest, &then) in newest.iter_mut().zip(&self.broad[place as usize]) {
                            *newest = then.max(*newest);
                        }
                    }
                    What::Key(..) | What::Held => {}
                }
            }
        }
        newest
    }

    /// Returns whether a process flushed everything that `write` could affect, after it was
    /// published and no later than `deadline`.
    pub(super) fn is_flushed(&self, known: &Known, write: &Write, by: Duration) -> bool {
        let later = known.flushed.iter().rev().take_while(|(order, ..)| *order > write.order);
        let mut flushed = later.filter(|(_, at, _)| *at <= by).map(|(.., shards)| shards);
        match write.what {
            What::Key(key, _) => {
                let shard = shard_of(KeyHash(self.hashes[key as usize]));
                flushed.any(|shards| shards.contains(shard))
            }
            // A replica that misses the record recovers the value through anti-entropy.
            What::Held => true,
            // Missing a record that invalidates nothing, such as a lease renewal, is harmless.
            What::Broad(_, place) => {
                self.broad[place as usize].iter().all(|&then| then == 0)
                    || flushed.fold(ShardSet::NONE, |all, shards| all.union(shards)).is_all()
            }
        }
    }
}
