//! Compares the schema and size limit of this replica with those of the others.

use weft_proto::id::PeerId;
use weft_proto::node::Node;

use super::Replica;
use crate::replicated::namespace::SyncState;

impl Replica {
    /// Checks that this replica is compatible with another: it needs the same schema, and capacity
    /// for everything that a synchronized replica may store. Only a replica that is still
    /// synchronizing fails the check.
    pub(super) fn check_compatible(
        &self,
        node: &Node,
        peer: PeerId,
        is_synced: bool,
        remote: (u64, String),
    ) {
        let peer = node.name_of(peer).map_or_else(|| peer.to_string(), ToString::to_string);
        let (limit, schema) = remote;
        let failure = if schema != self.shared.schema {
            let (namespace, theirs, ours) =
                (self.shared.name.to_string(), schema.clone(), self.shared.schema.clone());
            let other = peer.clone();
            crate::log::warn!(
                namespace,
                other,
                theirs,
                ours,
                "another replica uses a different codec or merge function"
            );
            SyncState::SchemaMismatch { peer, schema }
        } else if is_synced && limit > u64::try_from(self.shared.limit).unwrap_or(u64::MAX) {
            SyncState::LimitTooLow { peer, limit }
        } else {
            return;
        };
        self.shared.sync_state.send_if_modified(|state| {
            let is_new = *state == SyncState::Syncing;
            if is_new {
                *state = failure;
            }
            is_new
        });
    }
}
