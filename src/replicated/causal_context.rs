//! Causal context of a replica: the records whose effect its values reflect.
//!
//! Anti-entropy uses it to distinguish a deleted value from one that never arrived: a replica that
//! has seen the record but lacks the value knows that it was deleted. An incomplete context is
//! safe, since at worst a deleted value reappears until the next round with a replica that knows of
//! the deletion. A context that claims too much loses values.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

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
pub(super) struct CausalContext {
    streams: BTreeMap<Origin, RangeSet>,
    /// Records that count as unseen for now. See [`restored_deadlines`](super::restored_deadlines).
    excluded: BTreeSet<Dot>,
}

/// A replica's causal context, and the highest version that it knows.
#[derive(Clone, Debug, Default)]
pub(super) struct CausalState {
    pub(super) context: CausalContext,
    pub(super) highest_version: u64,
}

impl CausalContext {
    pub(super) fn contains(&self, dot: Dot) -> bool {
        self.streams.get(&dot.origin).is_some_and(|seqs| seqs.contains(dot.seq))
            && !self.excluded.contains(&dot)
    }

    /// Makes a record count as unseen until it is [readmitted](Self::readmit).
    pub(super) fn exclude(&mut self, dot: Dot) {
        self.excluded.insert(dot);
    }

    pub(super) fn readmit(&mut self, dot: Dot) {
        self.excluded.remove(&dot);
    }

    pub(super) fn insert(&mut self, (origin, lo, hi): RecordRange) {
        if !self.streams.contains_key(&origin)
            && self.streams.len() >= ORIGINS_MAX
            && let Some(&oldest) = self.streams.keys().min_by_key(|origin| origin.boot)
        {
            self.streams.remove(&oldest);
        }
        let seqs = self.streams.entry(origin).or_default();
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
        let ranges = self.streams.get(&origin).into_iter().flat_map(RangeSet::iter);
        ranges.map(move |(from, to)| (from.max(lo), to.min(hi))).filter(|(from, to)| from <= to)
    }

    /// Returns the first record in a range that was not seen.
    pub(super) fn first_gap(&self, (origin, lo, hi): RecordRange) -> Option<Dot> {
        let gap = self.streams.get(&origin).map_or(Some((lo, hi)), |seqs| seqs.gaps(lo, hi).next());
        gap.map(|(seq, _)| Dot { origin, seq })
    }

    /// Returns the seen sequence numbers of each generation of `peer`, oldest generation first.
    pub(super) fn generations_of(&self, peer: PeerId) -> impl Iterator<Item = (Origin, &RangeSet)> {
        let [first, last] = [u64::MIN, u64::MAX].map(|boot| Origin { peer, boot: Boot(boot) });
        self.streams.range(first..=last).map(|(&origin, seqs)| (origin, seqs))
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (origin, seqs) in other.streams {
            seqs.iter().for_each(|(lo, hi)| self.insert((origin, lo, hi)));
        }
    }

    /// Returns the ranges that start after `last`, ordered by stream and sequence number.
    pub(super) fn ranges_after(&self, last: Option<Dot>) -> impl Iterator<Item = RecordRange> + '_ {
        let from = last.map_or(Unbounded, |last| Included(last.origin));
        let ranges = self.streams.range((from, Unbounded)).flat_map(move |(&origin, seqs)| {
            let first = last.filter(|last| last.origin == origin).map_or(0, |last| last.seq);
            let rest = seqs.iter().filter(move |&(_, hi)| hi >= first);
            rest.flat_map(move |(lo, hi)| self.without_excluded((origin, lo.max(first), hi)))
        });
        ranges.filter(move |&(origin, seq, _)| Some(Dot { origin, seq }) > last)
    }

    /// Splits a range at the excluded records.
    fn without_excluded(&self, (origin, lo, hi): RecordRange) -> impl Iterator<Item = RecordRange> {
        let holes = self.excluded.range(Dot { origin, seq: lo }..=Dot { origin, seq: hi });
        let mut next = Some(lo);
        holes.map(|hole| Some(hole.seq)).chain([None]).filter_map(move |hole| {
            let start = std::mem::replace(&mut next, hole.and_then(|seq| seq.checked_add(1)))?;
            let end = hole.map_or(Some(hi), |seq| seq.checked_sub(1))?;
            (start <= end).then_some((origin, start, end))
        })
    }
}
