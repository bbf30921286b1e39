//! Starts a replica's anti-entropy rounds, and applies the responses to its storage.

use std::mem::take;

use weft_proto::id::{Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::verify::LATE_AFTER;
use super::{MemberState, ROUND_BACKOFF, ROUND_INTERVAL, Replica, Role};
use crate::bugs::Bug;
use crate::replicated::anti_entropy::round::Round;
use crate::replicated::anti_entropy::twigs;
use crate::replicated::causal_context::{CausalContext, Dot};
use crate::replicated::context_message::ContextPage;
use crate::replicated::entry::{Entry, field_of};
use crate::replicated::expiry::{NEVER, TRANSIT_MAX, after};
use crate::replicated::lifecycle::Event;
use crate::replicated::message::{Announcement, Message};
use crate::replicated::storage::JoinChange;

impl Replica {
    /// Starts the most urgent round that is due. In order of priority, that is a round with a
    /// replica that may have writes this one missed, a periodic round with the replica that was
    /// compared longest ago, or a round that verifies deadlines.
    pub(super) fn start_round(&mut self, node: &mut Node, now: Instant) {
        let is_self_synced = self.lifecycle.is_synced();
        let any_synced = self.members.values().any(|member| member.role == Role::Synced);
        let is_periodic_due = is_self_synced && now >= self.next_round_at;
        // Only the replica that will bootstrap the namespace collects values from unsynchronized
        // ones.
        let is_lowest = self.replicas().next().is_none_or(|peer| node.origin().peer < peer);
        let is_candidate = |member: &MemberState| {
            let is_source = member.role == Role::Synced
                || (member.role == Role::Syncing && is_lowest && !is_self_synced && !any_synced);
            let is_source = is_source && (is_self_synced || member.mismatch.is_none());
            let is_due = member.reconciled_at.is_none() || is_periodic_due;
            is_source && is_due && now >= member.backoff_until
        };
        let next = self.members.iter().filter(|(_, member)| is_candidate(member));
        let next = next.min_by_key(|(_, member)| member.reconciled_at.map_or(0, Instant::as_nanos));
        let (number, limit) = (self.round_number.wrapping_add(1), self.shared.limit);
        let round_with = |responder: Origin| {
            Round::new(responder, number, node.round_trip(responder.peer), limit)
        };
        let round = if let Some((&peer, member)) = next {
            self.next_round_at = now + ROUND_INTERVAL;
            let mut round = round_with(Origin { peer, boot: member.boot });
            round.compares_twigs = self.shared.storage.bytes() >= twigs::REPLICA_BYTES_MIN;
            match member.reconciled_at {
                Some(_) => round = round.with_rechecks(),
                None => round.checked_leaves = self.leaves_to_check(),
            }
            round
        } else if is_self_synced && self.unverified.next_at().is_some_and(|at| now >= at) {
            let replicas = self.members.iter().filter(|(_, member)| member.role == Role::Synced);
            let replicas: Vec<_> =
                replicas.map(|(&peer, member)| Origin { peer, boot: member.boot }).collect();
            let Some((verifying, scope)) = self.unverified.plan(&replicas, now) else { return };
            round_with(verifying.responder).with_scope(scope, verifying)
        } else {
            return;
        };
        (self.round_number, self.round) = (number, Some(round));
        self.send_request(node, now);
    }

    /// Ends the current round if it is with `responder`, whether or not it is complete.
    pub(super) fn end_round(&mut self, responder: PeerId) -> Option<Round> {
        self.round.take_if(|round| round.responder.peer == responder)
    }

    /// Sends the round's next request, or ends the round.
    pub(super) fn send_request(&mut self, node: &mut Node, now: Instant) {
        if self.is_round_paused() {
            return;
        }
        let is_empty = self.shared.storage.len() == 0;
        let Some(round) = &mut self.round else { return };
        let responder = round.responder.peer;
        let is_done = match round.next_request(now, is_empty) {
            Ok(request) => return self.send(node, responder, &request, now),
            Err(is_done) => is_done,
        };
        self.wake_at = now;
        if self.members.get_mut(&responder).is_some_and(|member| take(&mut member.must_compare)) {
            let message =
                Message::IsReplica(Announcement { has_deletions: true, ..self.announcement() });
            self.send(node, responder, &message, now);
        }
        let (Some(mut round), Some(member)) =
            (self.end_round(responder), self.members.get_mut(&responder))
        else {
            return;
        };
        if !is_done {
            // The responder may have closed the namespace.
            (member.role, member.probes, member.backoff_until) =
                (Role::Unknown, 0, now + ROUND_BACKOFF);
            self.on_lost_contact(now);
        } else if let Some(verifying) = round.verifying.take() {
            self.unverified.complete(verifying);
        } else if round.checked_leaves.is_empty() || !self.restored_deadlines.reject_sample() {
            member.reconciled_at = (!round.is_outdated).then_some(now);
            let is_source = member.role == Role::Synced && !round.is_outdated;
            self.finish_snapshot_check(node, &round, now);
            self.report_doubtful(node, responder, round.doubtful);
            self.context.merge(&round.remote_context);
            self.transition(Event::Compared(self.highest_version));
            if is_source && self.is_authority(&self.members[&responder]) {
                self.open(node, Event::Opened, now);
            } else if is_source {
                self.follow_counter();
            }
        }
    }

    /// Applies a response to the current round.
    pub(super) fn handle_response(
        &mut self,
        node: &mut Node,
        now: Instant,
        from: PeerId,
        message: Message,
    ) {
        if matches!(message, Message::FingerprintResponse { .. }) {
            self.expire(now);
        }
        let is_periodic = self.members.get(&from).is_some_and(|it| it.reconciled_at.is_some());
        if is_periodic && self.awaits_group() {
            self.end_round(from);
        }
        let Some(round) = &mut self.round else { return };
        let late_after = LATE_AFTER + 2 * node.round_trip(round.responder.peer);
        let should_continue = match message {
            Message::Reopened { .. } => {
                self.end_round(from);
                self.wake_at = now;
                false
            }
            Message::ContextResponse { instance, .. } if !round.check_instance(instance) => {
                self.end_round(from);
                self.wake_at = now;
                false
            }
            Message::ContextResponse { mut highest_version, mut cleared_version, page, .. } => {
                if Bug::ClearNotCopied.is(self.bugs) {
                    (highest_version, cleared_version) = (0, 0);
                }
                self.highest_version = self.highest_version.max(highest_version);
                if cleared_version > self.shared.storage.cleared_version() {
                    self.clear(cleared_version, from);
                    self.disordered_at = Some(now);
                    self.has_unannounced |= self.lifecycle.is_synced();
                }
                self.handle_context(page)
            }
            Message::FingerprintResponse { group, fingerprints, .. } => {
                // A recheck waits for the retry timer, by when writes in flight have arrived.
                round.handle_fingerprints(group, &fingerprints, &self.shared.storage)
                    && !round.is_rechecking()
            }
            Message::TwigResponse { leaf, fingerprints, .. } => {
                let local =
                    twigs::fingerprints(&self.shared.storage, round.number, leaf, now.as_nanos());
                let remote = if Bug::TrustsTwigs.is(self.bugs) { &local } else { &fingerprints };
                round.handle_twigs(leaf, [&local, remote])
            }
            Message::EntriesResponse { header, hashes, mut entries, .. }
                if round.accepts_entries() =>
            {
                let is_late = round.measure_latency(header, now) > late_after;
                self.merge_entries(
                    node,
                    hashes,
                    &mut entries,
                    (is_late, header.is_unverified),
                    now,
                );
                self.round.as_ref().is_some_and(|round| round.should_continue(header))
            }
            Message::EntriesFragment {
                header, hash, fingerprint, offset, total_len, data, ..
            } => {
                if round.measure_latency(header, now) > late_after && offset == 0 {
                    round.late_fragment = Some(hash);
                }
                let (transfer, position) =
                    ((hash, fingerprint), (offset as usize, total_len as usize));
                if let Some(mut entries) = round.handle_fragment(
                    transfer,
                    position,
                    (&data, self.shared.storage.is_causal()),
                    now,
                ) {
                    let is_late = round.late_fragment.take_if(|late| *late == hash).is_some();
                    self.merge_entries(
                        node,
                        (hash, hash),
                        &mut entries,
                        (is_late, header.is_unverified),
                        now,
                    );
                }
                self.round.as_ref().is_some_and(|round| round.should_continue(header))
            }
            _ => false,
        };
        if should_continue {
            self.send_request(node, now);
        }
        self.round.iter().for_each(|round| self.wake_at = self.wake_at.min(round.deadline()));
    }

    /// Passes a part of the responder's causal context to the round. Returns whether to send the
    /// next request.
    fn handle_context(&mut self, page: ContextPage) -> bool {
        let Some(round) = &mut self.round else { return false };
        let is_new = round.handle_context(page, &self.context);
        if Bug::OverstatesRemoteContext.is(self.bugs) && is_new && round.has_context() {
            // As if the responder applied eight records of each stream during the round.
            for (origin, lo, hi) in Vec::from_iter(round.remote_context.ranges()) {
                round.remote_context.insert((origin, lo, hi + 8));
            }
        }
        is_new
    }

    /// Returns whether watchers must be notified that anti-entropy has changed values. They are
    /// notified once, when the round has ended.
    pub(in crate::replicated) fn take_unannounced(&mut self) -> bool {
        self.round.is_none() && take(&mut self.has_unannounced)
    }

    /// Merges the other replica's entries in a hash range. If the response `is_blocked` or
    /// `is_unverified`, their times to live may be too long.
    fn merge_entries(
        &mut self,
        node: &Node,
        hashes: (u64, u64),
        entries: &mut Vec<Entry>,
        (is_late, is_unverified): (bool, bool),
        now: Instant,
    ) {
        if let Some(round) = self.round.as_mut().filter(|_| Bug::MergesContexts.is(self.bugs)) {
            round.remote_context.merge(&self.context);
        }
        self.check_snapshot_against(entries, now);
        self.screen_entries(hashes, entries, now);
        let may_be_imported = self.shared.is_merged && self.spans_regions(node);
        let Some(round) = &mut self.round else { return };
        if Bug::IgnoresRemoteContext.is(self.bugs) {
            round.remote_context = CausalContext::default();
        }
        self.highest_version =
            entries.iter().map(|entry| entry.stamp.version).fold(self.highest_version, u64::max);
        for entry in entries.iter().filter(|entry| is_late && entry.deadline != NEVER) {
            self.unverified.add(round.responder, entry.hash, entry.deadline);
        }
        round.verifying.iter_mut().for_each(|it| it.is_inconclusive |= is_unverified);
        let is_watched = self.lifecycle.is_synced() && !self.has_unannounced;
        // The removals may all be the effect of records that are still to arrive.
        let has_missed =
            is_watched && has_missed_records(node, &self.context, &round.remote_context);
        let expiring = after(now.as_nanos(), TRANSIT_MAX);
        let (mut adopted, mut has_overruled) = (Vec::new(), false);
        self.shared.storage.join(
            hashes,
            entries,
            (&mut self.context, &round.remote_context),
            |change| {
                if let JoinChange::Adopted(entry) = change
                    && is_unverified
                    && entry.deadline != NEVER
                {
                    self.unverified.add(entry.stamp.origin, entry.hash, entry.deadline);
                }
                if let (JoinChange::Removed(entry), Some(provisional)) =
                    (&change, self.lifecycle.provisional_mut())
                {
                    provisional
                        .count_replaced(entry, Origin { peer: self.peer_id, boot: self.boot });
                }
                let (entry, is_unannounced) = match change {
                    JoinChange::Adopted(entry) => {
                        adopted.extend(may_be_imported.then(|| entry.clone()));
                        (entry, is_watched && !will_arrive(node, entry.dot()))
                    }
                    JoinChange::Removed(entry) => (entry, has_missed && entry.deadline > expiring),
                    JoinChange::DeadlineChanged(entry) => {
                        return self.changed_hashes.push(entry.hash);
                    }
                    JoinChange::Overruled => return has_overruled = true,
                };
                self.changed_hashes.push(entry.hash);
                self.disordered_at = Some(now);
                self.has_unannounced |= is_unannounced;
            },
        );
        round.cover(hashes);
        if let Some(member) = self.members.get_mut(&round.responder.peer) {
            member.must_compare |= has_overruled;
        }
        for share in adopted {
            self.doubt_expired_shares((share.hash, share.key(), field_of(&share)), now);
        }
        if self.shared.is_merged {
            entries.iter().for_each(|entry| self.repeat_removal(entry.key(), entry.dot()));
        }
    }
}

/// Returns whether this peer will still apply a record, or flush for it. Watchers learn of both.
fn will_arrive(node: &Node, Dot { origin, seq }: Dot) -> bool {
    let is_member = node.member(origin.peer).is_some_and(|member| member.boot == origin.boot);
    is_member && seq > node.held_of(origin).0
}

/// Returns whether the other replica has seen a record that will not reach this one.
fn has_missed_records(
    node: &Node,
    context: &CausalContext,
    remote_context: &CausalContext,
) -> bool {
    let mut unseen = remote_context.ranges().filter_map(|range| context.first_gap(range));
    // The other replica no longer lists the records of the writers that it has pruned.
    remote_context.floor.version > context.floor.version
        || unseen.any(|dot| !will_arrive(node, dot))
}
