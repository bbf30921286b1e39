//! Holds back batches that overtake earlier ones, if they change a namespace that an extension
//! on any peer follows. Extensions then see each writer's changes and messages in order.
//!
//! To the rest of the peer, a held batch has simply not arrived yet. Watermarks and tokens cover
//! only the records before a stream's first gap, so they never cover a held one.

use std::collections::BTreeMap;

use weft_proto::event::Arrival;
use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;

/// The most bytes that are held, which is the default size of the repair log. Beyond it, batches
/// are applied as they arrive.
const HELD_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct HeldBatches {
    streams: BTreeMap<Origin, BTreeMap<Seq, Arrival>>,
    bytes: usize,
}

impl HeldBatches {
    /// Removes the batches that must wait from `arrivals`, and adds those that have waited enough.
    /// While the node has further outputs, those may include the earlier batches.
    pub(super) fn exchange(
        &mut self,
        node: &Node,
        (arrivals, is_last_output): (&mut Vec<Arrival>, bool),
        is_ordered: impl Fn(&str) -> bool,
    ) {
        // The gap of a stream whose origin is gone may never close.
        let is_live = |origin: Origin| {
            node.members().any(|(member, state)| state.is_live() && member.origin() == origin)
        };
        let is_early = |arrival: &mut Arrival| {
            let is_in_order = is_last_output && arrival.first <= node.held_of(arrival.origin);
            if is_in_order || self.bytes >= HELD_BYTES_MAX {
                return false;
            }
            let mut is_early = false;
            arrival.body.for_each_run(|run| is_early |= is_ordered(run.namespace));
            self.bytes += if is_early { arrival.body.bytes() } else { 0 };
            is_early
        };
        for arrival in arrivals.extract_if(.., is_early).collect::<Vec<_>>() {
            self.streams.entry(arrival.origin).or_default().insert(arrival.first, arrival);
        }
        if !is_last_output {
            return;
        }
        self.streams.retain(|&origin, held| {
            let last = if is_live(origin) { node.held_of(origin) } else { Seq(u64::MAX) };
            while let Some(first) = held.first_entry().filter(|first| *first.key() <= last) {
                self.bytes -= first.get().body.bytes();
                arrivals.push(first.remove());
            }
            !held.is_empty()
        });
        arrivals.sort_by_key(|arrival| (arrival.origin, arrival.first));
    }
}
