//! Finds the retired streams that a cursor has not passed.
//!
//! A stream is retired without waiting for partitioned peers, so a cursor's timestamp proves
//! nothing about it. A cursor lists retirements instead, once their streams have been delivered.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;
use weft_proto::stream::MarkerBasis;

use super::cursor::StreamId;

/// The retirements that a peer has applied and a cursor lacks.
#[derive(Debug, Default)]
pub(super) struct Unread {
    pub(super) retirements: BTreeSet<StreamId>,
    /// The streams to read first, with their final positions. A retirement whose streams are
    /// unknown is among them, and is reported as missing.
    pub(super) streams: BTreeMap<Origin, Seq>,
}

impl Unread {
    /// `starts_at_head` omits what predates this peer, because the watch began on it.
    pub(super) fn find(
        node: &Node,
        positions: &BTreeMap<StreamId, u64>,
        starts_at_head: bool,
    ) -> Self {
        let mut unread = Self::default();
        let latest = node.held_streams().filter(|(it, _, last)| it.is_retirement() && last.0 > 0);
        let mut queue = Vec::from_iter(latest.map(|(it, start, last)| (it, last, start == last)));
        while let Some((origin, last, is_adopted)) = queue.pop() {
            let id = StreamId::from_origin(origin);
            let is_covered = if origin.is_retirement() {
                positions.contains_key(&id) || !unread.retirements.insert(id)
            } else {
                // The stream has reopened, and is read like any other.
                node.tracks(origin)
            };
            if is_covered || is_adopted && starts_at_head {
                continue;
            }
            let Some(streams) = node.retired_by(origin) else {
                unread.streams.insert(origin, node.marker(origin).map_or(last, |it| it.last));
                continue;
            };
            let is_adopted = |it| node.marker(it).is_some_and(|it| it.basis == MarkerBasis::Join);
            queue.extend(streams.iter().map(|&(origin, last)| (origin, last, is_adopted(origin))));
        }
        unread
    }
}
