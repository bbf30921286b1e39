//! Protocol identifiers: names, hashes, generations and sequence numbers.
//!
//! Every identifier is a newtype, so a sequence number cannot be passed as a generation. Hashes use
//! rapidhash v3, whose output is stable across releases. See `proto/WIRE.md`.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use rapidhash::v3::{RapidSecrets, rapidhash_v3_nano_inline, rapidhash_v3_seeded};
use thiserror::Error;

use crate::limits::{
    CLUSTER_NAME_BYTES_MAX, LABEL_BYTES_MAX, NAMESPACE_BYTES_MAX, PEER_NAME_BYTES_MAX,
};

/// Each kind of hash has its own seed, so equal peer and cluster names hash differently.
const PEER_SECRETS: RapidSecrets = RapidSecrets::seed(0x7765_6674_2e70_6565);
const CLUSTER_SECRETS: RapidSecrets = RapidSecrets::seed(0x7765_6674_2e63_6c75);
const KEY_SECRETS: RapidSecrets = RapidSecrets::seed(0x7765_6674_2e6b_6579);

/// The error returned for a name that is empty, too long, or not printable ASCII without spaces.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{what} {value:?} is not valid: must be 1 to {max} bytes of printable ASCII without spaces"
)]
pub struct InvalidName {
    /// The kind of name, such as `peer name`, `cluster name`, `namespace`, `region` or `zone`.
    pub what: &'static str,
    /// The rejected name, truncated to 80 characters.
    pub value: String,
    /// The maximum length, in bytes.
    pub max: usize,
}

fn check_name(
    what: &'static str,
    value: &str,
    max: usize,
    empty_ok: bool,
) -> Result<(), InvalidName> {
    let printable = value.bytes().all(|b| b.is_ascii_graphic());
    if printable && value.len() <= max && (empty_ok || !value.is_empty()) {
        return Ok(());
    }
    Err(InvalidName { what, value: value.chars().take(80).collect(), max })
}

macro_rules! name_type {
    ($(#[$doc:meta])* $type:ident, $what:literal, $max:ident, $empty_ok:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $type(Arc<str>);

        impl $type {
            #[doc = concat!("Validates and creates a ", $what, ".")]
            ///
            /// # Errors
            /// Returns [`InvalidName`] if the length is out of range, or if the value contains a
            /// space or a character that is not printable ASCII.
            pub fn new(value: impl AsRef<str>) -> Result<Self, InvalidName> {
                let value = value.as_ref();
                check_name($what, value, $max, $empty_ok)?;
                Ok(Self(value.into()))
            }

            /// Returns the name as a string slice.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        /// Hashing and ordering are the same as for the string.
        impl Borrow<str> for $type {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }
    };
}

name_type!(
    /// A peer's name, unique in its cluster and stable across restarts.
    PeerName,
    "peer name",
    PEER_NAME_BYTES_MAX,
    false
);
name_type!(
    /// A cluster's name, which separates meshes that share a network.
    ClusterName,
    "cluster name",
    CLUSTER_NAME_BYTES_MAX,
    false
);
name_type!(
    /// The name of a cache, shared by all peers that use that cache.
    Namespace,
    "namespace",
    NAMESPACE_BYTES_MAX,
    false
);
name_type!(
    /// The name of a region or zone. Empty if none is configured.
    Label,
    "label",
    LABEL_BYTES_MAX,
    true
);

impl Default for Label {
    fn default() -> Self {
        Self("".into())
    }
}

impl PeerName {
    /// Returns this name with `~` and eight hexadecimal digits appended, truncating it to fit. Used
    /// to resolve a name conflict with another process.
    #[must_use]
    pub fn numbered(&self, number: u32) -> Self {
        const SUFFIX_BYTES: usize = 9;
        // Names are ASCII, so every index is a character boundary.
        let prefix_len = self.0.len().min(PEER_NAME_BYTES_MAX - SUFFIX_BYTES);
        Self(format!("{}~{number:08x}", &self.0[..prefix_len]).into())
    }

    /// Returns the hash that identifies this peer on the wire.
    #[must_use]
    pub fn id(&self) -> PeerId {
        PeerId(rapidhash_v3_seeded(self.0.as_bytes(), &PEER_SECRETS))
    }
}

impl ClusterName {
    /// Returns the tag in every packet's cleartext header. Packets with another tag are ignored.
    #[must_use]
    pub fn tag(&self) -> ClusterTag {
        ClusterTag(rapidhash_v3_seeded(self.0.as_bytes(), &CLUSTER_SECRETS))
    }

    /// Returns the name of one region's mesh. The meshes of different regions are separate, but
    /// hash keys identically.
    #[must_use]
    pub fn of_region(&self, region: &Label) -> Self {
        // Valid names contain no spaces, so the result cannot collide with one.
        Self(format!("{} {region}", self.0).into())
    }

    /// Returns the cluster name without the region suffix.
    #[must_use]
    pub fn common(&self) -> &str {
        self.0.split_once(' ').map_or(&self.0, |(common, _)| common)
    }

    /// Returns the mesh's key hasher, which depends only on the cluster name.
    #[must_use]
    pub fn key_hasher(&self) -> KeyHasher {
        let seed = rapidhash_v3_seeded(self.common().as_bytes(), &KEY_SECRETS);
        KeyHasher { secrets: RapidSecrets::seed(seed) }
    }
}

/// Hash of a [`PeerName`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

/// Hash of a [`ClusterName`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterTag(pub u64);

/// A peer's generation: identifies one process lifetime, and increases with each restart.
#[doc(alias = "generation")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Boot(pub u64);

/// A record's sequence number in its origin's stream. Numbers are consecutive from 1, and 0 means
/// "none yet".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

impl Seq {
    /// Returns the next sequence number.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The source of a stream: one generation of one peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The peer.
    pub peer: PeerId,
    /// The peer's generation.
    pub boot: Boot,
}

impl Origin {
    /// The generation of all retirements: `retired!` in ASCII, which no wall clock reaches.
    const RETIREMENT: Boot = Boot(0x7265_7469_7265_6421);

    pub(crate) const fn retirement(hash: u64) -> Self {
        Self { peer: PeerId(hash), boot: Self::RETIREMENT }
    }

    /// Returns `true` if this stream belongs to no process, but stands for the retired streams of
    /// departed ones (W-32).
    #[must_use]
    pub const fn is_retirement(self) -> bool {
        self.boot.0 == Self::RETIREMENT.0
    }
}

/// The seeded 64-bit hash that represents a key on the wire and in caches.
///
/// A collision causes an extra miss, never a stale read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub u64);

macro_rules! short_hex {
    ($($type:ident),*) => {$(
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }
        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({:016x})", stringify!($type), self.0)
            }
        }
    )*};
}
short_hex!(PeerId, ClusterTag, KeyHash);

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.peer, self.boot.0)
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Origin({self})")
    }
}

/// Computes [`KeyHash`]es. Every peer of a mesh uses the same function.
#[derive(Clone, Debug)]
pub struct KeyHasher {
    secrets: RapidSecrets,
}

impl KeyHasher {
    /// Returns the hash of `key`.
    #[must_use]
    #[inline]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        // The two agree up to this length, but the second leaves its inlined part at 16 bytes.
        KeyHash(match key.len() {
            ..=48 => rapidhash_v3_nano_inline::<true, false>(key, &self.secrets),
            _ => rapidhash_v3_seeded(key, &self.secrets),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_hash_is_rapidhash_v3_at_every_length() {
        let (hasher, bytes) =
            (ClusterName::new("shop").unwrap().key_hasher(), Vec::from_iter(1..200));
        for key in (0..bytes.len()).map(|len| &bytes[..len]) {
            assert_eq!(hasher.hash(key).0, rapidhash_v3_seeded(key, &hasher.secrets));
        }
    }
}
