//! Compares the schema and size limit of this replica with those of the others.
//!
//! Only a replica that is still synchronizing fails these checks.

use weft_proto::id::PeerId;
use weft_proto::node::Node;

use super::{Replica, Role};
use crate::replicated::namespace::SyncState;

impl Replica {
    /// Checks that another replica has the same schema.
    pub(super) fn check_schema(&self, node: &Node, peer: PeerId, schema: String) {
        if schema == self.shared.schema {
            return;
        }
        let peer = name_of(node, peer);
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
        self.fail(SyncState::SchemaMismatch { peer, schema });
    }

    /// Checks that this replica has the capacity of at least one synchronized replica, so that one
    /// raised limit does not keep the other peers from restarting. Returns whether it may open.
    pub(super) fn check_limit(&self, node: &Node) -> bool {
        let synced = self.members.iter().filter(|(_, member)| member.role == Role::Synced);
        let lowest = synced.map(|(&peer, member)| (member.limit, peer)).min();
        let own = u64::try_from(self.shared.limit).unwrap_or(u64::MAX);
        let Some((limit, peer)) = lowest.filter(|&(limit, _)| limit > own) else { return true };
        if self.members.values().all(|member| member.role != Role::Unknown) {
            self.fail(SyncState::LimitTooLow { peer: name_of(node, peer), limit });
        }
        false
    }

    fn fail(&self, failure: SyncState) {
        self.shared.sync_state.send_if_modified(|state| {
            let is_new = *state == SyncState::Syncing;
            if is_new {
                *state = failure;
            }
            is_new
        });
    }
}

fn name_of(node: &Node, peer: PeerId) -> String {
    node.name_of(peer).map_or_else(|| peer.to_string(), ToString::to_string)
}
