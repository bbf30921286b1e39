//! Outstanding freshness queries and their partial responses.
//!
//! A reply and its listings may be reordered, duplicated or lost. A response counts only when it is
//! complete. Until then its listings are buffered, up to [`LISTED_HELD_MAX`] entries.

use std::collections::BTreeMap;

use crate::id::{Origin, PeerId, Seq};
use crate::limits::{LISTED_HELD_MAX, LISTED_MAX, QUERIES_MAX};
use crate::time::Instant;
use crate::wire::section::{Class, FreshnessReply, Listed, Listing};

/// An outstanding query and the parts of its response received so far.
#[derive(Debug)]
pub(super) struct OpenQuery {
    pub(super) peer: PeerId,
    pub(super) sent_at: Instant,
    /// The highest stream serial that was known when the query was sent.
    pub(super) serial: u64,
    pub(super) wanted: u32,
    pub(super) parts: usize,
    pub(super) answer: Option<FreshnessReply>,
    pub(super) listed: BTreeMap<Origin, (Class, Seq)>,
}

impl OpenQuery {
    fn is_complete(&self) -> bool {
        let Some(answer) = &self.answer else { return false };
        let promised: usize = answer
            .parts
            .iter()
            .map(|part| match part.listed {
                Listed::Entries(counts) => counts.iter().map(|&n| usize::from(n)).sum(),
                Listed::Same | Listed::Untold | Listed::HeadsUntold => 0,
            })
            .sum();
        promised == self.listed.len()
    }
}

/// The outstanding queries, by nonce.
#[derive(Debug)]
pub(super) struct OpenQueries {
    under_way: BTreeMap<u64, OpenQuery>,
    next_nonce: u64,
    held: usize,
}

impl OpenQueries {
    pub(super) const fn new() -> Self {
        Self { under_way: BTreeMap::new(), next_nonce: 0, held: 0 }
    }

    /// Registers a query and returns its nonce.
    pub(super) fn begin(&mut self, asked: OpenQuery) -> u64 {
        while self.under_way.len() >= QUERIES_MAX {
            let Some((_, old)) = self.under_way.pop_first() else { break };
            self.held -= old.listed.len();
        }
        let nonce = self.next_nonce;
        self.next_nonce += 1;
        self.under_way.insert(nonce, asked);
        nonce
    }

    /// Stores a reply. Returns the query if its response is now complete.
    pub(super) fn answered(&mut self, from: PeerId, answer: FreshnessReply) -> Option<OpenQuery> {
        let nonce = answer.nonce;
        let asked = self.under_way.get_mut(&nonce).filter(|asked| asked.peer == from)?;
        if answer.parts.len() != asked.parts {
            return None;
        }
        asked.answer = Some(answer);
        self.take_complete(nonce)
    }

    /// Stores a listing. Returns the query if its response is now complete.
    pub(super) fn listed(&mut self, from: PeerId, listing: &Listing) -> Option<OpenQuery> {
        let asked = self.under_way.get_mut(&listing.nonce).filter(|asked| asked.peer == from)?;
        for &(origin, head) in &listing.entries {
            if self.held >= LISTED_HELD_MAX || asked.listed.len() >= LISTED_MAX {
                break;
            }
            if asked.listed.insert(origin, (listing.class, head)).is_none() {
                self.held += 1;
            }
        }
        self.take_complete(listing.nonce)
    }

    /// Returns `true` if a query with this nonce was sent to `from` and is not fully answered.
    pub(super) fn is_under_way(&self, from: PeerId, nonce: u64) -> bool {
        self.under_way.get(&nonce).is_some_and(|asked| asked.peer == from)
    }

    /// Returns the number of buffered listing entries.
    #[cfg(test)]
    pub(super) const fn held(&self) -> usize {
        self.held
    }

    fn take_complete(&mut self, nonce: u64) -> Option<OpenQuery> {
        if !self.under_way.get(&nonce)?.is_complete() {
            return None;
        }
        let asked = self.under_way.remove(&nonce)?;
        self.held -= asked.listed.len();
        Some(asked)
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(super) fn check_invariants(&self) {
        assert!(self.under_way.len() <= QUERIES_MAX, "too many outstanding queries");
        let held: usize = self.under_way.values().map(|asked| asked.listed.len()).sum();
        assert_eq!(held, self.held, "buffered entry count out of sync");
        assert!(held <= LISTED_HELD_MAX, "too many listed streams");
    }
}
