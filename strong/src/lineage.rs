//! The terms of a voter's committed log, which outlive its entries.
//!
//! A snapshot does not show whether it includes the state that it replaces. Voters that were rolled
//! back must elect a leader, so every fork begins with a term that the other history lacks.
//! Only committed entries are described, so voters with one history never contradict each other.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::row::{Meta, Row, RowKey};
use crate::txn::Key;

/// Years of ordinary elections, in about 20 kB.
const TERMS_MAX: usize = 1_024;
/// The version of the saved form. A voter ignores any other, and learns the terms from its leader.
const VERSION: u32 = 1;
/// The key of the row that carries the saved form to and from the disk. No value can have it.
pub(crate) const KEY: Key = Key(Bytes::from_static(&[0]));

/// The starts of terms, by term.
pub(crate) type Terms = BTreeMap<u64, Start>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The index and term of the entry before the term's first.
    pub(crate) after: (u64, u64),
    /// The leader's random number, if known. A fork can reuse both the term and its first index.
    pub(crate) nonce: Option<NonZeroU64>,
}

#[derive(Debug, Default)]
pub(crate) struct Lineage {
    reached: Terms,
    /// The leader's terms that this voter has yet to reach.
    ahead: Terms,
    is_unsaved: bool,
}

impl Lineage {
    /// Removes the saved lineage from the rows of a directory.
    pub(crate) fn take_saved(rows: &mut BTreeMap<RowKey, Row>, group: u64) -> Self {
        let reached = Row::take_local(rows, KEY, (VERSION, group)).unwrap_or_default();
        Self { reached, ..Self::default() }
    }

    /// Returns the row to save, if it has changed.
    pub(crate) fn poll_save(&mut self, group: u64) -> Option<Row> {
        let is_unsaved = std::mem::take(&mut self.is_unsaved);
        is_unsaved.then(|| Row::local(KEY, (VERSION, group), &self.reached))
    }

    pub(crate) const fn terms(&self) -> &Terms {
        &self.reached
    }

    /// Returns whether no single log can have both `terms` and the entries of this voter.
    pub(crate) fn contradicts(&self, terms: &Terms, own: &Meta) -> bool {
        let mut entries = vec![(own.index, own.term)];
        for (&term, start) in self.reached.iter().chain(terms) {
            entries.extend([start.after, (start.after.0.saturating_add(1), term)]);
        }
        entries.sort_unstable();
        entries.dedup();
        let nonces = |(term, start): (_, &Start)| self.reached.get(term)?.nonce.zip(start.nonce);
        // An index has one term, and terms never fall.
        !entries.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
            || terms.iter().filter_map(nonces).any(|(own, other)| own != other)
    }

    /// Adopts a leader's terms.
    pub(crate) fn learn(&mut self, terms: &Terms, own: &Meta) {
        self.ahead = terms.iter().rev().take(TERMS_MAX).map(|(&term, &it)| (term, it)).collect();
        self.advance(own);
    }

    /// Records the first applied entry of a term.
    pub(crate) fn begin(&mut self, start: Start, own: &Meta) {
        self.reached.insert(own.term, start);
        self.advance(own);
    }

    /// Keeps the leader's terms that the state has reached.
    pub(crate) fn advance(&mut self, own: &Meta) {
        let later = self.ahead.split_off(&own.term.saturating_add(1));
        for (term, start) in std::mem::replace(&mut self.ahead, later) {
            let known = self.reached.entry(term).or_insert(start);
            known.nonce = known.nonce.or(start.nonce);
        }
        while self.reached.len() > TERMS_MAX {
            self.reached.pop_first();
        }
        self.is_unsaved = !self.reached.is_empty();
    }
}

/// Fails if a leader has dropped the terms that would show whether it continues this voter's log.
pub(crate) fn check_covered(terms: &Terms, own: &Meta) -> Result<(), String> {
    if own.index == 0 || terms.len() < TERMS_MAX || terms.range(..=own.term).next().is_some() {
        return Ok(());
    }
    Err(format!(
        "it has missed {TERMS_MAX} leaders, and cannot tell whether the group has its writes; move \
         its directory away and restart it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::StoredValue;
    use crate::txn::Value;

    /// Applies entries of these terms after a group's first. Each leader has the same nonce.
    fn apply(log: &[u64], nonce: u64) -> (Lineage, Meta) {
        let (mut lineage, mut meta) = (Lineage::default(), Meta::default());
        (meta.index, meta.term) = (1, 1);
        for &term in log {
            let after = (meta.index, meta.term);
            (meta.index, meta.term) = (meta.index + 1, term);
            if term != after.1 {
                lineage.begin(Start { after, nonce: NonZeroU64::new(nonce) }, &meta);
            }
        }
        (lineage, meta)
    }

    #[test]
    fn short_logs_contradict_each_other_unless_one_continues_the_other() {
        let log_of = |counts: usize| {
            let entries = |term: u64| vec![term + 2; counts >> (2 * term) & 3];
            Vec::from_iter((0..3).flat_map(entries))
        };
        for (a, b) in (0..64).flat_map(|a| (0..64).map(move |b| (log_of(a), log_of(b)))) {
            let ((of_a, at_a), (of_b, at_b)) = (apply(&a, 0), apply(&b, 0));
            let is_found =
                of_a.contradicts(of_b.terms(), &at_a) || of_b.contradicts(of_a.terms(), &at_b);
            assert_eq!(is_found, !a.starts_with(&b) && !b.starts_with(&a), "{a:?} and {b:?}");
        }
    }

    #[test]
    fn only_known_nonces_are_compared() {
        let (lineage, meta) = apply(&[2], 7);
        let found = [0, 7, 8].map(|it| lineage.contradicts(apply(&[2, 2], it).0.terms(), &meta));
        assert_eq!(found, [false, false, true]);
    }

    #[test]
    fn newest_terms_are_learned_as_they_are_reached() {
        let (leader, last) = apply(&Vec::from_iter(2..2_000), 7);
        let (mut follower, first) = apply(&[2], 0);
        follower.learn(leader.terms(), &first);
        assert_eq!(follower.terms().len(), 1);
        follower.advance(&last);
        assert_eq!((follower.terms(), leader.terms().len()), (leader.terms(), TERMS_MAX));
    }

    #[test]
    fn voter_from_before_the_oldest_kept_term_is_refused_unless_it_is_empty() {
        let own = apply(&[2], 7).1;
        for (missed, is_covered) in [(TERMS_MAX - 1, true), (TERMS_MAX, false)] {
            let (leader, _) = apply(&Vec::from_iter((2..).take(missed + 1)), 7);
            assert_eq!(check_covered(leader.terms(), &own).is_ok(), is_covered);
            assert_eq!(check_covered(leader.terms(), &Meta::default()), Ok(()));
        }
    }

    #[test]
    fn version_1_is_read_only_by_its_own_group() {
        let bytes = Bytes::from_static(&[1, 7, 2, 2, 1, 1, 1, 9, 4, 3, 2, 1, 9]);
        let row = Row::Value(KEY, StoredValue { value: Value { bytes, revision: 0 }, ttl: None });
        for (group, log) in [(7, &[2, 2, 4][..]), (8, &[])] {
            let rows = &mut [(row.key(), row.clone())].into();
            assert_eq!(Lineage::take_saved(rows, group).terms(), apply(log, 9).0.terms());
            assert!(rows.is_empty());
        }
    }
}
