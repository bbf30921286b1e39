//! Finds the members that can no longer be reached, because a newer process has their address.
//!
//! Waits for a response from such a *displaced* member end at once, as they do after a restart
//! under the same name. The watermark waits until the origin counts as `replaced`, because its last
//! records may still be spreading. The verdict is local, and the member's next proof revokes it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Horizon, Policy};
use crate::id::{Origin, PeerId};
use crate::time::Instant;

/// A review visits every origin. This interval for each keeps it far below 1% of a core.
const REVIEW_INTERVAL_PER_ORIGIN: Duration = Duration::from_micros(100);
/// The least interval between queries to a possible successor. It ignores those that arrive before
/// it knows this peer, and a large mesh would not query it at all.
const QUERY_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Displaced {
    peers: Vec<PeerId>,
    /// Whether two processes may claim one address.
    is_contested: bool,
    /// The earliest times of the next review, and of the next queries.
    review_at: Instant,
    query_at: Instant,
}

impl Displaced {
    pub(super) fn on_member_up(&mut self, peer: PeerId) {
        self.peers.retain(|&other| other != peer);
        self.is_contested = true;
    }
}

impl Horizon {
    pub(crate) fn displaced(&self) -> &[PeerId] {
        &self.displaced.peers
    }

    pub(crate) fn must_review_displaced(&self, now: Instant) -> bool {
        self.displaced.is_contested
            && self.displaced.review_at <= now
            && self.config.policy != Policy::Strict
    }

    /// Updates the displaced members. Given an origin and its advertised address, `route` returns
    /// where this peer sends its packets, if it is the latest generation of a member.
    pub(crate) fn review_displaced(
        &mut self,
        (own, own_addr): (Origin, SocketAddr),
        route: impl Fn(Origin, SocketAddr) -> Option<SocketAddr>,
        now: Instant,
    ) {
        let open = self.tracked.iter().filter(|(_, it)| it.closed.is_none());
        let open = open.filter(|(_, it)| it.live || !it.is_replaced());
        let tenants = open.filter_map(|(&origin, proofs)| {
            let (addr, met_at) = proofs.tenancy.address?;
            Some((origin, (route(origin, addr)?, met_at), proofs))
        });
        // Members respond only to the advertised address, so any response proves this peer's.
        let is_reached = self.tracked.values().any(|it| it.has_responded);
        let own = (own.boot, None, Instant::ZERO, is_reached.then_some(now));
        let mut newest = BTreeMap::from([(own_addr, own)]);
        for (origin, (addr, met_at), proofs) in tenants.clone().filter(|(.., it)| it.live) {
            let answered_at = proofs.latest.filter(|_| proofs.has_responded);
            let tenant = (origin.boot, Some(origin.peer), met_at, answered_at);
            newest.entry(addr).and_modify(|it| *it = tenant.max(*it)).or_insert(tenant);
        }
        let Displaced { peers, is_contested, review_at, query_at } = &mut self.displaced;
        let may_query = *query_at <= now;
        (*peers, *is_contested) = (Vec::new(), false);
        for (origin, (addr, met_at), proofs) in tenants {
            if let Some(&(boot, successor, successor_met_at, answered_at)) = newest.get(&addr)
                && origin.boot < boot
            {
                let shared_at = Some(met_at.max(successor_met_at));
                let is_silent = proofs.latest <= shared_at;
                *is_contested = true;
                if is_silent && shared_at <= answered_at {
                    peers.push(origin.peer);
                } else if is_silent && may_query {
                    self.extra_queries.extend(successor);
                    *query_at = now + QUERY_INTERVAL;
                }
            }
        }
        let origins = u32::try_from(self.tracked.len()).unwrap_or(u32::MAX);
        *review_at = now + REVIEW_INTERVAL_PER_ORIGIN * origins;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::horizon::HorizonConfig;
    use crate::id::{Boot, ClusterName, Seq};
    use crate::stream::{LogConfig, Streams};

    #[test]
    fn member_is_displaced_only_while_a_newer_one_answers_in_its_place() {
        let [own, old, new] = [1, 2, 3].map(|it| Origin { peer: PeerId(it), boot: Boot(it) });
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let addr = |host| SocketAddr::from(([10, 0, 0, host], 7_946));
        for (responders, expected) in [([new, old], [1, 0]), ([old, new], [0, 0])] {
            let log = LogConfig::new(ClusterName::new("test").unwrap().key_hasher());
            let streams = Streams::new(own, log);
            let mut horizon = Horizon::new(HorizonConfig::default());
            for origin in [old, new] {
                horizon.up(origin, &streams, at(1));
                horizon.set_address(origin, addr(2), at(1));
            }
            horizon.review_displaced((own, addr(1)), |_, addr| Some(addr), at(1));
            assert_eq!(horizon.displaced(), [], "advertising an address proves nothing");
            for (origin, count) in responders.into_iter().zip(expected) {
                horizon.tracked.entry(origin).and_modify(|it| it.has_responded = true);
                horizon.prove(origin, Seq(0), at(2), &streams);
                horizon.review_displaced((own, addr(1)), |_, addr| Some(addr), at(2));
                assert_eq!(horizon.displaced(), vec![old.peer; count]);
            }
        }
    }
}
