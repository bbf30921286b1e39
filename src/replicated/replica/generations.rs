//! Records in the causal context how streams have ended, because the node soon forgets them.

use std::sync::PoisonError;

use weft_proto::id::Origin;
use weft_proto::member::MemberState::Left;
use weft_proto::node::Node;

use super::Replica;
use crate::bugs::Bug;

impl Replica {
    /// Counts a member that vanished without leaving as a writer, where its lost records matter.
    ///
    /// A channel may wait until anti-entropy has covered them. They may also have superseded the
    /// shares of the member's previous generation.
    pub(super) fn on_member_gone(&mut self, node: &Node, member: Origin) {
        let may_have_folded =
            self.shared.is_merged && self.context.generations_of(member.peer).next().is_some();
        if (self.is_ordered || may_have_folded) && !leavers(node).any(|it| it == member) {
            self.context.promote(member);
        }
    }

    /// Marks the writers whose final record this replica has seen.
    ///
    /// The node knows that record if it stops tracking a stream after its process has left or
    /// restarted. A process that is merely unreachable may still be writing.
    pub(super) fn close_ended_writers(&mut self, node: &Node) {
        if !self.shared.is_merged {
            return;
        }
        for &origin in &self.ending {
            if let Some(marker) = node.marker(origin).filter(|marker| !marker.is_presumed) {
                self.context.close(origin, marker.last.0);
            }
        }
        self.ending.retain(|&origin| node.tracks(origin));
        let has_restarted = |origin: &Origin| {
            let is_own = origin.peer == self.peer_id;
            let current = node.member(origin.peer).map(|member| member.boot);
            current.max(is_own.then_some(self.boot)) > Some(origin.boot)
        };
        let restarted = node.held_streams().map(|(origin, ..)| origin).filter(has_restarted);
        self.ending.extend(restarted.chain(leavers(node)).filter(|&origin| node.tracks(origin)));
    }

    /// Finds the previous generations of this peer whose shares it can safely build on. Returns
    /// `false` if it has to wait for one.
    ///
    /// A generation qualifies once it is [closed](Self::close_ended_writers). The search goes from
    /// newest to oldest and stops at the first that does not qualify, because that one may have
    /// superseded older shares.
    pub(super) fn adopt_previous_generations(&self, node: &Node) -> bool {
        if !self.shared.is_merged {
            return true;
        }
        let (own, cluster) = (node.origin(), &node.config().cluster);
        // Another region may have a peer with this name, or records of a previous generation that
        // never reached this region.
        let is_region = cluster.common() != cluster.as_str();
        let mut own_shares = self.shared.own_shares.lock().unwrap_or_else(PoisonError::into_inner);
        own_shares.bugs = self.bugs;
        let generations = self.context.generations_of(own.peer).filter(|(it, _)| *it < own);
        for (generation, writer) in generations.rev() {
            if own_shares.previous_generations.contains_key(&generation) {
                continue;
            }
            // The first write of a later generation may still be on its way.
            if !node.joined() || self.ending.range(generation..own).next().is_some() {
                return false;
            }
            let is_complete = match node.marker(generation) {
                Some(marker) => writer.seqs.last() >= Some(marker.last.0),
                // The stream was forgotten long ago. If a snapshot was involved, though, another
                // snapshot may contain more of it.
                None => !self.lifecycle.met.restored && !is_region,
            };
            let is_closed = writer.is_closed || Bug::AdoptsUnclosed.is(self.bugs);
            let from = writer.seqs.iter().last().filter(|_| is_complete && is_closed);
            let Some((from, _)) = from else { break };
            own_shares.previous_generations.insert(generation, from);
        }
        true
    }
}

fn leavers(node: &Node) -> impl Iterator<Item = Origin> {
    node.members().filter(|(_, state)| *state == Left).map(|(member, _)| member.origin())
}
