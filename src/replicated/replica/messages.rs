//! Announces a replica, and answers the messages of the others.

use weft_proto::id::{Origin, PeerId};
use weft_proto::limits::SERVICE_BYTES_MIN;
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::{Replica, Role};
use crate::replicated::anti_entropy::round::Round;
use crate::replicated::anti_entropy::serve::{self, RESPONSE_BYTES_MAX};
use crate::replicated::anti_entropy::twigs;
use crate::replicated::message::{Announcement, Message};

impl Replica {
    pub(super) fn send(&self, node: &mut Node, to: PeerId, message: &Message, now: Instant) {
        node.send_service_message(to, &message.encode(self.shared.name.as_str(), now.as_nanos()));
    }

    /// Tells a member that this peer is a replica.
    pub(super) fn announce(&self, node: &mut Node, to: PeerId, wants_reply: bool, now: Instant) {
        self.send(
            node,
            to,
            &Message::IsReplica(Announcement { wants_reply, ..self.announcement() }),
            now,
        );
        self.announce_patches(node, to, now);
    }

    pub(super) fn announcement(&self) -> Announcement {
        Announcement {
            is_synced: self.lifecycle.is_synced(),
            is_restored: self.lifecycle.is_restored,
            copies_first: self.has_unchecked_snapshot(),
            is_ordered: self.is_ordered,
            is_provisional: self.is_provisional(),
            awaits_region: self.awaits_region(),
            limit: u64::try_from(self.shared.limit).unwrap_or(u64::MAX),
            schema: self.shared.schema.clone(),
            ..Announcement::default()
        }
    }

    /// Handles a message from another member.
    pub(in crate::replicated) fn handle_message(
        &mut self,
        node: &mut Node,
        now: Instant,
        from: Origin,
        message: Message,
    ) {
        if matches!(message, Message::ContextRequest { .. }) && self.must_copy_first(from.peer) {
            return; // The requester retries.
        }
        if !matches!(message, Message::IsReplica(_))
            && message.is_request()
            && !self.may_serve(from.peer)
        {
            // This makes the requester announce itself again, unless it knows the answer.
            return self.announce(node, from.peer, true, now);
        }
        let member = self.members.get_mut(&from.peer).filter(|member| member.boot == from.boot);
        let Some(member) = member else { return };
        match message {
            Message::ContextRequest { .. } if member.role == Role::NotReplica => {
                // The member has become a replica, and its announcement was lost.
                (member.role, member.probes, self.wake_at) = (Role::Unknown, 0, now);
            }
            _ => {}
        }
        match message {
            Message::SpanRequest { round, instance, .. }
            | Message::FingerprintRequest { round, instance, .. }
            | Message::TwigRequest { round, instance, .. }
            | Message::EntriesRequest { round, instance, .. }
                if instance != self.instance =>
            {
                self.send(node, from.peer, &Message::Reopened { round }, now);
            }
            Message::IsReplica(announced) => {
                self.handle_announcement(node, from.peer, announced, now)
            }
            Message::Patches { accepts } => member.accepts_patches = accepts,
            Message::NotReplica => {
                (member.role, member.mismatch) = (Role::NotReplica, None);
                member.limit = 0;
                member.name_if_larger = None;
                (member.doubtful, member.doubt_warning) = Default::default();
                self.publish_findings();
                self.end_round(from.peer);
                self.store_replica_count();
                self.wake_at = now;
            }
            Message::ContextRequest { .. } => {
                member.pinned = None;
                self.serve_context(node, from.peer, &message, now);
                self.announce_patches(node, from.peer, now);
            }
            Message::SpanRequest { .. } => self.serve_context(node, from.peer, &message, now),
            Message::FingerprintRequest { round, groups, .. } => {
                self.expire(now);
                for message in serve::fingerprints(&self.shared.storage, round, groups) {
                    self.send(node, from.peer, &message, now);
                }
            }
            Message::TwigRequest { round, leaves, .. } => {
                for leaf in leaves {
                    let fingerprints =
                        twigs::fingerprints(&self.shared.storage, round, leaf, now.as_nanos());
                    self.send(
                        node,
                        from.peer,
                        &Message::TwigResponse { round, leaf, fingerprints },
                        now,
                    );
                }
            }
            Message::EntriesRequest {
                round, request_id, small_packets, offset, hashes, ..
            } => {
                let path_bytes_max = node.service_bytes_max(from.peer);
                let packet_bytes = if small_packets {
                    SERVICE_BYTES_MIN.min(path_bytes_max)
                } else {
                    path_bytes_max
                };
                let (source, wanted) = ((&*self.shared, &mut member.pinned), (&hashes[..], offset));
                let (ids, limits) = ((round, request_id), (packet_bytes, RESPONSE_BYTES_MAX));
                for mut message in
                    serve::pinned_entries(source, ids, wanted, limits, now.as_nanos())
                {
                    self.unverified.flag(&mut message);
                    self.send(node, from.peer, &message, now);
                }
            }
            Message::AckRequest { lo, hi } => self.handle_ack_request(from, (lo, hi), now),
            Message::Ack { boot, lo, hi } => self.handle_ack(from.peer, boot, (lo, hi)),
            Message::Reopened { round }
            | Message::ContextResponse { round, .. }
            | Message::FingerprintResponse { round, .. }
            | Message::TwigResponse { round, .. }
            | Message::EntriesResponse { round, .. }
            | Message::EntriesFragment { round, .. } => {
                let is_current =
                    |current: &Round| (current.responder, current.number) == (from, round);
                if self.round.as_ref().is_some_and(is_current) {
                    self.handle_response(node, now, from.peer, message);
                }
            }
        }
    }

    fn serve_context(&self, node: &mut Node, to: PeerId, request: &Message, now: Instant) {
        let packet_bytes = match request {
            Message::SpanRequest { query, .. } if !query.small_packets => {
                node.service_bytes_max(to).max(SERVICE_BYTES_MIN)
            }
            _ => SERVICE_BYTES_MIN,
        };
        let bytes_max = packet_bytes - self.shared.name.as_str().len();
        let versions = (self.highest_version, self.shared.storage.cleared_version());
        let source = (&self.context, self.instance);
        if let Some(response) = serve::causal_context(source, request, versions, bytes_max) {
            self.send(node, to, &response, now);
        }
    }

    fn handle_announcement(
        &mut self,
        node: &mut Node,
        from: PeerId,
        it: Announcement,
        now: Instant,
    ) {
        if it.is_ordered && !self.is_ordered {
            self.is_ordered = true;
            self.groups.start_over(node);
            self.replicas().for_each(|peer| self.announce_patches(node, peer, now));
        }
        self.lifecycle.met.linked |= it.awaits_region;
        let mut has_copied = false;
        if let Some(member) = self.members.get_mut(&from) {
            has_copied = member.is_provisional && !it.is_provisional;
            (member.copies_first, member.is_provisional) = (it.copies_first, it.is_provisional);
        }
        self.note_limit(node, from, it.limit);
        if self.check_schema(node, from, (it.schema, it.is_synced)) {
            self.record_replica(from, it.is_synced, it.is_restored, now);
        }
        if it.has_deletions || has_copied && self.awaits_region() {
            self.schedule_round(from, now);
        }
        if it.wants_reply {
            self.announce(node, from, false, now);
        }
        self.refuse_if_outvoted(node, now);
    }

    /// Records that a member is a replica, and decides whether a round with it is needed.
    fn record_replica(&mut self, peer: PeerId, is_synced: bool, is_restored: bool, now: Instant) {
        let is_self_synced = self.lifecycle.is_synced();
        let Some(member) = self.members.get_mut(&peer) else { return };
        self.lifecycle.met.synced |= is_synced;
        self.lifecycle.met.restored |= is_restored;
        let old_role = member.role;
        member.role = if is_synced { Role::Synced } else { Role::Syncing };
        if old_role == member.role {
            return;
        }
        // A replica that started empty after this one has nothing that this one lacks. One that was
        // synchronized before the two met, or that restored a snapshot, may have.
        let may_have_more = is_synced && (old_role == Role::Unknown || is_restored);
        member.reconciled_at = (is_self_synced && !may_have_more).then_some(now);
        if let Some(round) = self.round.as_mut().filter(|round| round.responder.peer == peer) {
            // This replica may have skipped that replica's writes until now. See `accepts_values`.
            round.is_outdated |= is_synced;
        }
        self.store_replica_count();
        self.wake_at = now;
    }
}
