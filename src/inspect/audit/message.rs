//! The requests and the reply of `weft.audit`.

use std::fmt;

use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};

/// Longer keys are not audited. This keeps a page and the report small.
pub(crate) const KEY_BYTES_MAX: usize = 1_024;
/// The most keys in a request. A listing ends within 448 keys after it has this many.
pub(crate) const PAGE_KEYS: usize = 256;
/// The most namespaces in a reply, and in an audit.
pub(crate) const NAMESPACES_MAX: usize = 1_000;
/// The most copies that an auditor remembers for rechecks, which take about 10 MB. A key counts as
/// one more copy for each [`COPY_BYTES`] of its length.
pub(crate) const COPIES_MAX: usize = 200_000;
pub(crate) const COPY_BYTES: usize = 48;

/// A key, encoded as binary data instead of as an array of numbers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(pub(crate) Vec<u8>);

/// A request of the auditor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Request {
    /// Describes the named namespaces, or all if there are no names.
    Namespaces { names: Vec<String> },
    /// Lists a page of keys.
    List { namespace: String, from: Position },
    /// Returns the digests of keys.
    Read { namespace: String, salt: [u64; 2], keys: Vec<Key> },
    /// Returns only the fields that every reply has.
    Clock {},
    /// Adds confirmed mismatches to the namespace's statistics.
    Count { namespace: String, violations: u32 },
}

/// The start of a page of keys. Keys are in hash order, so any run of them is a fair sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Position {
    /// This many 65,536ths into the namespace.
    Fraction(u16),
    /// The `next` of the previous page.
    Cursor(u64),
}

/// The reply to any request. Times are nanoseconds on the responder's monotonic clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reply {
    /// Times and entries are comparable only within one generation.
    pub(crate) generation: u64,
    pub(crate) now: u64,
    /// Before it read any value, the responder had applied every record that was issued before this
    /// time by any peer of the region, reachable or not.
    pub(crate) horizon: u64,
    /// For `Clock`: a region from which this gateway may be missing records.
    pub(crate) lagging_region: Option<String>,
    /// For `Clock`: whether the mesh is one of several regions.
    pub(crate) is_regional: bool,
    /// For `Clock`: whether the responder has links to other regions.
    pub(crate) is_gateway: bool,
    pub(crate) failure: Option<Failure>,
    pub(crate) namespaces: Vec<Offer>,
    pub(crate) keys: Vec<Key>,
    /// The number of namespaces or keys that were left out because of a limit.
    pub(crate) omitted: u64,
    pub(crate) next: Option<u64>,
    /// One for each requested key.
    pub(crate) copies: Vec<Option<Sample>>,
    /// Whether the replica may lack writes that the horizon covers.
    pub(crate) is_recovering: bool,
    /// When the cache last applied a local or targeted invalidation.
    pub(crate) partial_invalidation_at: Option<u64>,
}

/// A namespace that the responder has open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Offer {
    pub(crate) name: String,
    pub(crate) replicated: bool,
    /// The name of the digest function, or the schema of a replica. Without one, the namespace
    /// cannot be audited on this peer.
    pub(crate) scheme: Option<String>,
}

/// One peer's copy of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sample {
    pub(crate) digest: u64,
    /// Changes whenever the key is loaded or written again, even with an equal value.
    pub(crate) entry: u64,
    /// The time since its load began.
    pub(crate) age_ms: u64,
}

/// The reason why a responder could not read a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Failure {
    Closed,
    Panicked,
    Stalled,
    /// The request exceeds a limit.
    Invalid,
}

impl Request {
    /// Returns the number of keys that the request counts against the audit's rate.
    pub(crate) fn cost(&self) -> usize {
        match self {
            Self::List { .. } => PAGE_KEYS,
            Self::Read { keys, .. } => keys.len(),
            _ => 0,
        }
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(KeyVisitor)
    }
}

struct KeyVisitor;

impl Visitor<'_> for KeyVisitor {
    type Value = Key;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a key of at most {KEY_BYTES_MAX} bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Key, E> {
        if bytes.len() > KEY_BYTES_MAX {
            return Err(E::invalid_length(bytes.len(), &self));
        }
        Ok(Key(bytes.to_vec()))
    }
}
