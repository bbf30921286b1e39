//! Causal context of a replica: the records whose effect its values reflect.
//!
//! Anti-entropy uses it to distinguish a deleted value from one that never arrived: a replica that
//! has seen the record but lacks the value knows that it was deleted. An incomplete context is
//! safe, since at worst a deleted value reappears until the next round with a replica that knows of
//! the deletion. A context that claims too much loses values.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::range_set::RangeSet;
use weft_proto::wire::value::RecordRange;

/// The most streams that are tracked, about half a megabyte. Beyond this, the stream with the
/// oldest generation is dropped.
const ORIGINS_MAX: usize = 16_384;
/// The most ranges per stream. Beyond this, the upper half is dropped.
const RANGES_MAX: usize = 1_024;

/// Identifies a record by its stream and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dot {
    pub(super) origin: Origin,
    pub(super) seq: u64,
}

/// The sequence numbers that a replica has seen, by stream.
#[derive(Clone, Debug, Default)]
pub(super) struct CausalContext(BTreeMap<Origin, RangeSet>);

/// A replica's causal context, and the highest version that it knows.
#[derive(Clone, Debug, Default)]
pub(super) struct CausalState {
    pub(super) context: CausalContext,
    pub(super) highest_version: u64,
}

impl CausalContext {
    pub(super) fn contains(&self, dot: Dot) -> bool {
        self.0.get(&dot.origin).is_some_and(|seqs| seqs.contains(dot.seq))
    }

    pub(super) fn insert(&mut self, (origin, lo, hi): RecordRange) {
        if !self.0.contains_key(&origin)
            && self.0.len() >= ORIGINS_MAX
            && let Some(&oldest) = self.0.keys().min_by_key(|origin| origin.boot)
        {
            self.0.remove(&oldest);
        }
        let seqs = self.0.entry(origin).or_default();
        seqs.insert(lo, hi);
        if seqs.ranges() > RANGES_MAX {
            let mut kept = RangeSet::new();
            seqs.iter().take(RANGES_MAX / 2).for_each(|(lo, hi)| kept.insert(lo, hi));
            *seqs = kept;
        }
    }

    pub(super) fn insert_dot(&mut self, dot: Dot) {
        if !self.contains(dot) {
            self.insert((dot.origin, dot.seq, dot.seq));
        }
    }

    /// Returns the parts of a range that were seen.
    pub(super) fn ranges_within(
        &self,
        (origin, lo, hi): RecordRange,
    ) -> impl Iterator<Item = (u64, u64)> {
        let ranges = self.0.get(&origin).into_iter().flat_map(RangeSet::iter);
        ranges.map(move |(from, to)| (from.max(lo), to.min(hi))).filter(|(from, to)| from <= to)
    }

    /// Returns the first record in a range that was not seen.
    pub(super) fn first_gap(&self, (origin, lo, hi): RecordRange) -> Option<Dot> {
        let gap = self.0.get(&origin).map_or(Some((lo, hi)), |seqs| seqs.gaps(lo, hi).next());
        gap.map(|(seq, _)| Dot { origin, seq })
    }

    /// Returns the seen sequence numbers of each generation of `peer`, oldest generation first.
    pub(super) fn generations_of(&self, peer: PeerId) -> impl Iterator<Item = (Origin, &RangeSet)> {
        let [first, last] = [u64::MIN, u64::MAX].map(|boot| Origin { peer, boot: Boot(boot) });
        self.0.range(first..=last).map(|(&origin, seqs)| (origin, seqs))
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (origin, seqs) in other.0 {
            seqs.iter().for_each(|(lo, hi)| self.insert((origin, lo, hi)));
        }
    }

    /// Returns the ranges that start after `last`, ordered by stream and sequence number.
    pub(super) fn ranges_after(&self, last: Option<Dot>) -> impl Iterator<Item = RecordRange> + '_ {
        let last_stream = last.and_then(|last| Some((last, self.0.get(&last.origin)?)));
        let rest = last_stream.into_iter().flat_map(|(last, seqs)| {
            let later = seqs.iter().filter(move |(lo, _)| *lo > last.seq);
            later.map(move |(lo, hi)| (last.origin, lo, hi))
        });
        let from = last.map_or(Unbounded, |last| Excluded(last.origin));
        let later_streams = self.0.range((from, Unbounded));
        rest.chain(
            later_streams
                .flat_map(|(&origin, seqs)| seqs.iter().map(move |(lo, hi)| (origin, lo, hi))),
        )
    }
}
