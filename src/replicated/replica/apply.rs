//! Applies records to a namespace's values, and handles records that cannot be recovered.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::event::{Flush, FlushReason};
use weft_proto::id::{Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::record::split_message;
use weft_proto::wire::value::{Tags, ValueChange, ValueRecord};

use super::verify::LATE_AFTER;
use super::{LastWrite, Replica};
use crate::bugs::Bug;
use crate::replicated::causal_context::Dot;
use crate::replicated::crdt;
use crate::replicated::entry::{Content, Entry, Stamp, field_of};
use crate::replicated::expiry::{self, NEVER, TRANSIT_MAX, tombstone_deadline};
use crate::replicated::group_marker::GroupMarker;
use crate::replicated::storage::PREFETCH_GROUP;
use crate::replicated::write_time::VERSION_SHIFT;

/// How a batch of records arrived.
#[derive(Clone, Copy, Debug)]
pub(in crate::replicated) struct Delivery {
    pub(in crate::replicated) origin: Origin,
    pub(in crate::replicated) is_own: bool,
    /// Whether the batch predates this peer's first contact with its stream.
    pub(in crate::replicated) is_past: bool,
    pub(in crate::replicated) now: Instant,
    /// The local wall clock minus the batch's timestamp: its age, if the clocks agree.
    pub(in crate::replicated) age_ms: i64,
    /// The local wall clock, in Unix milliseconds.
    pub(in crate::replicated) wall_ms: u64,
    /// Whether this peer has just repaired a stream or been suspended, which makes the age
    /// plausible.
    pub(in crate::replicated) is_catching_up: bool,
}

impl Replica {
    /// Applies consecutive records of this namespace, beginning with record number `first`.
    pub(in crate::replicated) fn apply(
        &mut self,
        delivery: Delivery,
        first: u64,
        texts: &[Vec<u8>],
    ) {
        let Delivery { origin, is_own, now, .. } = delivery;
        let (accepts_values, end) = (self.accepts_values(), first + texts.len() as u64);
        // Records whose effect is not in storage.
        let (mut unseen, mut last) = (BTreeSet::new(), None);
        for (index, (seq, text)) in (first..).zip(texts).enumerate() {
            if index % PREFETCH_GROUP == 0 && texts.len() > 1 {
                let records = texts[index..].iter().take(PREFETCH_GROUP);
                let hashes = records.map(|text| self.hasher.hash(split_message(text).0).0);
                self.shared.storage.prefetch(hashes);
            }
            let Some(record) = ValueRecord::read(text) else { continue };
            let dot = Dot { origin, seq };
            if record.of.is_none() {
                last = Some(LastWrite { version: record.version, arrived_at: now });
            }
            match GroupMarker::of(&record) {
                Some(_) if is_own => {}
                Some(marker) => self.apply_marker(dot, marker, delivery),
                None if self.hold_in_group(dot, text, delivery)
                    || !self.apply_write(dot, (&record, text), (delivery, accepts_values)) =>
                {
                    unseen.insert(seq);
                }
                None => {}
            }
        }
        if let Some(member) = self.members.get_mut(&origin.peer).filter(|it| it.boot == origin.boot)
        {
            member.last_write =
                member.last_write.into_iter().chain(last).max_by_key(|it| it.version);
        }
        if accepts_values {
            let mut from = first;
            for gap in unseen.into_iter().chain([end]) {
                if from < gap {
                    self.context.insert((origin, from, gap - 1));
                }
                from = gap + 1;
            }
        }
        self.cursors.advance((origin, first, end - 1));
        if self.has_ack_request(origin) {
            self.wake_at = now;
        }
    }

    /// Passes over records that this replica must not store, without having seen them.
    pub(in crate::replicated) fn skip(&mut self, origin: Origin, first: u64, count: usize) {
        self.cursors.advance((origin, first, first + count as u64 - 1));
    }

    /// Applies a record. Returns `false` if its effect is not in storage.
    #[inline]
    pub(super) fn apply_write(
        &mut self,
        dot: Dot,
        (record, text): (&ValueRecord<'_>, &[u8]),
        (delivery, accepts_values): (Delivery, bool),
    ) -> bool {
        match record.change {
            // A fragmented write has the number of its last fragment.
            ValueChange::Piece { place: (index, count), .. }
                if accepts_values && (index + 1 < count || !self.context.contains(dot)) =>
            {
                if !delivery.is_own {
                    self.apply_fragment(dot, record, delivery);
                }
                index + 1 < count
            }
            ValueChange::Cut if accepts_values && !self.context.contains(dot) => {
                self.apply_patch(dot, text, delivery).unwrap_or_else(|| {
                    self.schedule_rounds(delivery.now);
                    false
                })
            }
            _ if accepts_values || !record.change.adds() => {
                self.apply_record(dot, record, delivery)
            }
            _ => true,
        }
    }

    /// Stores a fragment, and applies the write once all of its fragments have arrived.
    fn apply_fragment(&mut self, dot: Dot, record: &ValueRecord<'_>, delivery: Delivery) {
        let (text, is_full) = self.reassembler.add((dot.origin, dot.seq), &record.change);
        if is_full {
            self.schedule_rounds(delivery.now);
        }
        if let Some((last, text)) = text {
            self.apply_reassembled(Dot { seq: last, ..dot }, &text, delivery);
        }
    }

    /// Applies a reassembled write, whose last fragment is `dot`.
    pub(in crate::replicated) fn apply_reassembled(
        &mut self,
        dot: Dot,
        text: &[u8],
        delivery: Delivery,
    ) {
        if ValueRecord::read(text).is_none_or(|record| self.apply_record(dot, &record, delivery)) {
            self.context.insert_dot(dot);
        }
    }

    /// Schedules anti-entropy with all other replicas, because this one may have missed a write.
    pub(super) fn schedule_rounds(&mut self, now: Instant) {
        self.members.values_mut().for_each(|member| member.reconciled_at = None);
        self.round.iter_mut().for_each(|round| round.is_outdated = true);
        self.wake_at = now;
    }

    /// Schedules anti-entropy with one replica.
    pub(super) fn schedule_round(&mut self, peer: PeerId, now: Instant) {
        self.members.get_mut(&peer).into_iter().for_each(|member| member.reconciled_at = None);
        self.round.iter_mut().for_each(|round| round.is_outdated |= round.responder.peer == peer);
        self.wake_at = now;
    }

    /// Applies a record under the identity of its original writer. Returns `false` if its effect is
    /// left to anti-entropy.
    pub(super) fn apply_record(
        &mut self,
        dot: Dot,
        record: &ValueRecord<'_>,
        delivery: Delivery,
    ) -> bool {
        let dot = record.of.map_or(dot, |(origin, _, seq)| Dot { origin, seq });
        // The other replicas may have skipped this record while none was synchronized. A gateway
        // that took it from the log would then find nothing missing in its region.
        if record.of.is_some()
            && delivery.is_past
            && record.change.adds()
            && !self.context.contains(dot)
        {
            self.schedule_rounds(delivery.now);
            return false;
        }
        let is_local_write = delivery.is_own && record.of.is_none();
        if !is_local_write && self.is_doubtful(dot, record) {
            return false;
        }
        if !self.check_deadline(dot, record, delivery) {
            return false;
        }
        // Anti-entropy between regions can return a write to the region that made it.
        if record.of.is_some() && !self.is_in_mesh(dot.origin) {
            self.shared.remote_writers.insert(dot.origin);
            self.last_import = Some(delivery);
        }
        if let ValueChange::Share { replaced, .. } | ValueChange::Remove { replaced, .. } =
            record.change
        {
            self.on_shares_removed(dot.origin, record.key, replaced);
        }
        if let (ValueChange::Share { field, .. }, Some(_)) = (record.change, record.of)
            && !self.context.contains(dot)
        {
            let hash = crdt::field_hash(&self.hasher, self.hasher.hash(record.key).0, field);
            // A write from the future says nothing about its delay.
            let age_ms = delivery.wall_ms.abs_diff(record.version >> VERSION_SHIFT);
            if Duration::from_millis(age_ms) > TRANSIT_MAX {
                self.doubt_expired_shares((hash, record.key, field), delivery.now);
            }
            self.repeat_removal(record.key, dot);
        }
        let is_seen = self.apply_change(dot, record, delivery.now);
        if let Some(range) = record.of {
            // The original writer may have further records that only its own region has.
            self.lifecycle.met.restored = true;
            if is_seen && self.accepts_values() {
                self.context.insert(range);
            }
        }
        is_seen
    }

    /// Returns whether `origin` is this peer or a current member of its mesh.
    pub(super) fn is_in_mesh(&self, origin: Origin) -> bool {
        origin == Origin { peer: self.peer_id, boot: self.boot }
            || self.members.get(&origin.peer).is_some_and(|member| member.boot == origin.boot)
    }

    /// Schedules the verification of a late record's deadline. Returns `false` if the record must
    /// not be applied, because its value may have expired already.
    fn check_deadline(&mut self, dot: Dot, record: &ValueRecord<'_>, delivery: Delivery) -> bool {
        let Delivery { origin, now, age_ms, .. } = delivery;
        let (ttl_ms, field) = match record.change {
            ValueChange::Set { lives_ms: ttl_ms, .. } => (ttl_ms, None),
            ValueChange::Share { lives_ms: ttl_ms, field, .. } => (ttl_ms, Some(field)),
            _ => return true,
        };
        if ttl_ms == 0 || delivery.is_own || Bug::DeadlinesUnverified.is(self.bugs) {
            return true;
        }
        if u128::from(age_ms.unsigned_abs()) > LATE_AFTER.as_millis() {
            self.unverified.mark_suspect(origin, now);
        }
        if !self.unverified.is_suspect(origin, now) || self.context.contains(dot) {
            return true;
        }
        let key_hash = self.hasher.hash(record.key).0;
        let hash = field.map_or(key_hash, |field| crdt::field_hash(&self.hasher, key_hash, field));
        self.unverified.add(origin, hash, expiry::deadline(now.as_nanos(), ttl_ms));
        self.wake_at =
            self.unverified.next_at().map_or(self.wake_at, |index| index.min(self.wake_at));
        if !self.lifecycle.is_synced() {
            // The copy from another replica brings the value with its real deadline.
            return false;
        }
        // The write may have extended other writers' shares, which only anti-entropy can restore.
        let has_expired_here = |field| {
            let bucket = self.shared.storage.bucket(hash);
            let is_share = |entry: &&Entry| entry.key() == record.key && field_of(entry) == field;
            let mut shares = bucket.iter().filter(is_share).peekable();
            shares.peek().is_some()
                && shares.all(|entry| entry.is_tombstone || entry.deadline <= now.as_nanos())
        };
        let may_have_expired = age_ms >= i64::from(ttl_ms) || field.is_some_and(has_expired_here);
        if !(delivery.is_catching_up && may_have_expired) {
            return true;
        }
        if field.is_none() {
            let stamp = Stamp { version: record.version, origin: dot.origin };
            let older = self.shared.storage.bucket(hash);
            let is_older = |entry: &Entry| !entry.is_tombstone && entry.stamp < stamp;
            let older = older.iter().filter(|entry| entry.key() == record.key && is_older(entry));
            older.for_each(|entry| self.context.insert_dot(entry.dot()));
            self.shared.storage.remove_if((hash, hash), record.key, is_older);
        }
        self.highest_version = self.highest_version.max(record.version);
        self.schedule_rounds(now);
        false
    }

    /// Returns whether this replica applies records that add values.
    ///
    /// Until it knows of a synchronized replica, such a record may date from before the last
    /// replica exited: other peers may still have it in their logs, without the deletions that
    /// followed. If a synchronized replica does exist, anti-entropy copies the skipped values from
    /// it.
    pub(in crate::replicated) fn accepts_values(&self) -> bool {
        self.lifecycle.met.synced || self.lifecycle.is_synced()
    }

    /// Applies a record as the write `dot`. Returns whether it counts as seen.
    fn apply_change(&mut self, dot: Dot, record: &ValueRecord<'_>, now: Instant) -> bool {
        let hash = self.hasher.hash(record.key).0;
        self.highest_version = self.highest_version.max(record.version);
        let entry_hash = match record.change {
            ValueChange::Share { field, .. } => crdt::field_hash(&self.hasher, hash, field),
            _ => hash,
        };
        let reflects = self.round.as_ref().is_some_and(|round| round.reflects(entry_hash, dot));
        let is_seen = self.context.contains(dot) || reflects;
        let is_seen = is_seen && !Bug::ReappliesSeenRecords.is(self.bugs);
        let (stamp, now) = (Stamp { version: record.version, origin: dot.origin }, now.as_nanos());
        let mut entry = |tags: Tags<'_>, value, deadline| {
            let content = Content { key: record.key, share_id: &[], tags: tags.as_bytes(), value };
            let spare = self.spares.take(content.padded_len());
            Entry::reusing(spare, (hash, stamp, dot.seq), content, deadline)
        };
        let entry = match record.change {
            ValueChange::Clear => {
                self.clear(record.version, dot.origin.peer);
                return true;
            }
            ValueChange::Share { replaced, .. } | ValueChange::Remove { replaced, .. } => {
                // Superseded shares that are still in flight must have no effect when they arrive.
                replaced.ranges().for_each(|range| self.context.insert(range));
                let (storage, write_id) = (&self.shared.storage, (stamp, dot.seq));
                let (key, should_add) = ((hash, record.key), !is_seen);
                let transit_max = record.of.map_or(crdt::MESH_TRANSIT_MAX, |_| Duration::MAX);
                let times = (now, transit_max);
                let previous = crdt::apply(
                    storage,
                    &self.hasher,
                    key,
                    write_id,
                    record.change,
                    (should_add, times),
                );
                previous.into_iter().for_each(|dot| self.context.insert_dot(dot));
                if !is_seen && !self.doubts.is_empty() {
                    self.context.readmit(dot);
                }
                self.changed_hashes.push(hash);
                return true;
            }
            ValueChange::Set { lives_ms: ttl_ms, tags, value } if !is_seen => {
                entry(tags, value, expiry::deadline(now, ttl_ms))
            }
            ValueChange::Piece { .. } | ValueChange::Cut => return true,
            // The value of a seen record is already stored or was superseded. Older values are
            // removed regardless, because they may have arrived after the write that replaced them.
            ValueChange::Set { .. } | ValueChange::Delete => {
                entry(Tags::default(), &[], NEVER).to_tombstone(tombstone_deadline(now))
            }
        };
        match self.shared.storage.put(entry) {
            Ok(None) => {}
            Ok(Some(replaced)) => {
                self.context.insert_dot(replaced.dot());
                if let Some(provisional) = self.lifecycle.provisional_mut()
                    && replaced.stamp.origin != dot.origin
                {
                    provisional
                        .count_replaced(&replaced, Origin { peer: self.peer_id, boot: self.boot });
                }
                self.spares.add(replaced);
            }
            Err(winner) if winner != stamp && !is_seen => {
                self.shared.ignored.fetch_add(1, Relaxed);
                // The two writes were concurrent. Only the winning peer counts the conflict.
                if winner.origin.peer == self.peer_id {
                    self.shared.conflicts.fetch_add(1, Relaxed);
                }
                // The winner may come from a misnamed snapshot, and be discarded by anti-entropy.
                // Having seen this write without keeping it would then delete it everywhere.
                if self.lifecycle.is_restored && !self.lifecycle.is_synced() {
                    return false;
                }
            }
            Err(_) => {}
        }
        self.changed_hashes.push(hash);
        true
    }

    /// Handles a flush, which means that records were or may have been lost.
    pub(in crate::replicated) fn handle_flush(&mut self, node: &Node, flush: &Flush, now: Instant) {
        let name = self.shared.name.as_str();
        let is_affected = !flush.whole.everywhere().is_empty()
            || flush.whole.within().any(|(touched, _)| touched.as_str() == name);
        if let FlushReason::GoneShards(lost) | FlushReason::GoneNamespaces(lost) = flush.reason
            && !is_affected
        {
            self.context.insert_unrelated((lost.origin, lost.lo.0, lost.hi.0));
            return;
        }
        if !flush.ends {
            return;
        }
        if let FlushReason::GoneShards(lost)
        | FlushReason::GoneNamespaces(lost)
        | FlushReason::Gone(lost) = flush.reason
            && Bug::LostCountsAsSeen.is(self.bugs)
        {
            self.context.insert((lost.origin, lost.lo.0, lost.hi.0));
        }
        // A replica that received the records has their effect. They may have ended a group.
        if self.is_ordered {
            self.groups.start_over(node);
        }
        self.schedule_rounds(now);
    }
}
