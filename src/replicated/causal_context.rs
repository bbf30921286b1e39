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

/// Streams that are remembered, half a megabyte of them. Beyond it the oldest lifetime is forgotten.
const ORIGINS_MAX: usize = 16_384;
/// Ranges of one stream. Beyond it the upper half is forgotten.
const RANGES_MAX: usize = 1_024;

/// A record, by its stream and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dot {
    pub(super) origin: Origin,
    pub(super) seq: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Seen(BTreeMap<Origin, RangeSet>);

/// A replica's causal context, and the greatest version that it knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Noted {
    pub(super) seen: Seen,
    pub(super) greatest: u64,
}

impl Seen {
    pub(super) fn contains(&self, dot: Dot) -> bool {
        self.0.get(&dot.origin).is_some_and(|numbers| numbers.contains(dot.seq))
    }

    pub(super) fn insert(&mut self, (origin, lo, hi): RecordRange) {
        if !self.0.contains_key(&origin)
            && self.0.len() >= ORIGINS_MAX
            && let Some(&oldest) = self.0.keys().min_by_key(|origin| origin.boot)
        {
            self.0.remove(&oldest);
        }
        let numbers = self.0.entry(origin).or_default();
        numbers.insert(lo, hi);
        if numbers.ranges() > RANGES_MAX {
            let mut kept = RangeSet::new();
            numbers.iter().take(RANGES_MAX / 2).for_each(|(lo, hi)| kept.insert(lo, hi));
            *numbers = kept;
        }
    }

    pub(super) fn note(&mut self, dot: Dot) {
        if !self.contains(dot) {
            self.insert((dot.origin, dot.seq, dot.seq));
        }
    }

    /// The ranges of a stream that were seen within one.
    pub(super) fn within(&self, (origin, lo, hi): RecordRange) -> impl Iterator<Item = (u64, u64)> {
        let all = self.0.get(&origin).into_iter().flat_map(RangeSet::iter);
        all.map(move |(from, to)| (from.max(lo), to.min(hi))).filter(|(from, to)| from <= to)
    }

    /// Returns the first record in a range that was not seen.
    pub(super) fn first_gap(&self, (origin, lo, hi): RecordRange) -> Option<Dot> {
        let gap = self.0.get(&origin).map_or(Some((lo, hi)), |seen| seen.gaps(lo, hi).next());
        gap.map(|(seq, _)| Dot { origin, seq })
    }

    /// What was seen of each life of a peer.
    pub(super) fn of(&self, peer: PeerId) -> impl Iterator<Item = (Origin, &RangeSet)> {
        let [first, last] = [u64::MIN, u64::MAX].map(|boot| Origin { peer, boot: Boot(boot) });
        self.0.range(first..=last).map(|(&life, numbers)| (life, numbers))
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (origin, numbers) in other.0 {
            numbers.iter().for_each(|(lo, hi)| self.insert((origin, lo, hi)));
        }
    }

    /// All ranges behind one, in the order of streams and numbers.
    pub(super) fn after(&self, last: Option<Dot>) -> impl Iterator<Item = RecordRange> + '_ {
        let of_last = last.and_then(|last| Some((last, self.0.get(&last.origin)?)));
        let rest = of_last.into_iter().flat_map(|(last, numbers)| {
            let behind = numbers.iter().filter(move |(lo, _)| *lo > last.seq);
            behind.map(move |(lo, hi)| (last.origin, lo, hi))
        });
        let from = last.map_or(Unbounded, |last| Excluded(last.origin));
        let others = self.0.range((from, Unbounded));
        rest.chain(
            others.flat_map(|(&origin, numbers)| {
                numbers.iter().map(move |(lo, hi)| (origin, lo, hi))
            }),
        )
    }
}
