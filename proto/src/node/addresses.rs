//! Candidate advertised addresses, and fallback routes to members with unusable addresses.
//!
//! A peer bound to all interfaces advertises one address, whose IP version this peer's socket may
//! not support. If its packets still arrive, this peer replies to their source address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::Node;
use crate::event::Reach;
use crate::id::PeerId;
use crate::member::{Answered, Identity, MEMBERS_MAX, MemberTransmit, Target, Unreached};
use crate::time::{Instant, Now};

/// The observed source addresses of members whose advertised addresses are unreachable.
#[derive(Debug)]
pub(super) struct Routes {
    reach: Reach,
    observed: BTreeMap<PeerId, Option<SocketAddr>>,
    /// When and from where this peer last received one of its own packets.
    pub(super) echoed: Option<(Instant, SocketAddr)>,
}

/// How long a self-addressed packet is reported. Seeds are contacted every 15 seconds.
const ECHO_REPORT_DURATION: Duration = Duration::from_secs(60);

impl Routes {
    pub(super) const fn new(reach: Reach) -> Self {
        Self { reach, observed: BTreeMap::new(), echoed: None }
    }

    /// Returns the address to use for a peer that advertises `addr`.
    fn resolve(&self, peer: PeerId, addr: SocketAddr) -> SocketAddr {
        let observed = || self.observed.get(&peer).copied().flatten();
        if self.reach.includes(addr) { addr } else { observed().unwrap_or(addr) }
    }

    pub(super) fn forget(&mut self, peer: PeerId) {
        self.observed.remove(&peer);
    }

    /// Rewrites a membership message's destination to a reachable address.
    pub(super) fn redirect(&self, mut transmit: MemberTransmit) -> MemberTransmit {
        if let (Target::Addr(addr), Some(peer)) = (transmit.to, transmit.peer) {
            transmit.to = Target::Addr(self.resolve(peer, addr));
        }
        transmit
    }
}

impl Node {
    /// Sets the host addresses that this peer listens on, in order of preference.
    ///
    /// If the advertised address disappears or proves unreachable, the node advertises another. Use
    /// this only if no advertised address was configured.
    pub fn set_addresses(&mut self, now: Now, addresses: Vec<SocketAddr>) {
        if self.config.bugs().addresses_kept {
            return;
        }
        self.membership.set_addresses(now.at, addresses);
        self.drain_members(now);
    }

    /// Declares that the driver's socket now supports both IP versions.
    #[doc(hidden)]
    pub const fn reach_all(&mut self) {
        (self.config.reach, self.routes.reach) = (Reach::All, Reach::All);
    }

    /// Returns the latest hello reply of the last minute, which shows this peer's observed address.
    #[must_use]
    pub fn answered(&self, now: Now) -> Option<&Answered> {
        self.membership.answered(now.at)
    }

    /// Returns the members that are trying to join but are unreachable at their advertised address.
    pub fn unreached(&self, now: Now) -> impl Iterator<Item = &Unreached> {
        self.membership.unreached(now.at)
    }

    /// Returns the source of a packet that this peer received from itself in the last minute, which
    /// means that a seed address points to this peer.
    #[must_use]
    pub fn echoed(&self, now: Now) -> Option<SocketAddr> {
        self.routes
            .echoed
            .filter(|(at, _)| now.at < *at + ECHO_REPORT_DURATION)
            .map(|(_, from)| from)
    }

    /// Returns the address to use for a member.
    ///
    /// If its advertised address is unreachable, tracks its source address until it leaves or is
    /// removed from the member list.
    pub(super) fn route_to(&mut self, identity: &Identity) -> SocketAddr {
        let (peer, routes) = (identity.peer(), &mut self.routes);
        if !routes.reach.includes(identity.addr) && !routes.observed.contains_key(&peer) {
            if routes.observed.len() >= MEMBERS_MAX {
                routes.observed.retain(|&peer, _| self.membership.member(peer).is_some());
            }
            if routes.observed.len() < MEMBERS_MAX {
                routes.observed.insert(peer, None);
            }
        }
        routes.resolve(peer, identity.addr)
    }

    /// Records that a packet from `peer` arrived from the verified address `from`.
    pub(super) fn observe_source(&mut self, now: Now, peer: PeerId, from: SocketAddr) {
        let Some(observed) = self.routes.observed.get_mut(&peer) else { return };
        if observed.replace(from) != Some(from) && self.spread.addr_of(peer).is_some() {
            self.spread.add(peer, from, now.at, &mut self.rng);
        }
    }
}
