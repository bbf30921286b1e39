//! Narrows the leaves that differ down to *twigs*, so that a large replica fetches about what it
//! has missed. Their fingerprints are computed on request, and so cost a write nothing.

use std::collections::BTreeSet;

use weft_proto::range_set::RangeSet;
use weft_proto::rng::mix;

use crate::replicated::message::{TWIG_LEAVES_MAX, TWIGS_PER_LEAF};
use crate::replicated::storage::{LEAVES, Storage, leaf_of, leaf_range};

/// In a smaller replica, an average leaf is little more than the fingerprints of its twigs.
pub(in crate::replicated) const REPLICA_BYTES_MIN: usize = LEAVES * 1_024;
/// A leaf with more differing twigs is fetched whole, which bounds the ranges that a round tracks.
const DIFFERENCES_MAX: usize = 16;
/// The number of hashes in a twig. The last of a leaf has slightly fewer.
const TWIG_WIDTH: u64 = leaf_range(0).1 / TWIGS_PER_LEAF as u64 + 1;

/// Returns the fingerprints of a leaf's twigs, as sent on the wire.
pub(in crate::replicated) fn fingerprints(
    storage: &Storage,
    round: u32,
    leaf: u16,
    now: u64,
) -> Vec<u32> {
    let (range, mut sums) = (leaf_range(leaf.into()), [0; TWIGS_PER_LEAF]);
    storage.walk(range, now, |hash, entries| {
        let sum = &mut sums[((hash - range.0) / TWIG_WIDTH) as usize];
        entries.iter().for_each(|entry| *sum ^= entry.fingerprint());
        true
    });
    // Truncation: as for leaves, the lower half is sent.
    sums.into_iter().map(|sum| mix(sum ^ u64::from(round)) as u32).collect()
}

/// The leaves whose twigs are still to be compared.
#[derive(Debug)]
pub(super) struct TwigFetch {
    leaves: BTreeSet<u16>,
    last_requested: u16,
}

impl TwigFetch {
    /// Selects the leaves that are neither `covered` nor to be fetched `whole`.
    pub(super) fn new(covered: &RangeSet, whole: &BTreeSet<usize>) -> Self {
        let leaves = covered.gaps(0, u64::MAX).flat_map(|(lo, hi)| leaf_of(lo)..=leaf_of(hi));
        // The cast is lossless, because there are 4,096 leaves.
        let leaves = leaves.filter(|leaf| !whole.contains(leaf)).map(|leaf| leaf as u16).collect();
        Self { leaves, last_requested: 0 }
    }

    pub(super) fn is_done(&self) -> bool {
        self.leaves.is_empty()
    }

    /// Returns the leaves of the next request.
    pub(super) fn request(&mut self) -> Vec<u16> {
        let leaves = Vec::from_iter(self.leaves.iter().copied().take(TWIG_LEAVES_MAX));
        self.last_requested = leaves.last().copied().unwrap_or_default();
        leaves
    }

    /// Covers the twigs that match. Returns whether this ends the response to the last request, or
    /// `None` for a duplicate. The next request repeats any leaves that were lost.
    pub(super) fn handle(
        &mut self,
        leaf: u16,
        [local, remote]: [&[u32]; 2],
        covered: &mut RangeSet,
    ) -> Option<bool> {
        self.leaves.take(&leaf)?;
        let (first, last) = leaf_range(leaf.into());
        let mut start = first;
        let matches =
            Vec::from_iter(local.iter().zip(remote).map(|(local, remote)| local == remote));
        let is_sparse = matches.iter().filter(|is_equal| !**is_equal).count() <= DIFFERENCES_MAX;
        for run in matches.chunk_by(PartialEq::eq) {
            let end = start.saturating_add(run.len() as u64 * TWIG_WIDTH - 1).min(last);
            if run[0] && is_sparse {
                covered.insert(start, end);
            }
            start = end.saturating_add(1);
        }
        Some(leaf == self.last_requested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_differing_twig_of_a_leaf_stays_uncovered() {
        for (leaf, twig) in
            [0, 7, 4_095].into_iter().flat_map(|leaf| [0, 50, 95].map(|twig| (leaf, twig)))
        {
            let (mut covered, local, mut remote) =
                (RangeSet::new(), [0; TWIGS_PER_LEAF], [0; TWIGS_PER_LEAF]);
            remote[twig] = 1;
            let mut fetch = TwigFetch::new(&covered, &BTreeSet::new());
            fetch.handle(leaf, [&local, &remote], &mut covered).unwrap();
            assert_eq!(fetch.handle(leaf, [&local, &local], &mut covered), None);
            let (first, last) = leaf_range(leaf.into());
            let start = first + twig as u64 * TWIG_WIDTH;
            let end = if twig == 95 { last } else { start + TWIG_WIDTH - 1 };
            assert_eq!(Vec::from_iter(covered.gaps(first, last)), [(start, end)]);
            assert!(covered.iter().all(|(lo, hi)| first <= lo && hi <= last));
        }
    }
}
