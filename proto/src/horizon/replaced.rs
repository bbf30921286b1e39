//! Recognises a restart under a new name by its address (W-32).
//!
//! An origin is *replaced* if it has stayed silent while another process has answered at its
//! address. That is no proof of its end, so its stream stays open, a strict watermark keeps
//! waiting, and the next proof of the stream revokes the verdict.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{Horizon, Policy, SUPERSEDED_QUIET_PERIOD, StreamProofs, positions_of};
use crate::id::{Origin, PeerId};
use crate::stream::Streams;
use crate::time::Instant;

impl StreamProofs {
    pub(super) fn is_replaced(&self) -> bool {
        self.closed.is_none() && self.tenancy.replaced_at > self.latest
    }

    /// Returns `true` if the stream is open and has had no proof for the quiet period.
    fn is_replaceable(&self, now: Instant) -> bool {
        self.closed.is_none()
            && self.latest.is_none_or(|at| at + SUPERSEDED_QUIET_PERIOD <= now)
            && !self.is_replaced()
    }
}

impl Horizon {
    pub(crate) fn set_address(&mut self, origin: Origin, addr: SocketAddr, now: Instant) {
        self.tracked.entry(origin).and_modify(|it| it.tenancy.address = Some((addr, now)));
        self.displaced.on_member_up(origin.peer);
    }

    /// Returns the origins that have become replaced. Generations play no part, because the clock
    /// may have gone back.
    pub(crate) fn find_replaced(&self, streams: &Streams, now: Instant) -> Vec<Origin> {
        if self.config.policy == Policy::Strict || !self.dirty {
            return Vec::new();
        }
        let mut silent = BTreeMap::<SocketAddr, Vec<_>>::new();
        for (&origin, proofs) in self.tracked.iter().filter(|(_, it)| it.is_replaceable(now)) {
            let (applied, head) = positions_of(streams, origin);
            if let Some((addr, met_at)) = proofs.tenancy.address.filter(|_| applied == head) {
                silent.entry(addr).or_default().push((origin, met_at, proofs.latest));
            }
        }
        let mut replaced = Vec::new();
        if silent.is_empty() {
            return replaced;
        }
        // A closed stream gets proofs without its origin.
        for successor in self.tracked.values().filter(|it| it.closed.is_none()) {
            let Some((addr, successor_met_at)) = successor.tenancy.address else { continue };
            for &(origin, met_at, latest) in silent.get(&addr).into_iter().flatten() {
                let shared_at = met_at.max(successor_met_at);
                let quiet_at = shared_at.max(streams.moved_at(origin)) + SUPERSEDED_QUIET_PERIOD;
                if latest <= Some(shared_at)
                    && Some(shared_at) < successor.latest
                    && quiet_at <= now
                {
                    replaced.push(origin);
                }
            }
        }
        replaced
    }

    /// Stops waiting for a replaced origin, unless the policy is strict or it has a recent proof.
    pub(crate) fn set_replaced(&mut self, origin: Origin, now: Instant) {
        if self.config.policy == Policy::Available
            && let Some(proofs) = self.tracked.get_mut(&origin).filter(|it| it.is_replaceable(now))
        {
            (proofs.tenancy.replaced_at, proofs.counted, self.dirty) = (Some(now), false, true);
        }
    }

    /// Returns the members that arrived after an origin's last proof, and may not know its address.
    pub(crate) fn members_after(&self, origin: Origin) -> impl Iterator<Item = PeerId> {
        let last = self.last_contact(origin);
        let is_later = move |it: &StreamProofs| it.tenancy.address.map(|(_, at)| at) > last;
        self.tracked.iter().filter(move |(_, it)| it.live && is_later(it)).map(|(it, _)| it.peer)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::horizon::HorizonConfig;
    use crate::id::{Boot, ClusterName, Seq};
    use crate::stream::LogConfig;

    #[test]
    fn origin_is_replaced_only_while_it_is_silent_at_a_shared_address() {
        let [own, old, new] = [3, 2, 1].map(|it| Origin { peer: PeerId(it), boot: Boot(it) });
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let log = LogConfig::new(ClusterName::new("test").unwrap().key_hasher());
        let (streams, mut horizon) =
            (Streams::new(own, log), Horizon::new(HorizonConfig::default()));
        for origin in [old, new] {
            horizon.up(origin, &streams, at(1));
            horizon.set_address(origin, ([10, 0, 0, 1], 7_946).into(), at(1));
        }
        let mut prove = |origin, seconds| {
            horizon.prove(origin, Seq(0), at(seconds), &streams);
            for replaced in horizon.find_replaced(&streams, at(seconds)) {
                horizon.set_replaced(replaced, at(seconds));
            }
            horizon.reckon(&streams, at(seconds));
            [old, new].map(|origin| horizon.leaves_out(origin, &streams))
        };
        assert_eq!(prove(new, 3), [false, false], "its last records may still be spreading");
        assert_eq!(prove(new, 4), [true, false]);
        assert_eq!(prove(old, 5), [false, false]);
        assert_eq!(prove(new, 60), [false, false], "both have answered at this address");
    }
}
