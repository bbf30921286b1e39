//! Restricts chitchat's digests to the mesh's live members (W-22).
//!
//! Chitchat creates a state for every node in a digest, and passes it on for minutes after the
//! node's end. Each joining peer restarts that time. Chitchat cannot be told of a departure, so its
//! messages are edited instead.

use std::collections::BTreeMap;

use chitchat::{ChitchatId, Deserializable as _, Serializable as _};

use super::framing::{SYN, SYN_ACK};

/// The size of a message's magic number, version and kind.
const HEADER_BYTES: usize = 4;

/// What the sender of a digest has of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) heartbeat: u64,
    last_gc_version: u64,
    max_version: u64,
}

impl Progress {
    /// Claims all of a node's metadata, so that none is sent, without suggesting that it runs.
    pub(super) const COMPLETE: Self =
        Self { heartbeat: 0, last_gc_version: 0, max_version: u64::MAX };
}

/// A digest, ordered by name and then by generation.
pub(super) type Digest = BTreeMap<ChitchatId, Progress>;

/// Returns a copy of `message` with an edited digest, or `None` if it has no valid one.
pub(super) fn edit(message: &[u8], change: impl FnOnce(&mut Digest)) -> Option<Vec<u8>> {
    let (header, mut rest) = message.split_first_chunk::<HEADER_BYTES>()?;
    if !matches!(header, [.., SYN | SYN_ACK]) {
        return None;
    }
    let mut digest = Digest::new();
    for _ in 0..u16::deserialize(&mut rest).ok()? {
        let id = ChitchatId::deserialize(&mut rest).ok()?;
        let mut next = || u64::deserialize(&mut rest).ok();
        let progress =
            Progress { heartbeat: next()?, last_gc_version: next()?, max_version: next()? };
        digest.insert(id, progress);
    }
    change(&mut digest);
    let mut edited = header.to_vec();
    u16::try_from(digest.len()).ok()?.serialize(&mut edited);
    for (id, Progress { heartbeat, last_gc_version, max_version }) in digest {
        id.serialize(&mut edited);
        edited
            .extend([heartbeat, last_gc_version, max_version].map(u64::to_le_bytes).as_flattened());
    }
    edited.extend_from_slice(rest);
    Some(edited)
}
