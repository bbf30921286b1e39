//! Defers adding the records of other namespaces to each replica's causal context.
//!
//! A causal context covers whole streams, so that it stays a few ranges long. Updating every open
//! namespace for every batch would make an invalidation cost more with each namespace. Instead, the
//! latest contiguous range of each stream is kept once, and a replica catches up with it when it
//! receives a record of its own or needs its context.

use std::collections::BTreeMap;

use weft_proto::id::Origin;
use weft_proto::wire::value::RecordRange;

use crate::tree::CollectTree as _;

/// For each stream, the first and last of the records that were most recently applied in order.
pub(super) type Contiguous = BTreeMap<Origin, (u64, u64)>;

/// How far one replica has accounted for each [`Contiguous`] range.
#[derive(Debug)]
pub(super) struct Cursors(BTreeMap<Origin, u64>);

impl Cursors {
    /// Starts at the end of all ranges. Earlier records may have changed the namespace.
    pub(super) fn new(contiguous: &Contiguous) -> Self {
        Self(contiguous.iter().map(|(&origin, &(_, hi))| (origin, hi)).collect_tree())
    }

    /// Moves to the end of a range, and returns the part that was not accounted for.
    pub(super) fn advance(&mut self, (origin, lo, hi): RecordRange) -> Option<RecordRange> {
        let from = self.0.insert(origin, hi).map_or(lo, |last| last + 1);
        (from <= hi).then_some((origin, from, hi))
    }

    /// Forgets a stream whose range has ended.
    pub(super) fn end(&mut self, origin: Origin) {
        self.0.remove(&origin);
    }
}
