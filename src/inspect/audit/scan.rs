//! Enumerates the union of the peers' keys in one namespace, or a sample of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hasher as _};

use super::message::{Key, PAGE_KEYS, Position, Reply};
use crate::tree::CollectTree as _;

/// The most keys that are remembered, in about 20 MB. Beyond this, a key can be compared twice,
/// which only inflates the count.
const SEEN_MAX: usize = 1_000_000;

/// The listing of one namespace.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The next page of each peer that has more keys, and whether that peer's listing continues
    /// from the beginning when it reaches the end.
    cursors: BTreeMap<usize, (Position, bool)>,
    seen: BTreeSet<u64>,
    queue: VecDeque<Key>,
    /// The number of keys that the sample still needs, or `None` for a full scan.
    wanted: Option<usize>,
    /// Whether a peer left out keys because of their length.
    pub(super) has_long_keys: bool,
}

impl Scan {
    /// Starts a full scan, or a sample of `wanted` keys that begins at the fraction `start`.
    pub(super) fn new(peers: &[usize], wanted: Option<usize>, start: u16) -> Self {
        let start = if wanted.is_some() { start } else { 0 };
        let cursor = (Position::Fraction(start), start > 0);
        let cursors = peers.iter().map(|&peer| (peer, cursor)).collect_tree();
        Self { cursors, wanted, ..Self::default() }
    }

    /// Takes the next keys to compare.
    pub(super) fn take_page(&mut self) -> Vec<Key> {
        self.queue.drain(..self.queue.len().min(PAGE_KEYS)).collect()
    }

    /// Returns the page that each peer should list next.
    pub(super) fn positions(&self) -> impl Iterator<Item = (usize, Position)> {
        self.cursors.iter().map(|(&peer, &(position, _))| (peer, position))
    }

    pub(super) fn remove_peer(&mut self, peer: usize) {
        self.cursors.remove(&peer);
    }

    /// Queues the new keys in the peers' pages.
    pub(super) fn handle_pages(&mut self, pages: Vec<(usize, Reply)>) {
        let mut keys = Vec::new();
        for (peer, page) in pages {
            self.has_long_keys |= page.omitted > 0;
            keys.extend(page.keys.into_iter().enumerate());
            let Some((position, wraps)) = self.cursors.remove(&peer) else { continue };
            // A cursor that does not advance would never end the scan.
            let advances = |next: &u64| !matches!(position, Position::Cursor(at) if *next <= at);
            match page.next.filter(advances) {
                Some(next) => self.cursors.insert(peer, (Position::Cursor(next), wraps)),
                None if wraps => self.cursors.insert(peer, (Position::Fraction(0), false)),
                None => None,
            };
        }
        // Interleave the pages, so that a sample draws on all peers.
        keys.sort_by_key(|(index, _)| *index);
        for (_, key) in keys {
            if self.wanted != Some(0) && self.is_new(&key) {
                self.wanted = self.wanted.map(|wanted| wanted - 1);
                self.queue.push_back(key);
            }
        }
        if self.wanted == Some(0) {
            self.cursors.clear();
        }
    }

    fn is_new(&mut self, key: &Key) -> bool {
        let mut hasher = DefaultHasher::new();
        hasher.write(&key.0);
        if self.seen.len() >= SEEN_MAX {
            // Peers list in a similar order, so most repetitions follow closely.
            self.seen.clear();
        }
        self.seen.insert(hasher.finish())
    }
}
