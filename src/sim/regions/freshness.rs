//! Checks the cross-region watermarks that peers report.
//!
//! Peers continually query their gateways for the freshness of other regions. A peer must not cache
//! a version that was overwritten in another region before its watermark for that region.

use std::mem::{replace, take};
use std::sync::Arc;

use futures_util::FutureExt as _;
use weft_cache::BootTime;

use super::{FreshnessQuery, ITEMS, KEYS, LOAD_DELAY, World};
use crate::sim::options::PeerAt;

/// The per-tick probability that a peer of a region queries a gateway.
const QUERY_RATE: f64 = 0.02;

impl World {
    /// Starts and advances freshness queries, then checks every peer's watermarks.
    pub(super) fn query_freshness(&mut self) {
        let (rate, count) = (self.rate_per_tick(QUERY_RATE), self.regions.len());
        for (index, region) in self.regions.iter().enumerate() {
            let any = [*self.rng.pick(&region.named_peers)];
            for &peer in if self.is_healed { &region.named_peers[..] } else { &any } {
                let gateway = *self.rng.pick(&region.named_peers[..region.gateways]);
                let other = (index + 1 + self.rng.below(count - 1)) % count;
                if region.is_running(peer) && self.rng.chance(rate) {
                    let sent_at = region.importers[peer.0].registry.time().now();
                    let (region, until) = (index, self.now + self.rng.time(LOAD_DELAY));
                    self.queries.push(FreshnessQuery {
                        region,
                        other,
                        peer,
                        gateway,
                        sent_at,
                        until,
                        response: None,
                    });
                }
            }
        }
        let mut queries = take(&mut self.queries);
        queries.retain_mut(|query| self.poll_query(query));
        self.queries = queries;
        for index in 0..count {
            for peer in self.regions[index].named_peers.clone() {
                (0..count).for_each(|other| self.check_watermark(index, peer, other));
            }
        }
    }

    /// Advances a query. Returns false once it has finished.
    ///
    /// Responses cross partitions, because a small packet may get through where records are lost.
    fn poll_query(&mut self, query: &mut FreshnessQuery) -> bool {
        let &mut FreshnessQuery { peer, gateway, other, sent_at, .. } = query;
        let region = &self.regions[query.region];
        if query.until > self.now || region.sim.is_paused(peer) || region.sim.is_paused(gateway) {
            return true;
        }
        let is_new = query.response.is_none();
        let response = query.response.get_or_insert_with(|| {
            let freshness =
                region.importers[gateway.0].freshness(self.regions[other].name.as_str());
            let freshness = freshness.filter(|_| region.sim.is_alive(gateway));
            let registry = Arc::clone(&region.importers[peer.0].registry);
            let is_hasty = self.planted.hasty;
            Box::pin(async move {
                let freshness = freshness?;
                (is_hasty || freshness.wait_for_records(&registry).await.is_some())
                    .then(|| freshness.age())
            })
        });
        let region = &mut self.regions[query.region];
        let Some(age) = response.now_or_never() else {
            if is_new {
                region.sim.wake(peer);
            }
            return true;
        };
        if let Some(age) = age {
            let received_at = region.importers[peer.0].registry.time().now();
            region.claims[peer.0][other].push((sent_at, received_at), age);
        }
        false
    }

    fn check_watermark(&mut self, index: usize, peer: PeerAt, other: usize) {
        let region = &mut self.regions[index];
        if !region.is_running(peer) {
            return;
        }
        let registry = &region.importers[peer.0].registry;
        let horizon = if self.planted.hasty {
            BootTime::from_nanos(u64::MAX)
        } else {
            registry.horizon().proven()
        };
        let Some(watermark) = region.claims[peer.0][other].take_ready(horizon) else { return };
        let true_watermark =
            self.now.saturating_sub(registry.time().now().saturating_since(watermark));
        let before = &mut region.watermarks[peer.0][other];
        *before = (watermark.max(before.0), true_watermark.max(before.1));
        let writes = self
            .writes
            .iter()
            .rev()
            .filter(|write| write.region == other && write.time < true_watermark);
        // Only the last write of each key needs checking, since it is the strictest.
        let mut checked = [false; KEYS];
        for write in writes.filter(|write| !replace(&mut checked[write.key], true)) {
            let found = region.caches[peer.0].get(&ITEMS[write.key]);
            if let Some(old) = found.filter(|&found| found < write.version) {
                self.findings.push(format!(
                    "{} {peer:?} caches v{old} of item-{} with watermark {true_watermark:?}, but v{} was written at {:?}",
                    region.name, write.key, write.version, write.time
                ));
            }
        }
    }
}
