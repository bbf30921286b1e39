//! Sorted sets: members ordered by score, then by their bytes.
//!
//! Each member is one replicated element, whose value is the score as a big-endian `f64`.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use indexmap::IndexMap;
use indexset::BTreeSet;

use super::edit_log::EditLog;
use super::elements::Elements;
use super::hash::scan_step;
use super::packed::{self, Packed};

/// Entries in one node of the order index. An insertion shifts up to a node, and a split rebuilds
/// a table of all nodes; this size keeps both cheap up to millions of members.
const NODE_ENTRIES_MAX: usize = 512;

/// A set of members with scores. A score is never NaN or negative zero.
#[derive(Debug, Default)]
pub(crate) struct SortedSet {
    /// The members in order, until they move to the index.
    small: Packed,
    index: Option<Box<Index>>,
    log: EditLog,
}

#[derive(Debug)]
struct Index {
    scores: IndexMap<Arc<[u8]>, f64>,
    order: BTreeSet<Entry>,
}

impl SortedSet {
    pub(crate) fn len(&self) -> usize {
        self.index.as_ref().map_or(self.small.len(), |index| index.scores.len())
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.index {
            Some(index) => index.scores.get(member).copied(),
            None => self.rank(member).map(|(_, score)| score),
        }
    }

    /// Sets the score of `member`, which must not be NaN, and returns the previous one.
    pub(crate) fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        debug_assert!(!score.is_nan());
        // The two zeros are equal scores, but `total_cmp` would order them.
        let score = if score == 0.0 { 0.0 } else { score };
        let value = score.to_be_bytes();
        let old = if self.index.is_none() && self.small.has_room(member, &value) {
            let old = self.rank(member).inspect(|&(rank, _)| self.small.remove(rank));
            let rank = self.partition_point(|other, its| (its, other) < (score, member));
            self.small.insert(rank, member, &value);
            old.map(|(_, score)| score)
        } else {
            let build = || Box::new(Index::new(&std::mem::take(&mut self.small), NODE_ENTRIES_MAX));
            self.index.get_or_insert_with(build).insert(member, score)
        };
        if old != Some(score) {
            self.log.set(
                member,
                &value,
                old.map(f64::to_be_bytes).as_ref().map(|bytes| &bytes[..]),
            );
        }
        old
    }

    /// Removes `member` and returns its score.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let Some(index) = &mut self.index else {
            let (rank, score) = self.rank(member)?;
            self.remove_range(rank..rank + 1);
            return Some(score);
        };
        let (slot, entry) = index.remove_score(member)?;
        index.order.remove(&entry);
        self.log.remove(member, &entry.score.to_be_bytes(), Some(slot));
        Some(entry.score)
    }

    /// Removes the members with these ranks.
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        for rank in (ranks.start..ranks.end.min(self.len())).rev() {
            if let Some(index) = &mut self.index {
                let entry = index.order.pop_index(rank);
                let slot = index.remove_score(&entry.member).map(|(slot, _)| slot);
                self.log.remove(&entry.member, &entry.score.to_be_bytes(), slot);
            } else {
                let (member, score) = self.small.at(rank);
                self.log.remove(member, score, None);
                self.small.remove(rank);
            }
        }
    }

    /// Returns a copy without the members that have these ranks.
    pub(crate) fn without(&self, ranks: Range<usize>) -> Self {
        let kept = [0..ranks.start, ranks.end..self.len()].into_iter().filter(|it| !it.is_empty());
        let (kept, mut copy) = (kept.flat_map(|ranks| self.range(ranks)), Self::default());
        kept.for_each(|(member, score)| _ = copy.insert(member, score));
        copy
    }

    /// Returns the number of members that precede `member`, and its score.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let Some(index) = &self.index else {
            return self.small.position(member).map(|rank| (rank, scored(self.small.at(rank)).1));
        };
        let (shared, &score) = index.scores.get_key_value(member)?;
        Some((index.order.rank(&Entry { score, member: Arc::clone(shared) }), score))
    }

    /// Returns the rank of the first member for which `precedes` is false, by binary search.
    pub(crate) fn partition_point(&self, precedes: impl Fn(&[u8], f64) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            let found = match &self.index {
                Some(index) => index.order.get_index(middle).map(|at| (&*at.member, at.score)),
                None => self.get_slot(middle),
            };
            if found.is_some_and(|(member, score)| precedes(member, score)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Iterates over all members and their scores in ascending order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        self.range(0..self.len())
    }

    /// Iterates over the members with these ranks in ascending order.
    pub(crate) fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        let small =
            (ranks.start..ranks.end.min(self.small.len())).map(|rank| scored(self.small.at(rank)));
        let large = self.index.as_ref().map(|index| index.order.range_idx(ranks));
        small.chain(large.into_iter().flatten().map(|entry| (&*entry.member, entry.score)))
    }

    /// Returns the member in `slot`, in constant time. Slots are unrelated to ranks.
    pub(crate) fn get_slot(&self, slot: usize) -> Option<(&[u8], f64)> {
        match &self.index {
            Some(index) => index.scores.get_index(slot).map(|(member, &score)| (&**member, score)),
            None => (slot < self.len()).then(|| scored(self.small.at(slot))),
        }
    }

    /// Returns the next cursor and the members of one step of a scan.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (usize, Vec<(&[u8], f64)>) {
        let slots = scan_step(self, cursor, count);
        if slots.len() == self.len() {
            // Redis lists a small set in order, and applications come to depend on that.
            return (0, self.iter().collect());
        }
        (slots.start, slots.filter_map(|slot| self.get_slot(slot)).collect())
    }
}

impl Index {
    fn new(members: &Packed, node_entries_max: usize) -> Self {
        // A new index reserves a whole node, 12 KiB even for one member. Its clone reserves none.
        let reserved = BTreeSet::with_maximum_node_size(node_entries_max);
        let mut index = Self { scores: IndexMap::new(), order: reserved.clone() };
        members.iter().map(scored).for_each(|(member, score)| _ = index.insert(member, score));
        index
    }

    fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let (shared, old) = match self.scores.get_full_mut(member) {
            Some((_, _, current)) if *current == score => return Some(score),
            Some((_, shared, current)) => {
                let old = std::mem::replace(current, score);
                self.order.remove(&Entry { score: old, member: Arc::clone(shared) });
                (Arc::clone(shared), Some(old))
            }
            None => {
                let shared = Arc::from(member);
                self.scores.insert(Arc::clone(&shared), score);
                (shared, None)
            }
        };
        self.order.insert(Entry { score, member: shared });
        old
    }

    /// Removes a member from `scores`, and returns its slot and its key in `order`.
    fn remove_score(&mut self, member: &[u8]) -> Option<(usize, Entry)> {
        let (slot, member, score) = self.scores.swap_remove_full(member)?;
        if self.scores.len() < self.scores.capacity() / 4 {
            self.scores.shrink_to_fit();
        }
        Some((slot, Entry { score, member }))
    }
}

fn scored<'a>((member, value): (&'a [u8], &[u8])) -> (&'a [u8], f64) {
    (member, value.try_into().map_or(0.0, f64::from_be_bytes))
}

impl Elements for SortedSet {
    fn len(&self) -> usize {
        Self::len(self)
    }

    fn has(&self, name: &[u8]) -> bool {
        self.score(name).is_some()
    }

    fn load(&mut self, packed: &[u8]) {
        (self.small, self.index) = (Packed::new(packed), None);
        self.log.count(packed);
    }

    fn remove_last(&mut self) {
        self.remove_range(self.len() - 1..self.len());
    }

    fn log(&self) -> &EditLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut EditLog {
        &mut self.log
    }

    fn apply(&mut self, name: &[u8], value: Option<&[u8]>) {
        match value.map(|bytes| bytes.try_into().map(f64::from_be_bytes)) {
            None => _ = self.remove(name),
            Some(Ok(score)) if !score.is_nan() => _ = self.insert(name, score),
            Some(_) => {}
        }
    }

    fn for_each_element(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        let visit = |(member, score): (&[u8], f64)| visit(member, &score.to_be_bytes());
        // Packed members are in order.
        if self.len() <= packed::LEN_MAX {
            self.iter().for_each(visit);
        } else {
            (0..self.len()).filter_map(|slot| self.get_slot(slot)).for_each(visit);
        }
    }

    fn move_last_to(&mut self, slot: usize) {
        if let Some(index) = &mut self.index {
            index.scores.swap_indices(index.scores.len() - 1, slot);
        }
    }
}

/// A member's key in the order index.
#[derive(Clone, Debug)]
struct Entry {
    score: f64,
    member: Arc<[u8]>,
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.score.total_cmp(&other.score).then_with(|| self.member.cmp(&other.member))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Elements, Index, Packed, SortedSet};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn sorted_set_matches_a_sorted_vec(
            steps in prop::collection::vec((0..8_u8, 0..60_u8, -4..4_i8), 0..150),
            is_indexed: bool,
        ) {
            // Small nodes make the index split and drop nodes often.
            let index = is_indexed.then(|| Box::new(Index::new(&Packed::default(), 4)));
            let mut set = SortedSet { index, ..SortedSet::default() };
            let mut model: Vec<(i8, u8)> = Vec::new();
            for (operation, member, score) in steps {
                let start = usize::from(member).min(model.len());
                let ranks = start..(start + usize::from(score.unsigned_abs())).min(model.len());
                if operation == 0 {
                    set.remove_range(ranks.clone());
                    model.drain(ranks.clone());
                } else {
                    let at = model.iter().position(|entry| entry.1 == member);
                    let old = at.map(|at| f64::from(model.remove(at).0));
                    if operation == 1 {
                        prop_assert_eq!(set.remove(&[member]), old);
                    } else {
                        prop_assert_eq!(set.insert(&[member], score.into()), old);
                        model.push((score, member));
                        model.sort_unstable();
                    }
                }
                let plain = |(member, score): (&[u8], f64)| (score as i8, member[0]);
                prop_assert!(set.iter().map(plain).eq(model.iter().copied()));
                let expected = model.iter().copied().take(ranks.end).skip(ranks.start).rev();
                prop_assert!(set.range(ranks).rev().map(plain).eq(expected));
                let rank = model.iter().position(|entry| entry.1 == member);
                prop_assert_eq!(set.rank(&[member]).map(|(rank, _)| rank), rank);
                let below = model.partition_point(|entry| entry.0 < score);
                prop_assert_eq!(set.partition_point(|_, other| other < score.into()), below);
                prop_assert_eq!(set.len(), model.len());
            }
        }
    }

    #[test]
    fn apply_ignores_malformed_scores() {
        let mut set = SortedSet::default();
        set.apply(b"a", Some(&1.5_f64.to_be_bytes()));
        set.apply(b"a", Some(&f64::NAN.to_be_bytes()));
        set.apply(b"b", Some(b"short"));
        assert_eq!(set.iter().collect::<Vec<_>>(), [(&b"a"[..], 1.5)]);
        set.apply(b"a", None);
        assert_eq!(set.len(), 0);
    }
}
