//! Checks a restored snapshot during the first round with another replica.
//!
//! That round fetches entries even where fingerprints match, to learn the true
//! [deadlines](crate::replicated::restored_deadlines) and to compare a
//! [file without a namespace](crate::replicated::unverified_file). Until then, a running replica
//! cannot copy from this one.

use std::collections::BTreeSet;

use weft_proto::id::PeerId;
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::{Replica, Role};
use crate::log;
use crate::replicated::anti_entropy::round::Round;
use crate::replicated::entry::Entry;
use crate::replicated::lifecycle::{Event, Failure};
use crate::replicated::message::Message;
use crate::replicated::storage::LEAVES;

impl Replica {
    pub(super) fn has_unchecked_snapshot(&self) -> bool {
        !self.restored_deadlines.is_empty() || self.unverified_file.is_some()
    }

    /// Returns whether to leave the requests of `peer` unanswered. Two replicas that both have
    /// snapshots to check serve each other.
    pub(super) fn must_copy_first(&self, peer: PeerId) -> bool {
        let is_running = self.members.get(&peer).is_some_and(|member| {
            matches!(member.role, Role::Unknown | Role::Synced)
                && member.reconciled_at.is_none()
                && !member.copies_first
        });
        is_running && self.has_unchecked_snapshot()
    }

    pub(super) fn leaves_to_check(&self) -> BTreeSet<usize> {
        match self.unverified_file {
            Some(_) => (0..LEAVES).collect(),
            None => self.restored_deadlines.leaves(),
        }
    }

    /// Compares the snapshot with entries of the current round, before they are merged.
    pub(super) fn check_snapshot_against(&mut self, remote: &mut [Entry], now: Instant) {
        let round = self.round.as_ref().filter(|round| !round.checked_leaves.is_empty());
        let Some(responder) = round.map(|round| round.responder.peer) else { return };
        let is_restored = self.members.get(&responder).is_some_and(|member| member.copies_first);
        self.restored_deadlines.advance(&self.shared.storage, &mut self.context, now.as_nanos());
        self.restored_deadlines.adopt(&self.shared.storage, remote, is_restored);
        self.unverified_file.iter_mut().for_each(|file| file.compare(remote));
    }

    /// Draws the conclusions from a complete round.
    pub(super) fn finish_snapshot_check(&mut self, node: &mut Node, round: &Round, now: Instant) {
        if round.checked_leaves.is_empty() {
            return;
        }
        let storage = &self.shared.storage;
        self.restored_deadlines.confirm(&mut self.context, &round.remote_context);
        self.restored_deadlines.advance(storage, &mut self.context, now.as_nanos());
        let Some(file) = &self.unverified_file else { return };
        match file.is_acceptable(storage, now.as_nanos()) {
            None => {}
            Some(true) => self.unverified_file = None,
            Some(false) => {
                let reason = format!(
                    "snapshot {} records no namespace and has no value in common with the other \
                     replicas, so it may belong to another one; remove it, or to merge it anyway, \
                     first restore and save it on a peer that is alone",
                    file.path.display()
                );
                self.refuse(node, reason, now);
            }
        }
    }

    /// Stops serving for good, and tells the other replicas not to wait for this one.
    pub(super) fn refuse(&mut self, node: &mut Node, reason: String, now: Instant) {
        let namespace = self.shared.name.to_string();
        self.transition(Event::Failed(Failure::Refused(reason.as_str().into())));
        log::error!(namespace, "{reason}");
        self.was_cleared = true;
        for &peer in self.members.keys() {
            self.send(node, peer, &Message::NotReplica, now);
        }
    }
}
