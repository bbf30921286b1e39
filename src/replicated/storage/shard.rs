//! The entries of one hash range, as a sorted list of bounded chunks.
//!
//! An insertion moves the entries of one chunk only, even when all entries have adjacent hashes,
//! as the fields of a large map do. An empty shard allocates nothing.

use std::ops::Range;

use super::{Bucket, LEAVES_PER_SHARD, SHARD_HASH_MASK, leaf_of};
use crate::replicated::entry::{self, CACHE_LINE_BYTES, Entry, PREFETCHED_KEY_BYTES};
use crate::replicated::expiry::NEVER;

/// A chunk is split when it reaches this many entries: 1.5 KiB to search and move at most.
const CHUNK_ENTRIES_MAX: usize = 64;
/// The entries on either side of an estimated position that are prefetched. In a chunk of average
/// size, the estimate is off by about three.
const ESTIMATE_MARGIN: usize = 4;
/// The same for the chunks of a shard.
const NEAR_CHUNKS: usize = 8;
/// The changed hashes that are listed per chunk: about a third of its entries, at 8 bytes each.
const CHANGED_PER_CHUNK_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Shard {
    /// The lowest hash that belongs in each chunk, and zero for the first. It is separate from
    /// `chunks` so that searches stay in the processor's cache.
    firsts: Vec<u64>,
    /// Entries with one hash share a chunk.
    chunks: Vec<Vec<Entry>>,
    /// For each chunk, a time before which none of its entries expires.
    dues: Vec<u64>,
    /// No entry has a higher version.
    pub(super) highest_version: u64,
    /// The hashes whose values have changed since the last snapshot, if they are all known.
    changed: Option<Vec<u64>>,
    /// The fingerprint of each leaf, over all entries except tombstones.
    fingerprints: Option<Box<[u64; LEAVES_PER_SHARD]>>,
}

/// Where the entries with one hash are, or would be inserted.
#[derive(Debug)]
pub(super) struct Position {
    chunk: usize,
    entries: Range<usize>,
}

impl Shard {
    pub(super) fn locate(&self, hash: u64) -> Position {
        self.locate_from(self.estimate(self.chunk_of(hash), hash), hash)
    }

    /// Returns the chunk of a hash and its likely index there. Hashes are uniform, so the index is
    /// roughly proportional.
    pub(super) fn estimate(&self, chunk: usize, hash: u64) -> (usize, usize) {
        let Some(&first) = self.firsts.get(chunk) else { return (0, 0) };
        let first = first.max(hash & !SHARD_HASH_MASK);
        let last = self.firsts.get(chunk + 1).copied().unwrap_or(hash | SHARD_HASH_MASK);
        let share = (hash - first) as f32 / ((last - first) as f32 + 1.0);
        let len = self.chunks[chunk].len();
        (chunk, ((share * len as f32) as usize).min(len))
    }

    /// A chunk is rarely cached. A scan from the estimate reads one or two cache lines, where a
    /// binary search would wait for a new one at each step.
    fn locate_from(&self, (chunk, estimate): (usize, usize), hash: u64) -> Position {
        let entries = self.chunk(chunk);
        let (before, after) = entries.split_at(estimate);
        let from = estimate - before.iter().rev().take_while(|entry| entry.hash >= hash).count()
            + after.iter().take_while(|entry| entry.hash < hash).count();
        let len = entries[from..].iter().take_while(|entry| entry.hash == hash).count();
        Position { chunk, entries: from..from + len }
    }

    /// Returns the chunk of a hash, and starts loading its address and length.
    pub(super) fn prefetch_chunk(&self, hash: u64) -> usize {
        let chunk = self.chunk_of(hash);
        weft_cache::prefetch(self.chunks.as_ptr().wrapping_add(chunk));
        chunk
    }

    /// Starts loading the boundaries near the likely chunk of a hash.
    pub(super) fn prefetch_firsts(&self, hash: u64) {
        let near = self.near(hash);
        for index in near.clone().step_by(CACHE_LINE_BYTES / size_of::<u64>()).chain([near.end]) {
            weft_cache::prefetch(self.firsts.as_ptr().wrapping_add(index));
        }
    }

    /// Starts loading the memory that a search from an [estimate](Self::estimate) will need.
    pub(super) fn prefetch_position(&self, (chunk, estimate): (usize, usize), hash: u64) {
        self.prefetch_slots(
            chunk,
            estimate.saturating_sub(ESTIMATE_MARGIN)..estimate + ESTIMATE_MARGIN,
        );
        if let Some(fingerprints) = &self.fingerprints {
            weft_cache::prefetch(&raw const fingerprints[leaf_of(hash) % LEAVES_PER_SHARD]);
        }
    }

    /// Starts loading the entry that a write will replace, or the slots that it will move.
    pub(super) fn prefetch_entry(&self, estimate: (usize, usize), hash: u64) {
        let position = self.locate_from(estimate, hash);
        let Position { chunk, ref entries } = position;
        match self.bucket(&position).first() {
            Some(stored) => entry::prefetch(stored.data(), PREFETCHED_KEY_BYTES),
            None => self.prefetch_slots(chunk, entries.start..self.chunk(chunk).len() + 1),
        }
    }

    fn prefetch_slots(&self, chunk: usize, slots: Range<usize>) {
        let bytes = slots.start * size_of::<Entry>()..slots.end * size_of::<Entry>();
        for offset in bytes.step_by(CACHE_LINE_BYTES) {
            weft_cache::prefetch(self.chunk(chunk).as_ptr().wrapping_byte_add(offset));
        }
    }

    pub(super) fn bucket(&self, position: &Position) -> &[Entry] {
        &self.chunk(position.chunk)[position.entries.clone()]
    }

    /// Returns the entries with hashes in `lo..=hi`.
    pub(super) fn range(&self, (lo, hi): (u64, u64)) -> impl Iterator<Item = &Entry> {
        let Position { chunk, entries } = self.locate(lo);
        let later = (chunk + 1..self.chunks.len()).take_while(move |&next| self.firsts[next] <= hi);
        let all = self.chunk(chunk)[entries.start..].iter();
        all.chain(later.flat_map(|next| &self.chunks[next]))
            .take_while(move |entry| entry.hash <= hi)
    }

    /// Returns the entries from `hash` to the end of its chunk, and where the next chunk begins.
    pub(super) fn chunk_from(&self, hash: u64) -> (&[Entry], Option<u64>) {
        let Position { chunk, entries } = self.locate(hash);
        (&self.chunk(chunk)[entries.start..], self.firsts.get(chunk + 1).copied())
    }

    /// Replaces the entries with a hash, and XORs `fingerprint_delta` into their leaf's
    /// fingerprint.
    pub(super) fn replace(
        &mut self,
        hash: u64,
        position: Position,
        mut bucket: Bucket,
        fingerprint_delta: u64,
    ) {
        self.update_fingerprint(hash, fingerprint_delta);
        if self.chunks.is_empty() {
            self.firsts.push(0);
            self.dues.push(NEVER);
            self.chunks.push(Vec::new());
        }
        if self.bucket(&position).iter().chain(&bucket).any(|entry| !entry.is_tombstone) {
            self.note_change(hash);
        }
        let Position { chunk: index, entries: old } = position;
        bucket.iter().for_each(|entry| self.extend_bounds(index, entry));
        let entries = &mut self.chunks[index];
        if old.len() == bucket.len() {
            entries[old].swap_with_slice(&mut bucket);
        } else if old.is_empty() && bucket.len() == 1 {
            entries.insert(old.start, bucket.swap_remove(0));
        } else {
            entries.splice(old, bucket);
        }
        if entries.len() >= CHUNK_ENTRIES_MAX {
            // A transfer from another replica appends in order, and would leave chunks half empty.
            let is_append = entries.last().is_some_and(|last| last.hash == hash);
            let middle = entries[entries.len() * if is_append { 3 } else { 2 } / 4].hash;
            let split = entries.partition_point(|entry| entry.hash < middle);
            let split =
                if split > 0 { split } else { entries.partition_point(|e| e.hash == middle) };
            if let Some(first) = entries.get(split).map(|entry| entry.hash) {
                let mut upper = Vec::with_capacity(CHUNK_ENTRIES_MAX);
                upper.extend(entries.drain(split..));
                self.firsts.insert(index + 1, first);
                self.dues.insert(index + 1, self.dues[index]);
                self.chunks.insert(index + 1, upper);
            }
        } else if entries.is_empty() {
            self.chunks.remove(index);
            self.dues.remove(index);
            // The previous chunk takes over the range, or the next one if there is none.
            self.firsts.remove(index.max(1).min(self.firsts.len() - 1));
        } else if entries.len() * 4 <= entries.capacity() {
            entries.shrink_to(entries.capacity() / 2);
        }
    }

    /// Like [`replace`](Self::replace), for a position with one entry, which it returns.
    pub(super) fn swap(
        &mut self,
        position: &Position,
        entry: Entry,
        fingerprint_delta: u64,
    ) -> Entry {
        self.update_fingerprint(entry.hash, fingerprint_delta);
        self.note_change(entry.hash);
        self.extend_bounds(position.chunk, &entry);
        std::mem::replace(&mut self.chunks[position.chunk][position.entries.start], entry)
    }

    /// Adds the deadlines and hashes of due entries to `found`, and returns when the next may be due.
    /// Each takes one of `allowance`, and so does a chunk that turns out to have none.
    pub(super) fn take_due(
        &mut self,
        now: u64,
        allowance: &mut usize,
        found: &mut Vec<(u64, u64)>,
    ) -> u64 {
        for (due, chunk) in self.dues.iter_mut().zip(&self.chunks).filter(|(due, _)| **due <= now) {
            let Some(most_left) = allowance.checked_sub(1) else { return now };
            *due = NEVER;
            for entry in chunk {
                if entry.deadline <= now && *allowance > 0 {
                    found.push((entry.deadline, entry.hash));
                    *allowance -= 1;
                } else {
                    *due = entry.deadline.min(*due);
                }
            }
            *allowance = most_left.min(*allowance);
        }
        self.dues.iter().copied().min().unwrap_or(NEVER)
    }

    /// Returns the changed hashes if they are known, and starts a new list.
    pub(super) const fn take_changed(&mut self) -> Option<Vec<u64>> {
        self.changed.replace(Vec::new())
    }

    fn note_change(&mut self, hash: u64) {
        let Some(changed) = &mut self.changed else { return };
        changed.push(hash);
        let len_max = (self.chunks.len() + 1) * CHANGED_PER_CHUNK_MAX;
        if changed.len() >= len_max {
            changed.sort_unstable();
            changed.dedup();
            // A list that stays nearly full would be sorted again and again.
            self.changed.take_if(|changed| changed.len() > len_max * 3 / 4);
        }
    }

    fn extend_bounds(&mut self, chunk: usize, entry: &Entry) {
        self.highest_version = self.highest_version.max(entry.stamp.version);
        if entry.deadline != NEVER {
            self.dues[chunk] = self.dues[chunk].min(entry.deadline);
        }
    }

    fn update_fingerprint(&mut self, hash: u64, delta: u64) {
        let fingerprints = self.fingerprints.get_or_insert_with(|| Box::new([0; LEAVES_PER_SHARD]));
        fingerprints[leaf_of(hash) % LEAVES_PER_SHARD] ^= delta;
    }

    /// Returns the entries of each hash, in order.
    pub(super) fn buckets(&self) -> impl Iterator<Item = &[Entry]> {
        self.chunks.iter().flat_map(|chunk| chunk.chunk_by(|entry, next| entry.hash == next.hash))
    }

    pub(super) fn fingerprints(&self) -> [u64; LEAVES_PER_SHARD] {
        self.fingerprints.as_deref().copied().unwrap_or([0; LEAVES_PER_SHARD])
    }

    fn chunk(&self, index: usize) -> &[Entry] {
        self.chunks.get(index).map_or(&[], Vec::as_slice)
    }

    /// Returns the chunks that probably include that of a hash.
    fn near(&self, hash: u64) -> Range<usize> {
        let (len, offset) = (self.firsts.len(), u128::from(hash & SHARD_HASH_MASK));
        let likely = ((offset * len as u128) >> SHARD_HASH_MASK.count_ones()) as usize;
        likely.saturating_sub(NEAR_CHUNKS)..len.min(likely + NEAR_CHUNKS)
    }

    fn chunk_of(&self, hash: u64) -> usize {
        let (near, has_begun) = (self.near(hash), |first: &u64| *first <= hash);
        let is_near = self.firsts.get(near.start).is_some_and(has_begun)
            && !self.firsts.get(near.end).is_some_and(has_begun);
        let range = if is_near { near } else { 0..self.firsts.len() };
        (range.start + self.firsts[range].partition_point(has_begun)).saturating_sub(1)
    }
}
