//! Applies records to a namespace's values, and handles records that cannot be recovered.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::event::{Arrival, Flush, FlushReason};
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::batch::Records;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{Tags, ValueChange, ValueRecord};

use super::Holding;
use crate::coherence::held::map::{Content, Entry, NEVER, Stamp, gone_until};
use crate::coherence::held::seen::Dot;
use crate::coherence::held::{ends, share};

impl Holding {
    /// Takes in a batch of records, own or others'.
    pub(in crate::coherence::held) fn apply(
        &mut self,
        arrival: &Arrival,
        is_own: bool,
        now: Instant,
    ) {
        let takes_values = self.takes_values();
        let mut seq = arrival.first.0;
        // Records whose effect is not here.
        let mut unseen = BTreeSet::new();
        arrival.body.for_each_run(|run| {
            let first = seq;
            seq += run.records.len() as u64;
            if run.kind != RecordKind::Value || run.namespace != self.space.name.as_str() {
                return;
            }
            let Records::Texts(texts) = run.records else { return };
            for (seq, text) in (first..).zip(&texts) {
                let Some(record) = ValueRecord::read(text) else { continue };
                let dot = Dot { origin: arrival.origin, seq };
                match record.change {
                    // What it says is that of the last one. Of its own text this peer has all.
                    ValueChange::Piece { place: (at, of), .. }
                        if takes_values && (at + 1 < of || !self.seen.contains(dot)) =>
                    {
                        if at + 1 == of {
                            unseen.insert(seq);
                        }
                        if !is_own {
                            self.apply_piece(dot, &record, &mut unseen, now);
                        }
                    }
                    ValueChange::Cut if takes_values && !self.seen.contains(dot) => {
                        unseen.insert(seq);
                        self.compare_with_all(now);
                    }
                    _ if takes_values || !record.change.adds() => {
                        unseen.extend((!self.apply_one(dot, &record, now)).then_some(seq));
                    }
                    _ => {}
                }
            }
        });
        if takes_values {
            let mut from = arrival.first.0;
            for gap in unseen.into_iter().chain([seq]) {
                if from < gap {
                    self.seen.insert((arrival.origin, from, gap - 1));
                }
                from = gap + 1;
            }
        }
        if self.is_owed(arrival.origin) {
            self.look_at = now;
        }
    }

    /// Takes in a piece of a long text, and with the last one that arrives what it says.
    fn apply_piece(
        &mut self,
        dot: Dot,
        record: &ValueRecord<'_>,
        unseen: &mut BTreeSet<u64>,
        now: Instant,
    ) {
        let (text, is_full) = self.pieces.add((dot.origin, dot.seq), &record.change);
        if is_full {
            self.compare_with_all(now);
        }
        if let Some((last, text)) = text {
            self.apply_text(Dot { seq: last, ..dot }, &text, now);
            if self.seen.contains(Dot { seq: last, ..dot }) {
                unseen.remove(&last);
            }
        }
    }

    /// Takes in a text that was too long for one record, as that of the last of them.
    pub(in crate::coherence::held) fn apply_text(&mut self, dot: Dot, text: &[u8], now: Instant) {
        if ValueRecord::read(text).is_none_or(|record| self.apply_one(dot, &record, now)) {
            self.seen.note(dot);
        }
    }

    /// Something is missing here that others may have.
    fn compare_with_all(&mut self, now: Instant) {
        self.others.values_mut().for_each(|other| other.joined_at = None);
        self.round.iter_mut().for_each(|round| round.is_outdated = true);
        self.look_at = now;
    }

    /// Applies a record on behalf of its original writer. Returns whether it counts as seen.
    fn apply_one(&mut self, dot: Dot, record: &ValueRecord<'_>, now: Instant) -> bool {
        let Some(range) = record.of else { return self.apply_said(dot, record, now) };
        let (origin, _, seq) = range;
        let counts_as_seen = self.apply_said(Dot { origin, seq }, record, now);
        // What that peer wrote may have come further elsewhere.
        self.met_restored = true;
        if counts_as_seen && self.takes_values() {
            self.seen.insert(range);
        }
        counts_as_seen
    }

    /// Where nobody whole is known, what sets a value may be from before the last holder ended: others have it in
    /// their logs still, perhaps without what came after it. If somebody is whole after all, it is taken from there.
    fn takes_values(&self) -> bool {
        self.met_whole || self.space.is_whole()
    }

    /// Applies a record as the write `dot`. Returns whether it counts as seen.
    fn apply_said(&mut self, dot: Dot, record: &ValueRecord<'_>, now: Instant) -> bool {
        let hash = self.hasher.hash(record.key).0;
        self.greatest = self.greatest.max(record.version);
        let held_under = match record.change {
            ValueChange::Share { field, .. } => share::hash_of(&self.hasher, hash, field),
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
                // Those that are on their way yet find that they are over.
                replaced.ranges().for_each(|range| self.seen.insert(range));
                let (map, place) = (&self.space.map, (stamp, dot.seq));
                let (key, takes) = ((hash, record.key), !is_seen);
                let under_way = record.of.map_or(share::UNDER_WAY, |_| Duration::MAX);
                let times = (now, under_way);
                let before =
                    share::apply(map, &self.hasher, key, place, record.change, (takes, times));
                before.into_iter().for_each(|dot| self.seen.note(dot));
                self.changed.push(hash);
                return true;
            }
            ValueChange::Set { lives_ms, tags, value } if !is_seen => {
                entry(tags, value, ends(now, lives_ms))
            }
            ValueChange::Piece { .. } | ValueChange::Cut => return true,
            // A value that was seen before is here, or something came after it. What is older goes in any case: it
            // may have arrived later than what replaced it.
            ValueChange::Set { .. } | ValueChange::Delete => {
                entry(Tags::default(), &[], NEVER).gone(gone_until(now))
            }
        };
        match self.space.map.put(entry) {
            Ok(replaced) => replaced.into_iter().for_each(|dot| self.seen.note(dot)),
            Err(stays) if stays != stamp && !is_seen => {
                self.space.ignored.fetch_add(1, Relaxed);
                // It was written before that one had arrived here, and the other way round.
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

    /// Records are gone, or may be.
    pub(in crate::coherence::held) fn flushed(&mut self, flush: &Flush, now: Instant) {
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
        // Whoever has them shows what came of them.
        self.compare_with_all(now);
    }

    /// Looks which earlier lives of this peer are over, so that it goes on with their shares. Everybody had all
    /// records of a stream when the mesh forgot it; here they must be reflected too. The newest life that is not over
    /// may have taken the place of those before it.
    pub(super) fn look_for_earlier_lives(&self, node: &Node) {
        let (own, cluster) = (node.origin(), &node.config().cluster);
        // Another region may have a peer of this name, and records of an earlier life that nobody here has.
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
                // Forgotten for long; but out of a snapshot there may be more of it in another one.
                None => !self.met_restored && !is_region,
            };
            let from = numbers.iter().last().filter(|_| is_known && node.joined());
            let Some((from, _)) = from.filter(|_| !node.tracks(life)) else { return };
            shares.before.insert(life, from);
        }
    }
}
