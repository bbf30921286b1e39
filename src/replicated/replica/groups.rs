//! Applies an extension's large group of writes only when all of it has arrived (W-70).
//!
//! Until then its records count as unseen, so a group whose writer has died leaves no trace.

use std::collections::BTreeMap;

use weft_proto::id::Origin;
use weft_proto::node::Node;
use weft_proto::wire::value::ValueRecord;

use super::{Delivery, Replica};
use crate::replicated::causal_context::Dot;
use crate::replicated::group_marker::GroupMarker;

/// The most bytes of one group that are held; a larger one is applied in parts. This is twice what
/// the Redis server lets a transaction write.
const BYTES_MAX: usize = 512 << 20;

/// The incomplete group of each writer.
pub(super) type OpenGroups = BTreeMap<Origin, OpenGroup>;

#[derive(Debug, Default)]
pub(super) struct OpenGroup {
    /// The sequence number of its first marker.
    start: u64,
    records: Vec<(u64, Delivery, Box<[u8]>)>,
    bytes: usize,
    /// The number of records that have arrived, including those of earlier parts.
    count: u64,
}

impl Replica {
    /// Begins or ends a group.
    pub(super) fn apply_marker(&mut self, dot: Dot, marker: GroupMarker, delivery: Delivery) {
        if let Some(group) = self.groups.remove(&dot.origin) {
            // A part is missing if it could not be repaired before the writer was declared down.
            if matches!(marker, GroupMarker::End { count } if count <= group.count) {
                self.apply_group(group);
                self.group_end = Some(dot);
            } else {
                self.schedule_rounds(delivery.now);
            }
        }
        if marker == GroupMarker::Begin && self.is_ordered {
            self.groups.insert(dot.origin, OpenGroup { start: dot.seq, ..OpenGroup::default() });
        }
    }

    /// Holds a record that belongs to an incomplete group. Returns whether it does.
    pub(super) fn hold_in_group(&mut self, dot: Dot, text: &[u8], delivery: Delivery) -> bool {
        let group = self.groups.get_mut(&dot.origin).filter(|group| group.start < dot.seq);
        let Some(group) = group else { return false };
        group.records.push((dot.seq, delivery, text.into()));
        (group.bytes, group.count) = (group.bytes + text.len(), group.count + 1);
        if group.bytes >= BYTES_MAX {
            let rest = OpenGroup { start: group.start, count: group.count, ..OpenGroup::default() };
            let part = std::mem::replace(group, rest);
            self.apply_group(part);
        }
        true
    }

    /// Returns whether a live writer's group is incomplete. Anti-entropy would copy a part of it.
    pub(in crate::replicated) fn awaits_group(&self) -> bool {
        self.groups.keys().any(|&origin| self.is_in_mesh(origin))
    }

    /// Returns whether a group that spans both namespaces has ended only in the other.
    pub(in crate::replicated) fn lags_in_group(&self, other: &Self) -> bool {
        let began_before =
            |end: Dot| self.groups.get(&end.origin).is_some_and(|it| it.start < end.seq);
        other.group_end.is_some_and(began_before)
    }

    /// Drops the groups that can no longer be completed.
    pub(super) fn drop_abandoned_groups(&mut self, node: &Node) {
        self.groups.retain(|&origin, _| node.tracks(origin));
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
