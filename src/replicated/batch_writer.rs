//! Publishes an extension's batch from the event loop, as the send window allows.
//!
//! These records bypass the publish queue. The caller numbers and applies all earlier records
//! before each pass, and those of the pass right after it. No other write can therefore observe
//! them as pending, and they need no bookkeeping per record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use weft_proto::id::{KeyHash, Namespace, Origin};
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::record::{Record, RecordKind, split_message};
use weft_proto::wire::value::ValueRecord;

use super::followed::Followed;
use super::group_marker::GroupMarker;
use super::replica::Replica;
use super::service::ReplicaService;
use super::write_batch::{ReadPoint, Slot, WriteBatch};
use crate::reserved::ELEMENT_PREFIX;

/// The most records in one pass, which is a few milliseconds of work.
const RECORDS_PER_PASS: usize = 4_096;
/// A write that is published this long after its read point is late. Other peers need longer to
/// declare this one down and take over its work.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// A write of this size waits for the next pass if it could then be a patch. A pass costs about as
/// much as sending this many bytes.
const DEFERRED_BYTES_MIN: usize = 8 << 10;
/// A patch takes the size of its value, divided by this, from the send window. Receivers copy the
/// whole value, which is about this much cheaper than receiving it.
const PATCH_DISCOUNT: usize = 16;

/// A batch, and how much of it has been published.
pub(crate) struct BatchWriter {
    batch: WriteBatch,
    next_value: usize,
    next_message: usize,
    /// The progress of the next value, if it needs fragments and the first has been published.
    fragments: Option<Fragments>,
    /// The fragments that patches have replaced since the last marker, by namespace.
    saved_records: BTreeMap<usize, u64>,
    /// The highest version of the extension's writes, including those of earlier batches.
    pub(crate) last_version: u64,
    /// Whether a late write has lost against a deletion. The change feed cannot express that.
    pub(crate) is_overruled: bool,
    pub(crate) is_discarded: bool,
}

struct Fragments {
    origin: Origin,
    text_id: u32,
    next: usize,
}

/// The effects of the current pass's records, which are not in storage yet. They are tracked
/// only if some write of the batch reads storage.
#[derive(Default)]
struct Unapplied {
    /// The highest version by namespace and key hash.
    versions: BTreeMap<(usize, u64), u64>,
    has_clear: bool,
}

impl Unapplied {
    fn affects(&self, replica: &Replica, namespace: usize, key: &[u8]) -> bool {
        self.has_clear || self.versions.contains_key(&(namespace, replica.hasher.hash(key).0))
    }
}

impl BatchWriter {
    pub(crate) fn new(mut batch: WriteBatch, last_version: u64) -> Self {
        batch.mark_large_groups();
        Self {
            batch,
            next_value: 0,
            next_message: 0,
            fragments: None,
            saved_records: BTreeMap::new(),
            last_version,
            is_overruled: false,
            is_discarded: false,
        }
    }

    /// Discards the batch if it allows that, was computed before `resumed_at` and has not begun.
    pub(crate) fn discard_if_before(&mut self, resumed_at: Instant) {
        let is_earlier = |point: ReadPoint| point.at < Duration::from_nanos(resumed_at.as_nanos());
        if self.batch.is_discardable
            && !self.has_begun()
            && self.batch.read_point.is_some_and(is_earlier)
        {
            (self.batch, self.is_discarded) = (WriteBatch::default(), true);
        }
    }

    const fn has_begun(&self) -> bool {
        self.next_value + self.next_message > 0 || self.fragments.is_some()
    }

    /// Returns whether some values are published, and others are not.
    pub(crate) const fn is_writing(&self) -> bool {
        0 < self.next_value && self.next_value < self.batch.values.len()
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.next_value == self.batch.values.len() && self.next_message == self.batch.messages.len()
    }

    /// Returns `false` while the next write is for a replica that would ignore it, because it is
    /// still looking for a synchronized replica, or while a checkpoint delays the batch.
    pub(crate) fn is_ready(&self, service: &ReplicaService, namespaces: &[Followed]) -> bool {
        if service.delays_batches() && !self.has_begun() {
            return false;
        }
        self.batch.values.get(self.next_value).is_none_or(|slot| {
            service.replica(namespaces[slot.namespace].name()).is_some_and(Replica::accepts_values)
        })
    }

    /// Publishes further records, and returns their number.
    pub(crate) fn publish(
        &mut self,
        (service, namespaces): (&mut ReplicaService, &[Followed]),
        node: &mut Node,
        now: Now,
    ) -> usize {
        let (first, mut unapplied) = (self.next_value, Unapplied::default());
        let can_continue = |node: &Node, count| count < RECORDS_PER_PASS && node.has_room();
        'pass: while let Some(slot) = self.batch.values.get(self.next_value)
            && can_continue(node, self.next_value - first)
            && self.is_ready(service, namespaces)
        {
            let (namespace, name) = (slot.namespace, namespaces[slot.namespace].name());
            let Some(replica) = service.replica_mut(name) else { break };
            if slot.is_large() && self.fragments.is_none() {
                self.patch(self.next_value, (replica, &unapplied), node, now);
            }
            if self.batch.values[self.next_value].is_large() {
                // A fragmented write is applied after the other records of its wire batch, so it
                // gets a pass of its own.
                if self.next_value > first {
                    break;
                }
                return self.publish_fragments(service, name, node, now);
            }
            let is_next = |slot: &Slot| slot.namespace == namespace && !slot.is_large();
            while self.batch.values.get(self.next_value).is_some_and(is_next)
                && can_continue(node, self.next_value - first)
            {
                let unit = self.next_unit();
                if self.awaits_base(unit.start, replica, &unapplied) {
                    break 'pass;
                }
                for index in unit.clone() {
                    self.patch(index, (replica, &unapplied), node, now);
                    self.correct_marker(index);
                    self.stamp(index, replica, &mut unapplied, now);
                }
                self.next_value = unit.end;
                let WriteBatch { texts, values, .. } = &self.batch;
                let to_record =
                    |slot: &Slot| record(RecordKind::Value, name, &texts[slot.text.clone()]);
                node.publish_together(now, values[unit].iter().map(to_record));
            }
        }
        let mut count = self.next_value - first;
        while self.next_value == self.batch.values.len()
            && let Some((kind, slot)) = self.batch.messages.get(self.next_message)
            && can_continue(node, count)
        {
            let (name, text) =
                (namespaces[slot.namespace].name(), &self.batch.texts[slot.text.clone()]);
            node.publish_more(now, &record(*kind, name, text));
            self.next_message += 1;
            count += 1;
        }
        count
    }

    /// Returns the values of the next group.
    fn next_unit(&self) -> Range<usize> {
        let mut groups =
            self.batch.values[self.next_value..].split_inclusive(|slot| slot.ends_group);
        self.next_value..self.next_value + groups.next().map_or(0, <[Slot]>::len)
    }

    fn awaits_base(&self, index: usize, replica: &Replica, unapplied: &Unapplied) -> bool {
        let slot = &self.batch.values[index];
        let is_pending = |source| unapplied.affects(replica, slot.namespace, source);
        slot.text.len() >= DEFERRED_BYTES_MIN && self.batch.source_of(slot).is_some_and(is_pending)
    }

    /// Replaces a value with a patch, if possible.
    fn patch(
        &mut self,
        index: usize,
        (replica, unapplied): (&Replica, &Unapplied),
        node: &mut Node,
        now: Now,
    ) {
        let slot = &self.batch.values[index];
        if slot.may_patch()
            && let Some(source) = self.batch.source_of(slot)
            && !unapplied.affects(replica, slot.namespace, source)
            && let text = &self.batch.texts[slot.text.clone()]
            && let Some(patch) = replica.to_patch((text, source), node, now.at)
        {
            node.surcharge(text.len() / PATCH_DISCOUNT);
            *self.saved_records.entry(slot.namespace).or_default() += slot.records() - 1;
            let (key, _) = split_message(&patch);
            if !key.starts_with(ELEMENT_PREFIX) {
                let announced = self.batch.invalidate(slot.namespace, key);
                announced.expect("invariant: the key of a value can be invalidated");
            }
            self.batch.shorten(index, &patch);
        }
    }

    /// Makes the marker at the end of a group count each patch as one record.
    fn correct_marker(&mut self, index: usize) {
        let slot = &self.batch.values[index];
        if let Some(saved) = self.saved_records.get_mut(&slot.namespace)
            && let Some(record) = ValueRecord::read(&self.batch.texts[slot.text.clone()])
            && let Some(marker) = GroupMarker::of(&record)
            && let (saved, GroupMarker::End { count }) = (std::mem::take(saved), marker)
            && let key = (GroupMarker::End { count: count.saturating_sub(saved) }).key()
            && let Some(text) = (ValueRecord { key: &key, ..record }).text()
        {
            self.batch.shorten(index, &text);
        }
    }

    /// Gives a value its version.
    fn stamp(&mut self, index: usize, replica: &mut Replica, unapplied: &mut Unapplied, now: Now) {
        let is_late =
            |point: &ReadPoint| Duration::from_nanos(now.at.as_nanos()) > point.at + LATE_AFTER;
        let outdated =
            self.batch.read_point.and_then(|point| replica.lifecycle.outdated_version(point.at));
        self.is_overruled |= outdated.is_some();
        let version = match (outdated, self.batch.read_point.filter(is_late)) {
            (Some(version), _) => version,
            (None, Some(point)) => self.late_version(index, replica, point),
            _ => match self.kept_version(index, replica, unapplied) {
                Some(current) => replica.version_after(current),
                None => replica.next_version(now, false),
            },
        };
        if self.batch.reads_storage {
            let slot = &self.batch.values[index];
            let hash = replica.hasher.hash(split_message(&self.batch.texts[slot.text.clone()]).0).0;
            unapplied.versions.insert((slot.namespace, hash), version);
            unapplied.has_clear |= slot.is_clear;
        }
        self.last_version = self.last_version.max(version);
        replica.stamp(&mut self.batch.texts[self.batch.values[index].text.clone()], version, now);
    }

    /// Returns the lowest version that supersedes `point` and the extension's earlier writes.
    fn late_version(&mut self, index: usize, replica: &mut Replica, point: ReadPoint) -> u64 {
        let version = replica.version_after(point.version.max(self.last_version));
        let (key, _) = split_message(&self.batch.texts[self.batch.values[index].text.clone()]);
        let bucket = replica.shared.storage.bucket(replica.hasher.hash(key).0);
        self.is_overruled |=
            bucket.iter().any(|entry| entry.is_tombstone && entry.stamp.version >= version);
        version
    }

    /// Returns the version that a write must just exceed, if it keeps its version.
    fn kept_version(&self, index: usize, replica: &Replica, unapplied: &Unapplied) -> Option<u64> {
        let slot = Some(&self.batch.values[index])
            .filter(|it| it.keeps_version && !unapplied.has_clear)?;
        let version_of = |key: &[u8]| {
            let pending = unapplied.versions.get(&(slot.namespace, replica.hasher.hash(key).0));
            replica.stored(key).map(|entry| entry.stamp.version).max(pending.copied())
        };
        let (key, _) = split_message(&self.batch.texts[slot.text.clone()]);
        let source = self.batch.source_of(slot).filter(|&source| source != key);
        version_of(key).max(source.and_then(version_of))
    }

    /// Publishes further fragments of the next value, and returns their number.
    fn publish_fragments(
        &mut self,
        service: &mut ReplicaService,
        name: &Namespace,
        node: &mut Node,
        now: Now,
    ) -> usize {
        if service.has_open_batch() {
            return 0;
        }
        let (index, origin) = (self.next_value, node.origin());
        // Fragments from different streams cannot be reassembled, so start over in a new one.
        let mut fragments = match self.fragments.take() {
            Some(fragments) if fragments.origin == origin => fragments,
            _ => {
                let Some(replica) = service.replica_mut(name) else { return 0 };
                self.stamp(index, replica, &mut Unapplied::default(), now);
                Fragments { origin, text_id: service.next_text_id(), next: 0 }
            }
        };
        let (text, first) =
            (&self.batch.texts[self.batch.values[index].text.clone()], fragments.next);
        while node.has_room()
            && let Some(fragment) = ValueRecord::piece(text, fragments.text_id, fragments.next)
        {
            node.publish_more(now, &record(RecordKind::Value, name, &fragment));
            fragments.next += 1;
        }
        let count = fragments.next - first;
        if fragments.next == ValueRecord::pieces(text.len()) {
            service.await_last_fragment(name, text);
            self.next_value += 1;
        } else {
            self.fragments = Some(fragments);
        }
        count
    }
}

fn record<'a>(kind: RecordKind, namespace: &'a Namespace, text: &'a [u8]) -> Record<'a> {
    Record { kind, text: Some(text), ..Record::key(namespace, KeyHash(0)) }
}
