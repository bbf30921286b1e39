//! Key rotation, and diagnostics for packets that cannot be decrypted.
//!
//! Tracks the keys that each peer has announced, so that a new key is used only after all live
//! peers have it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use thiserror::Error;

use super::{Node, PacketSource};
use crate::admit::{Bucket, Standing};
use crate::error::DropReason;
use crate::id::{PeerId, PeerName};
use crate::key::{Key, KeyError, KeyId, Keyring};
use crate::time::{Instant, Now};
use crate::wire::packet::Header;
use crate::wire::seal::Suite;
use crate::wire::section::{Keys, Section};

/// The reason a keyring change was refused. The keyring is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum KeyRefusal {
    /// The change is not valid for this peer's keyring.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Some live peers have not announced the key, so they might be unable to decrypt with it.
    #[error("cannot use key {id}: add it to every live peer first; missing: {}", names(.peers))]
    Lacking {
        /// The ID of the key.
        id: KeyId,
        /// The peers that have not announced the key.
        peers: Vec<PeerName>,
    },
    /// Some live peers still encrypt with the key, or have not announced which key they use.
    #[error(
        "cannot drop key {id}: switch every live peer to another key first; may still be in use \
         by: {}",
        names(.peers)
    )]
    StillUsed {
        /// The ID of the key.
        id: KeyId,
        /// The peers that may still use the key.
        peers: Vec<PeerName>,
    },
}

fn names(peers: &[PeerName]) -> String {
    peers.iter().map(PeerName::as_str).collect::<Vec<_>>().join(", ")
}

/// How long a rejected packet is reported in diagnostics.
const REJECTION_REPORT_DURATION: Duration = Duration::from_secs(60);
/// The pauses that end a series of rejected packets, depending on its rate. Peers of any release
/// retry a seed at least every 19 seconds.
const SERIES_PAUSES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(3)..=Duration::from_secs(20);

/// The keys of live peers, and the latest packets that could not be decrypted.
#[derive(Debug, Default)]
pub(super) struct PeerKeys {
    /// The key IDs that each live peer has announced, with its primary key first.
    announced: BTreeMap<PeerId, Vec<KeyId>>,
    /// Live peers whose last packet used a key other than the local primary key, and that key.
    differing: BTreeMap<PeerId, KeyId>,
    /// The last packet with an unknown key.
    unknown_key: Option<RejectedPacket>,
    /// The last packet from another cluster.
    foreign_cluster: Option<RejectedPacket>,
    /// The last packet with an unsupported wire version.
    other_version: Option<RejectedPacket>,
    /// Limits how many such packets are checked for [corruption](super::corruption).
    pub(super) corruption_checks: Bucket,
}

/// A packet that was rejected on its header alone.
#[derive(Clone, Copy, Debug)]
pub(super) struct RejectedPacket {
    pub(super) at: Instant,
    pub(super) from: SocketAddr,
    pub(super) key: Option<KeyId>,
    /// Whether it came from a seed. Seeds are expected to belong to this mesh, so their packets
    /// take precedence in diagnostics.
    pub(super) from_seed: bool,
    /// The time by which another is expected, if it is one of a series.
    next_by: Instant,
}

impl RejectedPacket {
    pub(super) const fn new(at: Instant, from: SocketAddr, from_seed: bool) -> Self {
        Self { at, from, key: None, from_seed, next_by: at }
    }

    fn replace(self, last: &mut Option<Self>) {
        let takes_precedence = |last: &Self| {
            last.from_seed && !self.from_seed && self.at < last.at + REJECTION_REPORT_DURATION
        };
        if !last.as_ref().is_some_and(takes_precedence) {
            let interval = last.map(|last| self.at.saturating_since(last.at));
            let interval = interval.filter(|interval| interval <= SERIES_PAUSES.end());
            let pause =
                interval.map(|it| (2 * it).clamp(*SERIES_PAUSES.start(), *SERIES_PAUSES.end()));
            *last = Some(Self { next_by: self.at + pause.unwrap_or_default(), ..self });
        }
    }
}

impl PeerKeys {
    pub(super) fn forget(&mut self, peer: PeerId) {
        self.announced.remove(&peer);
        self.differing.remove(&peer);
    }

    pub(super) fn record_unknown_key(&mut self, packet: RejectedPacket, key: Option<KeyId>) {
        RejectedPacket { key, ..packet }.replace(&mut self.unknown_key);
    }

    pub(super) fn record_foreign_cluster(&mut self, packet: RejectedPacket) {
        packet.replace(&mut self.foreign_cluster);
    }

    pub(super) fn record_other_version(&mut self, packet: RejectedPacket) {
        packet.replace(&mut self.other_version);
    }
}

impl Node {
    /// Handles a key announcement. Only those of live members are stored.
    pub(super) fn on_keys(
        &mut self,
        from: &PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let Keys { wanted, ids } = Keys::take(section)?;
        if self.spread.addr_of(from.origin.peer).is_some() {
            self.peer_keys.announced.insert(from.origin.peer, ids);
        }
        // The response is up to 16 bytes longer than the request, so the address must be verified.
        if wanted && from.verification == Standing::Proven {
            self.announce_keys(from.addr, false);
        }
        Ok(())
    }

    /// Announces the local keys to a peer, and requests its keys if `wanted` is set.
    fn announce_keys(&mut self, to: SocketAddr, wanted: bool) {
        if let Some(keyring) = self.gate.ring() {
            self.control.keys(to, &Keys { wanted, ids: keyring.ids().collect() });
        }
    }

    fn broadcast_keys(&mut self, wanted: bool) {
        for peer in self.spread.members().to_vec() {
            if let Some(addr) = self.spread.addr_of(peer) {
                self.announce_keys(addr, wanted);
            }
        }
    }

    /// Records which key a peer's packet used. If it is not the local primary key, it may be the
    /// only key that the peer accepts.
    pub(super) fn observe_key(&mut self, peer: PeerId, header: &Header) {
        let differing = &mut self.peer_keys.differing;
        if header.key_id != self.gate.method(None).1
            && let Some(id) = KeyId::new(header.key_id)
            && self.spread.addr_of(peer).is_some()
        {
            differing.insert(peer, id);
        } else if !differing.is_empty() {
            differing.remove(&peer);
        }
    }

    /// Returns the names of the live peers whose announced keys do not satisfy `is_safe`, and
    /// queries each again with a key that it can decrypt.
    fn query_unconfirmed_peers(&mut self, is_safe: impl Fn(&[KeyId]) -> bool) -> Vec<PeerName> {
        let live = self.spread.members().iter();
        let unconfirmed: Vec<PeerId> = live
            .filter(|peer| !self.peer_keys.announced.get(peer).is_some_and(|ids| is_safe(ids)))
            .copied()
            .collect();
        for peer in &unconfirmed {
            if let (Some(addr), Some(keyring)) = (self.spread.addr_of(*peer), self.gate.ring()) {
                let keys = Keys { wanted: true, ids: keyring.ids().collect() };
                let key = self.peer_keys.differing.get(peer).copied();
                self.control.push_standalone(addr, key, |out| keys.put(out));
            }
        }
        unconfirmed.iter().filter_map(|peer| self.name_of(*peer).cloned()).collect()
    }

    /// Returns the keyring, or `None` if the mesh is unencrypted.
    #[must_use]
    pub fn keys(&self) -> Option<&Keyring> {
        self.gate.ring()
    }

    /// Returns the cipher suite for outgoing packets, or `None` if the mesh is unencrypted.
    #[must_use]
    pub fn suite(&self) -> Option<Suite> {
        self.gate.suite()
    }

    /// Returns the source and key ID of the latest packet rejected for its key in the last minute.
    /// The ID is `None` if that packet was unencrypted.
    ///
    /// The packet is unauthenticated and may be spoofed, so this is only a diagnostic hint that
    /// peers have different keys.
    #[must_use]
    pub fn refused_key(&self, now: Now) -> Option<(SocketAddr, Option<KeyId>)> {
        let RejectedPacket { at, from, key, .. } = self.peer_keys.unknown_key?;
        (now.at < at + REJECTION_REPORT_DURATION).then_some((from, key))
    }

    /// Returns the source of the latest packet from another cluster in the last minute. Only a
    /// hint, like [`refused_key`](Self::refused_key).
    #[must_use]
    pub fn foreign_cluster(&self, now: Now) -> Option<SocketAddr> {
        let RejectedPacket { at, from, .. } = self.peer_keys.foreign_cluster?;
        (now.at < at + REJECTION_REPORT_DURATION).then_some(from)
    }

    /// Returns the source of the latest packet with an unsupported wire version in the last minute.
    /// Only a hint, like [`refused_key`](Self::refused_key).
    #[must_use]
    pub fn other_version(&self, now: Now) -> Option<SocketAddr> {
        let RejectedPacket { at, from, .. } = self.peer_keys.other_version?;
        (now.at < at + REJECTION_REPORT_DURATION).then_some(from)
    }

    /// Returns whether the packets behind [`refused_key`](Self::refused_key),
    /// [`foreign_cluster`](Self::foreign_cluster) and [`other_version`](Self::other_version) keep
    /// arriving, in that order.
    #[must_use]
    pub fn rejections_continue(&self, now: Now) -> [bool; 3] {
        let PeerKeys { unknown_key, foreign_cluster, other_version, .. } = self.peer_keys;
        [unknown_key, foreign_cluster, other_version]
            .map(|it| it.is_some_and(|it| now.at < it.next_by))
    }

    /// Adds a key to the keyring and announces it to all peers.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the key cannot be added. The keyring is unchanged.
    pub fn add_key(&mut self, key: Key) -> Result<(), KeyError> {
        self.gate.add_key(key)?;
        self.broadcast_keys(false);
        Ok(())
    }

    /// Discards the peers' key announcements and requests new ones. Call this before
    /// [`use_key`](Self::use_key) or [`drop_key`](Self::drop_key), and allow time for responses.
    pub fn ask_keys(&mut self) {
        self.peer_keys.announced.clear();
        self.broadcast_keys(true);
    }

    /// Makes a key the primary key, if every live peer has announced it.
    ///
    /// # Errors
    /// Returns [`KeyRefusal`] otherwise, and queries those peers again. The keyring is unchanged.
    pub fn use_key(&mut self, id: KeyId) -> Result<(), KeyRefusal> {
        let keyring = self.gate.ring().ok_or(KeyError::NoKeys)?;
        if keyring.find(id).is_none() {
            return Err(KeyError::Unknown(id).into());
        }
        let peers = self.query_unconfirmed_peers(|ids| ids.contains(&id));
        if !peers.is_empty() {
            return Err(KeyRefusal::Lacking { id, peers });
        }
        self.gate.use_key(id)?;
        self.broadcast_keys(false);
        Ok(())
    }

    /// Removes a key, if every live peer has announced that it encrypts with another.
    ///
    /// # Errors
    /// Returns [`KeyRefusal`] otherwise, and queries those peers again. The keyring is unchanged.
    pub fn drop_key(&mut self, id: KeyId) -> Result<(), KeyRefusal> {
        let keyring = self.gate.ring().ok_or(KeyError::NoKeys)?;
        if keyring.find(id).is_none() {
            return Err(KeyError::Unknown(id).into());
        }
        let peers = self.query_unconfirmed_peers(|ids| ids.first().is_some_and(|used| *used != id));
        if !peers.is_empty() {
            return Err(KeyRefusal::StillUsed { id, peers });
        }
        self.gate.drop_key(id)?;
        self.broadcast_keys(false);
        Ok(())
    }
}
