//! Sets of integers, stored as sorted, disjoint, inclusive ranges.
//!
//! Used for the records applied beyond a stream's contiguous prefix, and for gaps below its head.
//! The caller must bound the number of ranges, which [`RangeSet::ranges`] returns.

/// A set of `u64`, stored as sorted, disjoint, non-adjacent inclusive ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeSet {
    ranges: Vec<(u64, u64)>,
}

impl RangeSet {
    /// Creates an empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self { ranges: Vec::new() }
    }

    /// Returns `true` if the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the number of disjoint ranges.
    #[must_use]
    pub const fn ranges(&self) -> usize {
        self.ranges.len()
    }

    /// Returns the inclusive ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.ranges.iter().copied()
    }

    /// Returns `true` if `value` is in the set.
    #[must_use]
    pub fn contains(&self, value: u64) -> bool {
        let index = self.ranges.partition_point(|&(_, hi)| hi < value);
        self.ranges.get(index).is_some_and(|&(lo, _)| lo <= value)
    }

    /// Returns the greatest number in the set.
    #[must_use]
    pub fn last(&self) -> Option<u64> {
        self.ranges.last().map(|&(_, hi)| hi)
    }

    /// Returns the number of integers in the set.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.ranges.iter().map(|&(lo, hi)| hi - lo + 1).sum()
    }

    /// Adds `lo..=hi`. An empty range (`lo > hi`) adds nothing.
    pub fn insert(&mut self, lo: u64, hi: u64) {
        if lo > hi {
            return;
        }
        // `from..to` are the ranges that overlap or are adjacent to `lo..=hi`.
        let from = self.ranges.partition_point(|&(_, end)| end.saturating_add(1) < lo);
        let to = self.ranges.partition_point(|&(start, _)| start <= hi.saturating_add(1));
        if from == to {
            self.ranges.insert(from, (lo, hi));
            return;
        }
        let merged = (lo.min(self.ranges[from].0), hi.max(self.ranges[to - 1].1));
        self.ranges.splice(from..to, [merged]);
    }

    /// Removes every number up to and including `value`.
    pub(crate) fn remove_to(&mut self, value: u64) {
        let keep = self.ranges.partition_point(|&(_, hi)| hi <= value);
        self.ranges.drain(..keep);
        if let Some(first) = self.ranges.first_mut() {
            first.0 = first.0.max(value + 1);
        }
    }

    /// Removes the first range if it begins immediately after `mark`, and returns its end.
    pub(crate) fn take_adjacent(&mut self, mark: u64) -> Option<u64> {
        let &(lo, hi) = self.ranges.first()?;
        (lo <= mark + 1).then(|| {
            self.ranges.remove(0);
            hi
        })
    }

    /// Returns the parts of `lo..=hi` that are not in the set, in ascending order.
    pub fn gaps(&self, lo: u64, hi: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        let mut next = (lo <= hi).then_some(lo);
        let mut index = self.ranges.partition_point(|&(_, end)| end < lo);
        std::iter::from_fn(move || {
            loop {
                let from = next?;
                let range = self.ranges.get(index).filter(|&&(start, _)| start <= hi);
                let Some(&(start, end)) = range else {
                    next = None;
                    return Some((from, hi));
                };
                index += 1;
                next = end.checked_add(1).filter(|&n| n <= hi);
                if start > from {
                    return Some((from, start - 1));
                }
            }
        })
    }

    /// Panics when the ranges are not sorted, disjoint and non-adjacent.
    pub fn check_invariants(&self) {
        for &(lo, hi) in &self.ranges {
            assert!(lo <= hi, "range {lo}..={hi} is inverted");
        }
        for pair in self.ranges.windows(2) {
            assert!(pair[0].1 + 1 < pair[1].0, "ranges {pair:?} overlap or touch");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::RangeSet;

    proptest! {
        #[test]
        fn range_set_matches_btree_set_model(
            inserts in prop::collection::vec((1_u64..200, 0_u64..20), 0..40),
            cut in 0_u64..100,
        ) {
            let mut ours = RangeSet::new();
            let mut model = BTreeSet::new();
            for (lo, len) in inserts {
                ours.insert(lo, lo + len);
                model.extend(lo..=lo + len);
                ours.check_invariants();
            }
            ours.remove_to(cut);
            model.retain(|&v| v > cut);
            ours.check_invariants();
            prop_assert_eq!(ours.count(), model.len() as u64);
            prop_assert_eq!(ours.last(), model.last().copied());
            for v in 0..250 {
                prop_assert_eq!(ours.contains(v), model.contains(&v));
            }
            let missing: BTreeSet<u64> = ours.gaps(10, 210).flat_map(|(a, b)| a..=b).collect();
            let want: BTreeSet<u64> = (10..=210).filter(|v| !model.contains(v)).collect();
            prop_assert_eq!(missing, want);
        }
    }

    #[test]
    fn take_adjacent_requires_contiguous_range() {
        let mut set = RangeSet::new();
        set.insert(5, 9);
        assert_eq!(set.take_adjacent(3), None);
        assert_eq!(set.take_adjacent(4), Some(9));
        assert!(set.is_empty());
    }

    #[test]
    fn gaps_terminates_at_u64_max() {
        let set = RangeSet::new();
        assert_eq!(
            set.gaps(u64::MAX - 1, u64::MAX).collect::<Vec<_>>(),
            [(u64::MAX - 1, u64::MAX)]
        );
    }
}
