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

/// Maximum number of pending tags (about 20 MiB). Sweeping a million entries takes 200 ms, and one
/// thread cannot invalidate this many tags in that time.
const TAGS_MAX: usize = if INTERLEAVED { 3 } else { 1 << 20 };
/// Memory budget for prefixes, including swept ones that are kept for in-flight loads. Allows a
/// burst of 10,000 prefixes of up to 300 bytes.
const PREFIX_BYTES_MAX: usize = if INTERLEAVED { 3 * PREFIX_OVERHEAD } else { 4 << 20 };
/// Per-prefix overhead of the tree and the allocator, in bytes.
const PREFIX_OVERHEAD: usize = 64;
/// Maximum number of pending patterns. A hit is compared with each of them. Further patterns are
/// widened to their literal prefix.
const PATTERNS_MAX: usize = if INTERLEAVED { 1 } else { 64 };
/// Maximum number of patterns, including swept ones that are kept for in-flight loads.
const PATTERNS_KEPT_MAX: usize = if INTERLEAVED { 2 } else { 1_024 };

/// The error returned when an invalidation does not fit. The caller must invalidate everything
/// instead.
#[derive(Debug)]
pub(super) struct Full;

/// Invalidated tags, prefixes and patterns, kept until a sweep has removed the entries they cover.
#[derive(Default)]
pub(super) struct PendingInvalidations {
    /// The latest fence number of each tag invalidated since the last sweep started.
    tags: BTreeMap<u32, u64>,
    /// Tags invalidated before the last sweep started, whose entries it is removing.
    sweeping: BTreeMap<u32, u64>,
    /// The fence number at which the last sweep started.
    last_sweep_start: u64,
    /// The latest fence number of each prefix. A new prefix replaces those that start with it, so
    /// the longest prefix of a key has the highest number of all that cover the key.
    prefixes: BTreeMap<Box<[u8]>, u64>,
    prefix_bytes: usize,
    /// Patterns and their fence numbers, in ascending order.
    patterns: Vec<(Pattern, u64)>,
    /// Invalidations up to this number are swept. Their prefixes and patterns are kept only for
    /// in-flight loads.
    swept: u64,
    /// The highest fence number of any swept prefix or pattern that has been discarded, or of a
    /// refusal of all loads.
    forgotten: u64,
}

impl PendingInvalidations {
    pub(super) fn add_tag(&mut self, tag: u32, seq: u64) -> Result<(), Full> {
        if self.tags.len() + self.sweeping.len() >= TAGS_MAX {
            return Err(Full);
        }
        self.tags.insert(tag, seq);
        Ok(())
    }

    pub(super) fn add_prefix(&mut self, prefix: &[u8], seq: u64) -> Result<(), Full> {
        let covered = |stored: &[u8]| stored.starts_with(prefix).then(|| Box::from(stored));
        while let Some(covered) = self.first_from(prefix).and_then(covered) {
            self.prefixes.remove(&covered);
            self.prefix_bytes -= cost(&covered);
        }
        if self.prefix_bytes + cost(prefix) > PREFIX_BYTES_MAX {
            self.forget_swept();
        }
        if self.prefix_bytes + cost(prefix) > PREFIX_BYTES_MAX {
            return Err(Full);
        }
        self.prefixes.insert(prefix.into(), seq);
        self.prefix_bytes += cost(prefix);
        Ok(())
    }

    /// Adds a pattern. Returns `false` if too many are pending, in which case the caller must add
    /// its prefix instead.
    pub(super) fn add_pattern(&mut self, pattern: &Pattern, seq: u64) -> bool {
        self.patterns.retain(|(stored, _)| stored != pattern);
        if self.patterns_unswept() >= PATTERNS_MAX {
            return false;
        }
        if self.patterns.len() >= PATTERNS_KEPT_MAX {
            // The oldest pattern is already swept, because more are kept than can be pending.
            let (_, seq) = self.patterns.remove(0);
            self.forgotten = self.forgotten.max(seq);
        }
        self.patterns.push((pattern.clone(), seq));
        true
    }

    /// Returns `true` if any limit is half used, so the next sweep should not wait.
    pub(super) fn is_half_full(&self) -> bool {
        self.tags.len() > TAGS_MAX / 2
            || self.prefix_bytes > PREFIX_BYTES_MAX / 2
            || self.patterns_unswept() > PATTERNS_MAX / 2
    }

    fn patterns_unswept(&self) -> usize {
        self.patterns.iter().rev().take_while(|&&(_, seq)| seq > self.swept).count()
    }

    /// Returns `true` if the tag was invalidated after `since`. Valid only for existing entries,
    /// because swept tags are forgotten.
    pub(super) fn tag_since(&self, tag: u32, since: u64) -> bool {
        let after = |tags: &BTreeMap<u32, u64>| tags.get(&tag).is_some_and(|&seq| seq > since);
        after(&self.tags) || after(&self.sweeping)
    }

    /// Returns `true` if a prefix or pattern that matches `key` was invalidated after `since`. Like
    /// [`tag_since`](Self::tag_since), valid only for existing entries.
    pub(super) fn key_since(&self, key: &[u8], since: u64) -> bool {
        let mut later = self.patterns.iter().rev().take_while(|&&(_, seq)| seq > since);
        self.prefix_since(key, since) || later.any(|(pattern, _)| pattern.matches(key))
    }

    fn prefix_since(&self, key: &[u8], since: u64) -> bool {
        let mut rest = key;
        // The greatest stored prefix that sorts at or before `rest` shares at least as many leading
        // bytes with `rest` as any stored prefix of `rest` does.
        while let Some((stored, &seq)) =
            self.prefixes.range::<[u8], _>((Unbounded, Included(rest))).next_back()
        {
            let common = stored.iter().zip(rest).take_while(|(a, b)| a == b).count();
            if common == stored.len() {
                return seq > since;
            }
            rest = &rest[..common];
        }
        false
    }

    /// Like [`key_since`](Self::key_since), but for a load. Assumes that any discarded invalidation
    /// newer than the load covered its key.
    pub(super) fn key_since_load(&self, key: &[u8], start_seq: u64) -> bool {
        self.forgotten > start_seq || self.key_since(key, start_seq)
    }

    /// Makes every load that began before `seq` count as covered.
    pub(super) const fn refuse_loads(&mut self, seq: u64) {
        self.forgotten = seq;
    }

    /// Starts a sweep that will remove the entries covered by all current invalidations, whose
    /// numbers are at most `start_seq`.
    pub(super) fn begin_sweep(&mut self, start_seq: u64) {
        self.last_sweep_start = start_seq;
        self.sweeping.append(&mut self.tags);
    }

    /// Ends a sweep, after which no invalidation up to `start_seq` covers an entry. Returns the
    /// swept tags, which may be many and should be dropped after unlocking.
    pub(super) fn end_sweep(&mut self, start_seq: u64) -> BTreeMap<u32, u64> {
        self.swept = self.swept.max(start_seq);
        // Keep swept prefixes for in-flight loads as long as half of the budget is free.
        if self.prefix_bytes > PREFIX_BYTES_MAX / 2 {
            self.forget_swept();
        }
        // If two sweeps overlap, the one that started last clears the tags of both.
        if self.last_sweep_start > start_seq {
            BTreeMap::new()
        } else {
            mem::take(&mut self.sweeping)
        }
    }

    /// Discards swept prefixes to free space. In-flight loads may then be rejected unnecessarily.
    fn forget_swept(&mut self) {
        let (swept, forgotten, bytes) = (self.swept, &mut self.forgotten, &mut self.prefix_bytes);
        self.prefixes.retain(|prefix, &mut seq| {
            let keep = seq > swept;
            if !keep {
                *forgotten = seq.max(*forgotten);
                *bytes -= cost(prefix);
            }
            keep
        });
    }

    /// Returns the first stored prefix that sorts at or after `prefix`.
    fn first_from(&self, prefix: &[u8]) -> Option<&[u8]> {
        self.prefixes
            .range::<[u8], _>((Included(prefix), Unbounded))
            .next()
            .map(|(stored, _)| &**stored)
    }
}

const fn cost(prefix: &[u8]) -> usize {
    prefix.len() + PREFIX_OVERHEAD
}
