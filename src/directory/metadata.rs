//! Validation of member metadata, and an immutable snapshot of all members' metadata.
//!
//! A node's entries are copied into a new snapshot only when their chitchat version has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use chitchat::{ChitchatId, NodeState};
use thiserror::Error;

use crate::reserved::DETECTOR_KEY;
use crate::tree::CollectTree as _;

/// Maximum metadata entries per peer. A few dozen are in use, and 256 entries of the maximum size
/// still propagate within minutes.
pub(crate) const FACTS_MAX: usize = 256;
/// Maximum key length. Keys must be ASCII, because chitchat treats the first byte of a key as its
/// first character.
pub(crate) const FACT_KEY_BYTES_MAX: usize = 64;
/// Maximum value length. Enough for an address list or a summary line, and far below chitchat's
/// limit of 64 KiB.
pub(crate) const FACT_VALUE_BYTES_MAX: usize = 1024;

/// The error returned when [member metadata](crate::MeshBuilder::fact) exceeds its limits.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidFact {
    /// The key is empty, is longer than 64 bytes, or is not printable ASCII without spaces. The
    /// peer's name has the same limits.
    #[error(
        "invalid metadata key {key:?}: must be 1 to {FACT_KEY_BYTES_MAX} bytes of printable ASCII \
         without spaces"
    )]
    Key {
        /// The rejected key, truncated to 80 characters.
        key: String,
    },
    /// The value is longer than 1,024 bytes.
    #[error(
        "the value of metadata key {key:?} is {len} bytes long; the limit is {FACT_VALUE_BYTES_MAX}"
    )]
    ValueTooLong {
        /// The key of the rejected entry.
        key: String,
        /// The length of the value in bytes.
        len: usize,
    },
    /// The peer already has the maximum of 256 entries.
    #[error("cannot add metadata key {key:?}: a peer can have at most {FACTS_MAX} entries")]
    TooMany {
        /// The key of the rejected entry.
        key: String,
    },
}

/// Validates a key or a node name, which have the same limits.
pub(super) fn validate_key(key: &str) -> Result<(), InvalidFact> {
    let printable = key.bytes().all(|byte| byte.is_ascii_graphic());
    if printable && !key.is_empty() && key.len() <= FACT_KEY_BYTES_MAX {
        return Ok(());
    }
    Err(InvalidFact::Key { key: key.chars().take(80).collect() })
}

/// Validates an entry and inserts it into `entries`, which is unchanged on error.
pub(super) fn insert(
    entries: &mut BTreeMap<String, String>,
    key: &str,
    value: &str,
) -> Result<(), InvalidFact> {
    validate_key(key)?;
    if value.len() > FACT_VALUE_BYTES_MAX {
        return Err(InvalidFact::ValueTooLong { key: key.to_owned(), len: value.len() });
    }
    if entries.len() >= FACTS_MAX + usize::from(entries.contains_key(DETECTOR_KEY))
        && !entries.contains_key(key)
    {
        return Err(InvalidFact::TooMany { key: key.to_owned() });
    }
    entries.insert(key.to_owned(), value.to_owned());
    Ok(())
}

/// An immutable snapshot of the metadata of all nodes.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// The newest generation of each node, by name.
    pub(super) nodes: BTreeMap<String, NodeMetadata>,
    /// The number of node states in chitchat, including older generations.
    pub(super) states: usize,
    /// The states of processes that are no longer live members.
    pub(super) departed: BTreeSet<ChitchatId>,
    /// Total size of the keys and values in the newest generations, including deleted entries.
    pub(super) bytes: usize,
}

/// The metadata of one node.
#[derive(Clone, Debug)]
pub(super) struct NodeMetadata {
    pub(super) entries: Arc<BTreeMap<String, String>>,
    pub(super) addr: SocketAddr,
    revision: Revision,
    bytes: usize,
}

/// Identifies the state of a node's metadata. Changes whenever the metadata does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Revision {
    generation: u64,
    max_version: u64,
    last_gc_version: u64,
}

impl Snapshot {
    /// Builds the next snapshot from chitchat's state, reusing unchanged nodes.
    pub(super) fn updated(&self, states: &BTreeMap<ChitchatId, NodeState>) -> Self {
        let mut next = Self { states: states.len(), ..Self::default() };
        // States are sorted by name, then generation, so the newest generation is inserted last.
        for (id, state) in states {
            let revision = Revision {
                generation: id.generation_id,
                max_version: state.max_version(),
                last_gc_version: state.last_gc_version(),
            };
            let entry = match self.nodes.get(&*id.node_id) {
                Some(entry)
                    if entry.revision == revision && entry.addr == id.gossip_advertise_addr =>
                {
                    entry.clone()
                }
                _ => NodeMetadata::from_state(id, state, revision),
            };
            next.bytes += entry.bytes;
            if let Some(older) = next.nodes.insert(id.node_id.to_string(), entry) {
                next.bytes -= older.bytes;
            }
        }
        next
    }

    /// Returns `true` if metadata has been received from a node at `addr`.
    pub(super) fn has_metadata_from(&self, addr: SocketAddr) -> bool {
        self.nodes.values().any(|entry| entry.addr == addr && entry.revision.max_version > 0)
    }
}

impl NodeMetadata {
    pub(super) const fn generation(&self) -> u64 {
        self.revision.generation
    }

    fn from_state(id: &ChitchatId, state: &NodeState, revision: Revision) -> Self {
        let entries: BTreeMap<String, String> = state
            .key_values()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect_tree();
        let bytes = state
            .key_values_including_deleted()
            .map(|(key, versioned)| key.len() + versioned.value.len())
            .sum();
        Self { entries: Arc::new(entries), addr: id.gossip_advertise_addr, revision, bytes }
    }
}
