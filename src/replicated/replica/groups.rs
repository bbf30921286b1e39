//! Applies an extension's large group of writes only when all of it has arrived (W-70).
//!
//! Until then its records count as unseen, so a group whose writer has died leaves no trace.
//!
//! Records are not always [in order](crate::replicated::ordered), so a group's first marker can
//! come after its second. Such a group must not hold up the rest of its stream.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::value::ValueRecord;

use super::{Delivery, Replica};
use crate::replicated::causal_context::Dot;
use crate::replicated::group_marker::GroupMarker;
use crate::tree::CollectTree as _;

/// The most bytes of one group that are held; a larger one is applied in parts. This is twice what
/// the Redis server lets a transaction write.
const BYTES_MAX: usize = 512 << 20;
/// How long a group that may have ended waits for its next record. Repair needs a few round trips.
const LATE_GROUP_IDLE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The incomplete group of each writer.
    pub(super) open: BTreeMap<Origin, OpenGroup>,
    /// For each writer, the highest sequence number at which a marker may have passed.
    passed: BTreeMap<Origin, u64>,
}

#[derive(Debug)]
pub(super) struct OpenGroup {
    /// The sequence number of its first marker.
    start: u64,
    /// The highest one that it can have, if its second marker may have passed already.
    last: Option<u64>,
    active_at: Instant,
    records: Vec<(u64, Delivery, Box<[u8]>)>,
    bytes: usize,
    /// The number of records that have arrived, including those of earlier parts.
    count: u64,
}

impl Groups {
    /// Forgets all groups, because any marker so far may have been missed.
    pub(super) fn start_over(&mut self, node: &Node) {
        self.open.clear();
        self.passed = node.greatest_applied().map(|(origin, seq)| (origin, seq.0)).collect_tree();
    }
}

impl Replica {
    /// Begins or ends a group.
    pub(super) fn apply_marker(&mut self, dot: Dot, marker: GroupMarker, delivery: Delivery) {
        let is_earlier = self.groups.open.get(&dot.origin).is_some_and(|it| dot.seq < it.start);
        if !self.is_ordered || is_earlier {
            return;
        }
        let passed = self.groups.passed.entry(dot.origin).or_default();
        let last = Some(*passed).filter(|&it| it > dot.seq);
        *passed = dot.seq.max(*passed);
        if let Some(group) = self.groups.open.remove(&dot.origin) {
            // A part is missing if it could not be repaired before the writer was declared down.
            if matches!(marker, GroupMarker::End { count } if count <= group.count) {
                self.apply_group(group);
                self.group_end = Some(dot);
            } else {
                self.schedule_rounds(delivery.now);
            }
        }
        if marker == GroupMarker::Begin {
            let (start, active_at, records) = (dot.seq, delivery.now, Vec::new());
            let group = OpenGroup { start, last, active_at, records, bytes: 0, count: 0 };
            self.groups.open.insert(dot.origin, group);
        }
    }

    /// Holds a record that belongs to an incomplete group. Returns whether it does.
    pub(super) fn hold_in_group(&mut self, dot: Dot, text: &[u8], delivery: Delivery) -> bool {
        let Some(group) = self.groups.open.get_mut(&dot.origin) else { return false };
        if dot.seq <= group.start || group.last.is_some_and(|last| dot.seq > last) {
            return false;
        }
        group.active_at = delivery.now;
        group.records.push((dot.seq, delivery, text.into()));
        (group.bytes, group.count) = (group.bytes + text.len(), group.count + 1);
        if group.bytes >= BYTES_MAX {
            let rest = OpenGroup { records: Vec::new(), bytes: 0, ..*group };
            let part = std::mem::replace(group, rest);
            self.apply_group(part);
        }
        true
    }

    /// Returns whether a live writer's group is incomplete. Anti-entropy would copy a part of it.
    pub(in crate::replicated) fn awaits_group(&self) -> bool {
        self.groups.open.keys().any(|&origin| self.is_in_mesh(origin))
    }

    /// Returns whether a group that spans both namespaces has ended only in the other.
    pub(in crate::replicated) fn lags_in_group(&self, other: &Self) -> bool {
        let began_before =
            |end: Dot| self.groups.open.get(&end.origin).is_some_and(|it| it.start < end.seq);
        other.group_end.is_some_and(began_before)
    }

    /// Drops the groups that can no longer be completed.
    pub(super) fn drop_abandoned_groups(&mut self, node: &Node, now: Instant) {
        let Groups { open, passed } = &mut self.groups;
        passed.retain(|&origin, _| node.tracks(origin));
        open.retain(|&origin, _| node.tracks(origin));
        let count = open.len();
        open.retain(|_, group| group.last.is_none() || now < group.active_at + LATE_GROUP_IDLE_MAX);
        if open.len() < count {
            self.schedule_rounds(now);
        }
    }

    fn apply_group(&mut self, group: OpenGroup) {
        let accepts_values = self.accepts_values();
        for (seq, delivery, text) in &group.records {
            let dot = Dot { origin: delivery.origin, seq: *seq };
            let apply =
                |record| self.apply_write(dot, (&record, text), (*delivery, accepts_values));
            if ValueRecord::read(text).is_some_and(apply) && accepts_values {
                self.context.insert_dot(dot);
            }
        }
        // Caches and watchers were told of the records before the values changed.
        (self.has_applied_group, self.has_unannounced) = (true, true);
    }
}
