//! Member identities, and conflict resolution between two identities with the same name.
//!
//! [`Identity`] is the public type. [`FocaIdentity`] wraps it for foca: it is cheap to clone,
//! caches the name's hash, and carries the flag for a graceful leave. foca keeps one identity per
//! name and chooses it by a total order, so peers converge regardless of message order.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::id::{Boot, Label, Origin, PeerId, PeerName};

/// The identity of one generation of a mesh member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The stable name. At most one live member has each name.
    pub name: PeerName,
    /// The advertised address, which may change on restart.
    pub addr: SocketAddr,
    /// The generation, which also identifies the member's stream.
    pub boot: Boot,
    /// The rejoin count: how often this generation rejoined after being declared down. Rejoining
    /// does not start a new stream.
    pub bump: u32,
    /// The configured region.
    pub region: Label,
    /// The configured zone.
    pub zone: Label,
}

impl Identity {
    /// Returns the peer ID, which is the hash of the name.
    #[must_use]
    pub fn peer(&self) -> PeerId {
        self.name.id()
    }

    /// Returns the origin of this generation's stream.
    #[must_use]
    pub fn origin(&self) -> Origin {
        Origin { peer: self.peer(), boot: self.boot }
    }

    /// Returns `true` if the identities are equal, ignoring the rejoin count.
    #[must_use]
    pub(super) fn eq_ignoring_rejoins(&self, other: &Self) -> bool {
        self.boot == other.boot
            && self.addr == other.addr
            && self.region == other.region
            && self.zone == other.zone
            && self.name == other.name
    }
}

/// The state of a member, according to the failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberState {
    /// The member responds to probes.
    Alive,
    /// The member failed a probe and has not refuted the suspicion. It still counts as live.
    Suspect,
    /// The member was declared down: it has crashed, stopped, or is partitioned from this peer.
    Down,
    /// The member left gracefully.
    Left,
}

impl MemberState {
    /// Returns `true` if the member is alive or suspect, so packets are still sent to it.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// An [`Identity`] in the form that foca stores.
#[derive(Clone, Debug)]
pub(super) struct FocaIdentity(Arc<Inner>);

#[derive(Debug, PartialEq, Eq)]
struct Inner {
    peer: PeerId,
    leaving: bool,
    identity: Identity,
}

impl FocaIdentity {
    pub(super) fn new(identity: Identity, leaving: bool) -> Self {
        Self(Arc::new(Inner { peer: identity.peer(), leaving, identity }))
    }

    pub(super) fn identity(&self) -> &Identity {
        &self.0.identity
    }

    pub(super) fn peer(&self) -> PeerId {
        self.0.peer
    }

    /// Returns `true` if the member issued this record itself, while leaving gracefully.
    pub(super) fn leaving(&self) -> bool {
        self.0.leaving
    }

    /// Returns the sort key for conflict resolution. A higher generation wins, then a higher rejoin
    /// count, then the leaving flag. The other fields only break ties between two processes with
    /// the same name and generation.
    fn rank(&self) -> impl Ord + '_ {
        let Identity { name, addr, boot, bump, region, zone } = self.identity();
        (*boot, *bump, self.leaving(), *addr, region, zone, name)
    }
}

/// A reference-counted [`Identity`], so that a simulation of many peers stores each identity once.
#[derive(Clone, Debug)]
pub struct Acquaintance(pub(super) FocaIdentity);

impl From<Identity> for Acquaintance {
    fn from(identity: Identity) -> Self {
        Self(FocaIdentity::new(identity, false))
    }
}

impl PartialEq for FocaIdentity {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl Eq for FocaIdentity {}

impl foca::Identity for FocaIdentity {
    /// foca identifies a member by the hash of its name, as stream origins do.
    type Addr = PeerId;

    /// Returns `None`, because `Membership` rejoins by itself, with backoff. foca would renew the
    /// identity immediately each time it is declared down, which never ends if another process has
    /// the same name.
    fn renew(&self) -> Option<Self> {
        None
    }

    fn addr(&self) -> PeerId {
        self.0.peer
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.rank() > adversary.rank()
    }
}

#[cfg(test)]
mod tests {
    use foca::Identity as _;

    use super::*;

    fn id(boot: u64, bump: u32, port: u16, leaving: bool) -> FocaIdentity {
        let identity = Identity {
            name: PeerName::new("a").expect("valid"),
            addr: SocketAddr::from(([10, 0, 0, 1], port)),
            boot: Boot(boot),
            bump,
            region: Label::default(),
            zone: Label::default(),
        };
        FocaIdentity::new(identity, leaving)
    }

    #[test]
    fn conflict_resolution_is_a_strict_total_order() {
        let ordered = [
            id(1, 0, 9, false),
            id(1, 1, 7, false),
            id(1, 1, 8, false),
            id(1, 1, 7, true),
            id(2, 0, 7, false),
        ];
        for (i, low) in ordered.iter().enumerate() {
            for high in &ordered[i + 1..] {
                assert!(high.win_addr_conflict(low) && !low.win_addr_conflict(high));
            }
        }
    }
}
