//! Applies records to a namespace's values, and handles records that cannot be recovered.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::event::{Flush, FlushReason};
use weft_proto::id::Origin;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::value::{Tags, ValueChange, ValueRecord};

use super::Holding;
use super::verify::LATE_AFTER;
use crate::replicated::causal_context::Dot;
use crate::replicated::crdt;
use crate::replicated::entry::{Content, Entry, Stamp, field_of};
use crate::replicated::expiry::{self, NEVER, gone_until};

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
    /// Whether this peer has just repaired a stream or been suspended, which makes the age
    /// plausible.
    pub(in crate::replicated) is_catching_up: bool,
}

impl Holding {
    /// Applies consecutive records of this namespace, beginning with record number `first`.
    pub(in crate::replicated) fn apply(
        &mut self,
        delivery: Delivery,
        first: u64,
        texts: &[Vec<u8>],
    ) {
        let Delivery { origin, is_own, now, .. } = delivery;
        let (takes_values, end) = (self.takes_values(), first + texts.len() as u64);
        // Records whose effect is not in storage.
        let mut unseen = BTreeSet::new();
        for (seq, text) in (first..).zip(texts) {
            let Some(record) = ValueRecord::read(text) else { continue };
            let dot = Dot { origin, seq };
            match record.change {
                // A fragmented write has the number of its last fragment.
                ValueChange::Piece { place: (at, of), .. }
                    if takes_values && (at + 1 < of || !self.seen.contains(dot)) =>
                {
                    if at + 1 == of {
                        unseen.insert(seq);
                    }
                    if !is_own {
                        self.apply_piece(dot, &record, delivery);
                    }
                }
                ValueChange::Cut if takes_values && !self.seen.contains(dot) => {
                    unseen.insert(seq);
                    self.compare_with_all(now);
                }
                _ if takes_values || !record.change.adds() => {
                    unseen.extend((!self.apply_one(dot, &record, delivery)).then_some(seq));
                }
                _ => {}
            }
        }
        if takes_values {
            let mut from = first;
            for gap in unseen.into_iter().chain([end]) {
                if from < gap {
                    self.seen.insert((origin, from, gap - 1));
                }
                from = gap + 1;
            }
        }
        self.cursors.advance((origin, first, end - 1));
        if self.is_owed(origin) {
            self.look_at = now;
        }
    }

    /// Stores a fragment, and applies the write once all of its fragments have arrived.
    fn apply_piece(&mut self, dot: Dot, record: &ValueRecord<'_>, delivery: Delivery) {
        let (text, is_full) = self.pieces.add((dot.origin, dot.seq), &record.change);
        if is_full {
            self.compare_with_all(delivery.now);
        }
        if let Some((last, text)) = text {
            self.apply_text(Dot { seq: last, ..dot }, &text, delivery);
        }
    }

    /// Applies a reassembled write, whose last fragment is `dot`.
    pub(in crate::replicated) fn apply_text(&mut self, dot: Dot, text: &[u8], how: Delivery) {
        if ValueRecord::read(text).is_none_or(|record| self.apply_one(dot, &record, how)) {
            self.seen.note(dot);
        }
    }

    /// Schedules anti-entropy with all other replicas, because this one may have missed a write.
    fn compare_with_all(&mut self, now: Instant) {
        self.others.values_mut().for_each(|other| other.joined_at = None);
        self.round.iter_mut().for_each(|round| round.is_outdated = true);
        self.look_at = now;
    }

    /// Applies a record under the identity of its original writer. Returns `false` if its effect is
    /// left to anti-entropy.
    fn apply_one(&mut self, dot: Dot, record: &ValueRecord<'_>, delivery: Delivery) -> bool {
        let dot = record.of.map_or(dot, |(origin, _, seq)| Dot { origin, seq });
        // The other replicas may have skipped this record while none was synchronized. A gateway
        // that took it from the log would then find nothing missing in its region.
        if record.of.is_some()
            && delivery.is_past
            && record.change.adds()
            && !self.seen.contains(dot)
        {
            self.compare_with_all(delivery.now);
            return false;
        }
        if !self.check_deadline(dot, record, delivery) {
            return false;
        }
        let is_seen = self.apply_said(dot, record, delivery.now);
        if let Some(range) = record.of {
            // The original writer may have further records that only its own region has.
            self.met_restored = true;
            if is_seen && self.takes_values() {
                self.seen.insert(range);
            }
        }
        is_seen
    }

    /// Schedules the verification of a late record's deadline. Returns `false` if the record must
    /// not be applied, because its value may have expired already.
    fn check_deadline(&mut self, dot: Dot, record: &ValueRecord<'_>, delivery: Delivery) -> bool {
        let Delivery { origin, now, age_ms, .. } = delivery;
        let (lives_ms, field) = match record.change {
            ValueChange::Set { lives_ms, .. } => (lives_ms, None),
            ValueChange::Share { lives_ms, field, .. } => (lives_ms, Some(field)),
            _ => return true,
        };
        #[cfg(feature = "planted")]
        if self.planted.deadlines_unverified {
            return true;
        }
        if lives_ms == 0 || delivery.is_own {
            return true;
        }
        if u128::from(age_ms.unsigned_abs()) > LATE_AFTER.as_millis() {
            self.unverified.suspect(origin, now);
        }
        if !self.unverified.is_suspect(origin, now) || self.seen.contains(dot) {
            return true;
        }
        let key_hash = self.hasher.hash(record.key).0;
        let hash = field.map_or(key_hash, |field| crdt::hash_of(&self.hasher, key_hash, field));
        self.unverified.add(origin, hash, expiry::deadline(now.as_nanos(), lives_ms));
        self.look_at = self.unverified.next_at().map_or(self.look_at, |at| at.min(self.look_at));
        if !self.space.is_whole() {
            // The copy from another replica brings the value with its real deadline.
            return false;
        }
        // The write may have extended other writers' shares, which only anti-entropy can restore.
        let has_expired_here = |field| {
            let bucket = self.space.map.bucket(hash);
            let is_share = |one: &&Entry| one.key() == record.key && field_of(one) == field;
            let mut shares = bucket.iter().filter(is_share).peekable();
            shares.peek().is_some() && shares.all(|one| one.is_gone || one.ends <= now.as_nanos())
        };
        let may_have_expired = age_ms >= i64::from(lives_ms) || field.is_some_and(has_expired_here);
        if !(delivery.is_catching_up && may_have_expired) {
            return true;
        }
        if field.is_none() {
            let stamp = Stamp { version: record.version, origin: dot.origin };
            let older = self.space.map.bucket(hash);
            let is_older = |one: &Entry| !one.is_gone && one.stamp < stamp;
            let older = older.iter().filter(|one| one.key() == record.key && is_older(one));
            older.for_each(|one| self.seen.note(one.dot()));
            self.space.map.take((hash, hash), record.key, is_older);
        }
        self.greatest = self.greatest.max(record.version);
        self.compare_with_all(now);
        false
    }

    /// Returns whether this replica applies records that add values.
    ///
    /// Until it knows of a synchronized replica, such a record may date from before the last
    /// replica exited: other peers may still have it in their logs, without the deletions that
    /// followed. If a synchronized replica does exist, anti-entropy copies the skipped values from
    /// it.
    pub(super) fn takes_values(&self) -> bool {
        self.met_whole || self.space.is_whole()
    }

    /// Applies a record as the write `dot`. Returns whether it counts as seen.
    fn apply_said(&mut self, dot: Dot, record: &ValueRecord<'_>, now: Instant) -> bool {
        let hash = self.hasher.hash(record.key).0;
        self.greatest = self.greatest.max(record.version);
        let held_under = match record.change {
            ValueChange::Share { field, .. } => crdt::hash_of(&self.hasher, hash, field),
            _ => hash,
        };
        let reflects = self.round.as_ref().is_some_and(|round| round.reflects(held_under, dot));
        let is_seen = self.seen.contains(dot) || reflects;
        #[cfg(feature = "planted")]
        let is_seen = is_seen && !self.planted.seen_not_asked;
        let (stamp, now) = (Stamp { version: record.version, origin: dot.origin }, now.as_nanos());
        let entry = |tags: Tags<'_>, value, ends| {
            let content = Content { key: record.key, share: &[], tags: tags.as_bytes(), value };
            Entry::new(hash, stamp, dot.seq, content, ends)
        };
        let entry = match record.change {
            ValueChange::Clear => {
                self.space.map.clear(record.version);
                self.was_cleared = true;
                return true;
            }
            ValueChange::Share { replaced, .. } | ValueChange::Remove { replaced, .. } => {
                // Superseded shares that are still in flight must have no effect when they arrive.
                replaced.ranges().for_each(|range| self.seen.insert(range));
                let (map, place) = (&self.space.map, (stamp, dot.seq));
                let (key, takes) = ((hash, record.key), !is_seen);
                let under_way = record.of.map_or(crdt::UNDER_WAY, |_| Duration::MAX);
                let times = (now, under_way);
                let before =
                    crdt::apply(map, &self.hasher, key, place, record.change, (takes, times));
                before.into_iter().for_each(|dot| self.seen.note(dot));
                self.changed.push(hash);
                return true;
            }
            ValueChange::Set { lives_ms, tags, value } if !is_seen => {
                entry(tags, value, expiry::deadline(now, lives_ms))
            }
            ValueChange::Piece { .. } | ValueChange::Cut => return true,
            // The value of a seen record is already stored or was superseded. Older values are
            // removed regardless, because they may have arrived after the write that replaced them.
            ValueChange::Set { .. } | ValueChange::Delete => {
                entry(Tags::default(), &[], NEVER).gone(gone_until(now))
            }
        };
        match self.space.map.put(entry) {
            Ok(replaced) => replaced.into_iter().for_each(|dot| self.seen.note(dot)),
            Err(stays) if stays != stamp && !is_seen => {
                self.space.ignored.fetch_add(1, Relaxed);
                // The two writes were concurrent. Only the winning peer counts the conflict.
                if stays.origin.peer == self.name {
                    self.space.conflicts.fetch_add(1, Relaxed);
                }
                // The winner may come from a misnamed snapshot, and be discarded by anti-entropy.
                // Having seen this write without keeping it would then delete it everywhere.
                if self.restored && !self.space.is_whole() {
                    return false;
                }
            }
            Err(_) => {}
        }
        self.changed.push(hash);
        true
    }

    /// Handles a flush, which means that records were or may have been lost.
    pub(in crate::replicated) fn flushed(&mut self, flush: &Flush, now: Instant) {
        if !flush.ends {
            return;
        }
        let name = self.space.name.as_str();
        let is_touched = !flush.whole.everywhere().is_empty()
            || flush.whole.within().any(|(touched, _)| touched.as_str() == name);
        if let FlushReason::GoneShards(gone) | FlushReason::GoneNamespaces(gone) = flush.reason
            && !is_touched
        {
            self.seen.insert((gone.origin, gone.lo.0, gone.hi.0));
            return;
        }
        #[cfg(feature = "planted")]
        if let FlushReason::GoneShards(gone)
        | FlushReason::GoneNamespaces(gone)
        | FlushReason::Gone(gone) = flush.reason
            && self.planted.gone_counts_as_seen
        {
            self.seen.insert((gone.origin, gone.lo.0, gone.hi.0));
        }
        // A replica that received the records has their effect.
        self.compare_with_all(now);
    }

    /// Finds the previous generations of this peer whose shares it can safely build on. Returns
    /// `false` if it has to wait for one.
    ///
    /// A generation qualifies once the mesh has forgotten its stream, which means that every peer
    /// had all of its records, and this replica reflects them too. The search goes from newest to
    /// oldest and stops at the first that does not qualify, because that one may have superseded
    /// older shares.
    pub(super) fn look_for_earlier_lives(&self, node: &Node) -> bool {
        let (own, cluster) = (node.origin(), &node.config().cluster);
        // Another region may have a peer with this name, or records of a previous generation that
        // never reached this region.
        let is_region = cluster.common() != cluster.as_str();
        let mut shares = self.space.own.lock().unwrap_or_else(PoisonError::into_inner);
        #[cfg(feature = "planted")]
        {
            shares.takes_all = self.planted.takes_all_shares;
        }
        let lives: Vec<_> =
            self.seen.of(own.peer).filter(|(life, _)| life.boot < own.boot).collect();
        for (life, numbers) in lives.into_iter().rev() {
            if shares.before.contains_key(&life) {
                continue;
            }
            let last = node.forgotten_streams().find(|(origin, ..)| *origin == life);
            let is_known = match last {
                Some((_, last, _)) => numbers.last() >= Some(last.0),
                // The stream was forgotten long ago. If a snapshot was involved, though, another
                // snapshot may contain more of it.
                None => !self.met_restored && !is_region,
            };
            let from = numbers.iter().last().filter(|_| is_known && node.joined());
            let Some((from, _)) = from.filter(|_| !node.tracks(life)) else { return false };
            shares.before.insert(life, from);
        }
        true
    }
}
