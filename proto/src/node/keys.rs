//! Key rotation, and diagnostics for packets that cannot be decrypted.
//!
//! Tracks the keys that each peer has announced, so that a new key is used only after all live
//! peers have it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use thiserror::Error;

use super::{Node, PacketSource};
use crate::admit::Standing;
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
const REFUSED_FOR: Duration = Duration::from_secs(60);

/// The keys of live peers, and the latest packets that could not be decrypted.
#[derive(Debug, Default)]
pub(super) struct PeerKeys {
    /// The key IDs that each live peer has announced, with its primary key first.
    peers: BTreeMap<PeerId, Vec<KeyId>>,
    /// Live peers whose last packet used a key other than the local primary key, and that key.
    others: BTreeMap<PeerId, KeyId>,
    /// The last packet with an unknown key.
    refused: Option<Refused>,
    /// The last packet from another cluster.
    foreign: Option<Refused>,
    /// The last packet with an unsupported wire version.
    other_version: Option<Refused>,
}

/// A packet that was rejected on its header alone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refused {
    pub(super) at: Instant,
    pub(super) from: SocketAddr,
    pub(super) key: Option<KeyId>,
    /// Whether it came from a seed. Seeds are expected to belong to this mesh, so their packets
    /// take precedence in diagnostics.
    pub(super) by_seed: bool,
}

impl Refused {
    fn replace(self, last: &mut Option<Self>) {
        let says_more =
            |last: &Self| last.by_seed && !self.by_seed && self.at < last.at + REFUSED_FOR;
        if !last.as_ref().is_some_and(says_more) {
            *last = Some(self);
        }
    }
}

impl PeerKeys {
    pub(super) fn forget(&mut self, peer: PeerId) {
        self.peers.remove(&peer);
        self.others.remove(&peer);
    }

    pub(super) fn refused(&mut self, packet: Refused) {
        packet.replace(&mut self.refused);
    }

    pub(super) fn foreign(&mut self, packet: Refused) {
        packet.replace(&mut self.foreign);
    }

    pub(super) fn other_version(&mut self, packet: Refused) {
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
            self.peer_keys.peers.insert(from.origin.peer, ids);
        }
        // The response is up to 16 bytes longer than the request, so the address must be verified.
        if wanted && from.standing == Standing::Proven {
            self.tell_keys(from.addr, false);
        }
        Ok(())
    }

    /// Announces the local keys to a peer, and requests its keys if `wanted` is set.
    fn tell_keys(&mut self, to: SocketAddr, wanted: bool) {
        if let Some(ring) = self.gate.ring() {
            self.control.keys(to, &Keys { wanted, ids: ring.ids().collect() });
        }
    }

    fn tell_all(&mut self, wanted: bool) {
        for peer in self.spread.members().to_vec() {
            if let Some(addr) = self.spread.addr_of(peer) {
                self.tell_keys(addr, wanted);
            }
        }
    }

    /// Records which key a peer's packet used. If it is not the local primary key, it may be the
    /// only key that the peer accepts.
    pub(super) fn note_key(&mut self, peer: PeerId, header: &Header) {
        let others = &mut self.peer_keys.others;
        if header.key_id != self.gate.method(None).1
            && let Some(id) = KeyId::new(header.key_id)
            && self.spread.addr_of(peer).is_some()
        {
            others.insert(peer, id);
        } else if !others.is_empty() {
            others.remove(&peer);
        }
    }

    /// Returns the names of the live peers whose announced keys do not satisfy `is_safe`, and
    /// queries each again with a key that it can decrypt.
    fn unconfirmed(&mut self, is_safe: impl Fn(&[KeyId]) -> bool) -> Vec<PeerName> {
        let live = self.spread.members().iter();
        let unconfirmed: Vec<PeerId> = live
            .filter(|peer| !self.peer_keys.peers.get(peer).is_some_and(|ids| is_safe(ids)))
            .copied()
            .collect();
        for peer in &unconfirmed {
            if let (Some(addr), Some(ring)) = (self.spread.addr_of(*peer), self.gate.ring()) {
                let keys = Keys { wanted: true, ids: ring.ids().collect() };
                let key = self.peer_keys.others.get(peer).copied();
                self.control.alone(addr, key, |out| keys.put(out));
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
        let Refused { at, from, key, .. } = self.peer_keys.refused?;
        (now.at < at + REFUSED_FOR).then_some((from, key))
    }

    /// Returns the source of the latest packet from another cluster in the last minute. Only a
    /// hint, like [`refused_key`](Self::refused_key).
    #[must_use]
    pub fn foreign_cluster(&self, now: Now) -> Option<SocketAddr> {
        let Refused { at, from, .. } = self.peer_keys.foreign?;
        (now.at < at + REFUSED_FOR).then_some(from)
    }

    /// Returns the source of the latest packet with an unsupported wire version in the last minute.
    /// Only a hint, like [`refused_key`](Self::refused_key).
    #[must_use]
    pub fn other_version(&self, now: Now) -> Option<SocketAddr> {
        let Refused { at, from, .. } = self.peer_keys.other_version?;
        (now.at < at + REFUSED_FOR).then_some(from)
    }

    /// Adds a key to the keyring and announces it to all peers.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the key cannot be added. The keyring is unchanged.
    pub fn add_key(&mut self, key: Key) -> Result<(), KeyError> {
        self.gate.add_key(key)?;
        self.tell_all(false);
        Ok(())
    }

    /// Discards the peers' key announcements and requests new ones. Call this before
    /// [`use_key`](Self::use_key) or [`drop_key`](Self::drop_key), and allow time for responses.
    pub fn ask_keys(&mut self) {
        self.peer_keys.peers.clear();
        self.tell_all(true);
    }

    /// Makes a key the primary key, if every live peer has announced it.
    ///
    /// # Errors
    /// Returns [`KeyRefusal`] otherwise, and queries those peers again. The keyring is unchanged.
    pub fn use_key(&mut self, id: KeyId) -> Result<(), KeyRefusal> {
        let ring = self.gate.ring().ok_or(KeyError::NoKeys)?;
        if ring.find(id).is_none() {
            return Err(KeyError::Unknown(id).into());
        }
        let peers = self.unconfirmed(|ids| ids.contains(&id));
        if !peers.is_empty() {
            return Err(KeyRefusal::Lacking { id, peers });
        }
        self.gate.use_key(id)?;
        self.tell_all(false);
        Ok(())
    }

    /// Removes a key, if every live peer has announced that it encrypts with another.
    ///
    /// # Errors
    /// Returns [`KeyRefusal`] otherwise, and queries those peers again. The keyring is unchanged.
    pub fn drop_key(&mut self, id: KeyId) -> Result<(), KeyRefusal> {
        let ring = self.gate.ring().ok_or(KeyError::NoKeys)?;
        if ring.find(id).is_none() {
            return Err(KeyError::Unknown(id).into());
        }
        let peers = self.unconfirmed(|ids| ids.first().is_some_and(|used| *used != id));
        if !peers.is_empty() {
            return Err(KeyRefusal::StillUsed { id, peers });
        }
        self.gate.drop_key(id)?;
        self.tell_all(false);
        Ok(())
    }
}
