//! Pending bulk invalidations: the tags, prefixes and patterns whose entries are not yet swept.
//!
//! Each is kept with its fence number, so the store can tell exactly whether it covers an entry or
//! a load. Memory use depends on the invalidations between two sweeps, not on the cache's size: an
//! entry stores only the hashes of its tags.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Bound::{Included, Unbounded};

use crate::pattern::Pattern;
use crate::sync::INTERLEAVED;

/// Tags that wait for a sweep, at most: some 20 MiB. A sweep of a million entries takes a fifth of a
/// second, in which one thread can't invalidate as many.
const TAGS_MAX: usize = if INTERLEAVED { 3 } else { 1 << 20 };
/// What prefixes may take, those that were swept and are kept for loads under way among them: ten
/// thousand of up to 300 bytes can come at once.
const PREFIX_BYTES_MAX: usize = if INTERLEAVED { 3 * PREFIX_COST } else { 4 << 20 };
/// What each takes besides its bytes, in the tree and on the heap.
const PREFIX_COST: usize = 64;
/// Patterns that wait for a sweep, and are told apart: every entry that is found is compared with each of
/// them. Beyond it a pattern is to count as its prefix, which covers more.
const PATTERNS_MAX: usize = if INTERLEAVED { 1 } else { 64 };
/// Those that were swept and are kept for loads under way among them.
const PATTERNS_KEPT_MAX: usize = if INTERLEAVED { 2 } else { 1_024 };

/// There is no room: what was to be remembered is not. Invalidating everything instead is enough.
#[derive(Debug)]
pub(super) struct Full;

/// Tags, prefixes and patterns that were invalidated, until a sweep has removed what they cover.
#[derive(Default)]
pub(super) struct Unswept {
    /// The latest mark of each tag that was invalidated since the last sweep began.
    tags: BTreeMap<u32, u64>,
    /// And before it began: the sweep is removing their entries.
    sweeping: BTreeMap<u32, u64>,
    /// The number of the sweep that began last.
    begun: u64,
    /// The latest mark of each prefix. A later one takes the place of those that begin with it, so
    /// the longest that a key begins with has the latest mark of all that cover the key.
    prefixes: BTreeMap<Box<[u8]>, u64>,
    prefix_bytes: usize,
    /// Patterns with their marks, which rise.
    patterns: Vec<(Pattern, u64)>,
    /// What was marked up to here is swept: its prefixes and patterns are kept only for loads under way.
    swept: u64,
    /// The latest mark of a prefix or a pattern that was swept and is no longer here.
    forgotten: u64,
}

impl Unswept {
    pub(super) fn add_tag(&mut self, tag: u32, mark: u64) -> Result<(), Full> {
        if self.tags.len() + self.sweeping.len() >= TAGS_MAX {
            return Err(Full);
        }
        self.tags.insert(tag, mark);
        Ok(())
    }

    pub(super) fn add_prefix(&mut self, prefix: &[u8], mark: u64) -> Result<(), Full> {
        let covered = |held: &[u8]| held.starts_with(prefix).then(|| Box::from(held));
        while let Some(covered) = self.from(prefix).and_then(covered) {
            self.prefixes.remove(&covered);
            self.prefix_bytes -= cost(&covered);
        }
        if self.prefix_bytes + cost(prefix) > PREFIX_BYTES_MAX {
            self.forget_swept();
        }
        if self.prefix_bytes + cost(prefix) > PREFIX_BYTES_MAX {
            return Err(Full);
        }
        self.prefixes.insert(prefix.into(), mark);
        self.prefix_bytes += cost(prefix);
        Ok(())
    }

    /// False where too many wait for a sweep: its prefix is to be added instead.
    pub(super) fn add_pattern(&mut self, pattern: &Pattern, mark: u64) -> bool {
        self.patterns.retain(|(held, _)| held != pattern);
        if self.patterns_unswept() >= PATTERNS_MAX {
            return false;
        }
        if self.patterns.len() >= PATTERNS_KEPT_MAX {
            // The oldest, which is swept: there are more than wait.
            let (_, mark) = self.patterns.remove(0);
            self.forgotten = self.forgotten.max(mark);
        }
        self.patterns.push((pattern.clone(), mark));
        true
    }

    /// Whether half of the room is used: the next sweep should not wait.
    pub(super) fn is_crowded(&self) -> bool {
        self.tags.len() > TAGS_MAX / 2
            || self.prefix_bytes > PREFIX_BYTES_MAX / 2
            || self.patterns_unswept() > PATTERNS_MAX / 2
    }

    fn patterns_unswept(&self) -> usize {
        self.patterns.iter().rev().take_while(|&&(_, mark)| mark > self.swept).count()
    }

    /// Whether a tag was invalidated after `since`. For entries: what was swept is not known.
    pub(super) fn tag_since(&self, tag: u32, since: u64) -> bool {
        let after = |tags: &BTreeMap<u32, u64>| tags.get(&tag).is_some_and(|&mark| mark > since);
        after(&self.tags) || after(&self.sweeping)
    }

    /// Whether a prefix of `key`, or a pattern that matches it, was invalidated after `since`. For
    /// entries, as [`tag_since`](Self::tag_since).
    pub(super) fn key_since(&self, key: &[u8], since: u64) -> bool {
        let mut later = self.patterns.iter().rev().take_while(|&&(_, mark)| mark > since);
        self.prefix_since(key, since) || later.any(|(pattern, _)| pattern.matches(key))
    }

    fn prefix_since(&self, key: &[u8], since: u64) -> bool {
        let mut rest = key;
        // What is not beyond `rest` and nearest to it has at least as much in common with it as any
        // prefix of it that is here.
        while let Some((held, &mark)) =
            self.prefixes.range::<[u8], _>((Unbounded, Included(rest))).next_back()
        {
            let common = held.iter().zip(rest).take_while(|(a, b)| a == b).count();
            if common == held.len() {
                return mark > since;
            }
            rest = &rest[..common];
        }
        false
    }

    /// As [`key_since`](Self::key_since), for a load: what is forgotten may have covered it.
    pub(super) fn key_since_load(&self, key: &[u8], began: u64) -> bool {
        self.forgotten > began || self.key_since(key, began)
    }

    /// A sweep begins, and will remove what is covered by all that is here, which has marks up to
    /// `began`.
    pub(super) fn sweep_begins(&mut self, began: u64) {
        self.begun = began;
        self.sweeping.append(&mut self.tags);
    }

    /// It has: nothing that was marked up to `began` covers an entry any more. Returns what is to be
    /// dropped after unlocking, since it may be much.
    pub(super) fn sweep_ended(&mut self, began: u64) -> BTreeMap<u32, u64> {
        self.swept = self.swept.max(began);
        // Prefixes are kept for loads while there is room for as many to come.
        if self.prefix_bytes > PREFIX_BYTES_MAX / 2 {
            self.forget_swept();
        }
        // Where two sweep at once, the one that began last settles the tags of both.
        if self.begun > began { BTreeMap::new() } else { mem::take(&mut self.sweeping) }
    }

    /// Makes room at the cost of loads under way, which may then be refused without need.
    fn forget_swept(&mut self) {
        let (swept, forgotten, bytes) = (self.swept, &mut self.forgotten, &mut self.prefix_bytes);
        self.prefixes.retain(|prefix, &mut mark| {
            let stays = mark > swept;
            if !stays {
                *forgotten = mark.max(*forgotten);
                *bytes -= cost(prefix);
            }
            stays
        });
    }

    /// The first prefix from this one on.
    fn from(&self, prefix: &[u8]) -> Option<&[u8]> {
        self.prefixes
            .range::<[u8], _>((Included(prefix), Unbounded))
            .next()
            .map(|(held, _)| &**held)
    }
}

const fn cost(prefix: &[u8]) -> usize {
    prefix.len() + PREFIX_COST
}
