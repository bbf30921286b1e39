//! Decides when a replica that is synchronizing may begin to serve.

use std::time::Duration;

use weft_proto::error::DropReason;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use super::{MemberState, Replica, Role};
use crate::bugs::Bug;
use crate::replicated::admission::GREETING_WAIT;
use crate::replicated::lifecycle::Event;

/// How long no new member must have appeared before a replica may declare itself the first.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(2);
/// Replaces [`BOOTSTRAP_DELAY`] while this peer expects other peers but has not joined a mesh.
const UNJOINED_BOOTSTRAP_DELAY: Duration = Duration::from_secs(10);
/// The delay between becoming synchronized and the first periodic round.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(1);

impl Replica {
    /// Opens this replica with `event` and announces it, unless it has already left `Syncing` or
    /// may not serve.
    pub(super) fn open(&mut self, node: &mut Node, event: Event, now: Instant) {
        let fits = self.check_schemas() && self.check_limit(node);
        if !(fits && self.is_admitted && self.lifecycle.is_syncing()) {
            return;
        }
        self.transition(event);
        // Writes in flight during the copy may have reached neither this replica nor its source.
        self.next_round_at = now + FIRST_ROUND_DELAY;
        if let Some(history) = self.shared.storage.history() {
            history.mark_complete_from(self.highest_version);
        }
        self.members.keys().for_each(|&peer| self.announce(node, peer, false, now));
    }

    /// Becomes synchronized if this replica has copied from another, or is the first.
    pub(super) fn try_open(&mut self, node: &mut Node, now: Now) {
        if !self.is_admitted || !self.lifecycle.is_syncing() {
            return;
        }
        let is_source =
            |member: &MemberState| member.role == Role::Synced && member.reconciled_at.is_some();
        if !self.members.values().any(is_source) && !self.can_bootstrap(node, now.at) {
            return;
        }
        let has_authority = self.members.values().any(|it| is_source(it) && self.is_authority(it));
        let is_alone = !has_authority && (self.replica_count() == 0 || self.awaits_region());
        let is_alone = is_alone && !Bug::TrustsSilence.is(self.bugs);
        // A causal write replaces only what its writer has seen, whatever its version.
        let is_provisional = is_alone && !self.shared.storage.is_causal();
        let has_source = self.members.values().any(is_source);
        if has_source {
            // Its records have kept arriving since the round.
            self.transition(Event::Compared(self.highest_version));
        }
        self.open(
            node,
            if is_provisional { Event::OpenedAlone(now) } else { Event::Opened },
            now.at,
        );
        self.serve_partial_copy();
        if self.lifecycle.is_synced() && self.lifecycle.met.synced && !has_source {
            self.warn_of_partial_copy();
        }
    }

    /// Returns whether this replica may declare itself synchronized, because no other replica can
    /// be.
    fn can_bootstrap(&self, node: &Node, now: Instant) -> bool {
        if Bug::SyncsWithoutAsking.is(self.bugs) && !self.lifecycle.met.synced {
            return true;
        }
        let own_id = node.origin().peer;
        // Members that have not noticed a crash yet still send to this address.
        let has_heard_member = || node.stats().drops[DropReason::Unproven as usize] > 0;
        let earliest = match (node.joined(), node.expects_others() || has_heard_member()) {
            (true, _) => self.member_joined_at + BOOTSTRAP_DELAY,
            (false, true) => self.member_joined_at + UNJOINED_BOOTSTRAP_DELAY,
            (false, false) => self.started_at + GREETING_WAIT,
        };
        now >= earliest
            && self.members.iter().all(|(&peer, member)| match member.role {
                Role::Unknown | Role::Synced => false,
                Role::NotReplica => true,
                // It may have some values of replicas that have since exited, so copy those first.
                Role::Syncing => own_id < peer && member.reconciled_at.is_some(),
            })
    }
}
