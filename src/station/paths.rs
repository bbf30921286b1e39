//! Collects the state of the paths to other members for a view.

use weft_proto::member::{Identity, MemberState};
use weft_proto::time::Now;

use super::Station;
use crate::finding::code;
use crate::view::{MemberPath, Paths};

impl Station {
    /// `kernel_drops` and `built_at` are those of the view that is being built.
    pub(super) fn paths(
        &self,
        now: Now,
        has_multicast: bool,
        kernel_drops: u64,
        built_at: u64,
    ) -> Paths {
        let node = &self.peer.node;
        let member = |(identity, state): (&Identity, MemberState)| {
            let path = node.path(identity.peer(), now);
            MemberPath {
                packet_bytes: path.map(|path| path.packet_bytes as u64),
                heard: path.and_then(|path| path.heard_at).map(|at| now.at.saturating_since(at)),
                multicast: path.and_then(|path| path.multicast).filter(|_| has_multicast),
                is_forgotten: state == MemberState::Down && !node.may_publish(identity.origin()),
            }
        };
        let previous = self.shared.view.load_full();
        let has_new_drops = kernel_drops > previous.metrics.kernel_drops;
        let rejections = [code::KEY_MISMATCH, code::CLUSTER_MISMATCH, code::PROTOCOL_MISMATCH]
            .into_iter()
            .zip(node.rejections_continue(now));
        Paths {
            ceased: rejections.filter(|(_, continues)| !continues).map(|(code, _)| code).collect(),
            members: node.members().map(member).collect(),
            not_receiving: node.not_receiving(now).map(|peer| self.name_of(peer)).collect(),
            dropped_at: has_new_drops.then_some(built_at).or(previous.paths.dropped_at),
        }
    }
}
