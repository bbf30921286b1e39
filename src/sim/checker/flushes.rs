//! Models flushes: the versions that a peer may no longer serve afterwards, and the unapplied
//! writes that a flush covers.

use std::time::Duration;

use weft_proto::event::{Flush, FlushReason};
use weft_proto::id::KeyHash;
use weft_proto::node::Node;
use weft_proto::shards::{ShardSet, shard_of};
use weft_proto::wire::section::StreamRange;

use super::{Checker, PeerState, Target, Write};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// Returns whether a range is still in some log, but cannot be fetched from any member that `peer`
/// knows.
///
/// This happens when a peer is partitioned with only joining peers. They adopted the stream after
/// the range and will never fetch it.
fn is_unreachable(sim: &Sim, peer: PeerAt, StreamRange { origin, lo, hi }: StreamRange) -> bool {
    let members = sim.live_view(peer);
    let others = sim.live().filter(|&other| other != peer).map(|other| sim.node(other));
    let (reachable, unreachable): (Vec<_>, Vec<_>) =
        others.partition(|node| members.contains(&node.origin()));
    let has_range = |node: &Node| node.logged(origin, lo, hi).next().is_some();
    !reachable.is_empty()
        && reachable.into_iter().all(|node| node.held_of(origin) >= hi && !has_range(node))
        && unreachable.into_iter().any(has_range)
}

impl Checker {
    /// Classifies a flush at its first step, when it was decided, and counts it at its last.
    fn count_flush(&mut self, sim: &Sim, peer: PeerAt, flush: &Flush) {
        let current = (peer, flush.reason);
        if !self.flushing.contains(&current) {
            self.flushing.push(current);
            self.avoidable_flushes += u64::from(match flush.reason {
                FlushReason::Joined => false,
                FlushReason::Gone(range) => !is_unreachable(sim, peer, range),
                _ => true,
            });
        }
        if flush.ends {
            // The last part ends the flushes of all lost ranges.
            let is_join = flush.reason == FlushReason::Joined;
            self.flushing.retain(|other| *other != current && (other.0 != peer || is_join));
            self.flushes[usize::from(flush.reason != FlushReason::Joined)] += 1;
        }
    }

    pub(super) fn on_flush(&mut self, sim: &Sim, peer: PeerAt, flush: &Flush) {
        self.count_flush(sim, peer, flush);
        // The caches apply a flush whole, with its last part. Until then it excuses nothing.
        if !flush.ends {
            return;
        }
        let named = flush.whole.within().find(|(name, _)| **name == self.namespace);
        let shards = named.map_or(ShardSet::NONE, |(_, shards)| *shards);
        let shards = shards.union(flush.whole.everywhere());
        let order = self.order;
        self.state_mut(peer).flushed.push((order, sim.now(), shards));
        // A joining peer starts at the other peers' positions. With single-flight loads, it may
        // then get a value from them that predates a change that has not been published.
        let newest = if self.single_flight && flush.reason == FlushReason::Joined {
            self.applied_versions(sim, peer)
        } else {
            self.source.clone()
        };
        let hashes = &self.hashes;
        let PeerState { min_version, min_stale_version, .. } = &mut self.peers[peer.0];
        for min_version in [min_version, min_stale_version] {
            for (key, min_version) in min_version.iter_mut().enumerate() {
                if shards.contains(shard_of(KeyHash(hashes[key]))) {
                    *min_version = newest[key].max(*min_version);
                }
            }
        }
    }

    /// Returns, for each key, the newest version among the writes that a peer considers applied.
    fn applied_versions(&self, sim: &Sim, peer: PeerAt) -> Vec<u32> {
        let mut newest = vec![0; self.source.len()];
        for (&origin, writes) in &self.streams {
            let applied =
                usize::try_from(sim.node(peer).applied_of(origin).0).unwrap_or(usize::MAX);
            for write in writes.iter().take(applied) {
                match write.target {
                    Target::Key(key, version) if write.options.zone.is_none() => {
                        let newest = &mut newest[key as usize];
                        *newest = version.max(*newest);
                    }
                    Target::Bulk(_, index) => {
                        for (newest, &version) in
                            newest.iter_mut().zip(&self.bulk_versions[index as usize])
                        {
                            *newest = version.max(*newest);
                        }
                    }
                    Target::Key(..) | Target::Replicated => {}
                }
            }
        }
        newest
    }

    /// Returns whether a process flushed everything that `write` could affect, after it was
    /// published and no later than `deadline`.
    pub(super) fn is_flushed(&self, state: &PeerState, write: &Write, deadline: Duration) -> bool {
        let later = state.flushed.iter().rev().take_while(|(order, ..)| *order > write.order);
        let mut flushed = later.filter(|(_, time, _)| *time <= deadline).map(|(.., shards)| shards);
        match write.target {
            Target::Key(key, _) => {
                let shard = shard_of(KeyHash(self.hashes[key as usize]));
                flushed.any(|shards| shards.contains(shard))
            }
            // A replica that misses the record recovers the value through anti-entropy.
            Target::Replicated => true,
            // Missing a record that invalidates nothing, such as a lease renewal, is harmless.
            Target::Bulk(_, index) => {
                self.bulk_versions[index as usize].iter().all(|&version| version == 0)
                    || flushed.fold(ShardSet::NONE, |all, shards| all.union(shards)).is_all()
            }
        }
    }
}
