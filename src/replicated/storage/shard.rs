//! The entries of one hash range, as a sorted list of bounded chunks.
//!
//! An insertion moves the entries of one chunk only, even when all entries have adjacent hashes,
//! as the fields of a large map do. An empty shard allocates nothing.

use std::ops::Range;

use super::{Bucket, LEAVES_PER_SHARD, SHARD_HASH_MASK, leaf_of};
use crate::replicated::entry::Entry;

/// A chunk is split when it reaches this many entries: 1.5 KiB to search and move at most.
const CHUNK_ENTRIES_MAX: usize = 64;
const CACHE_LINE_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Shard {
    /// The lowest hash that belongs in each chunk, and zero for the first. It is separate from
    /// `chunks` so that searches stay in the processor's cache.
    firsts: Vec<u64>,
    /// Entries with one hash share a chunk.
    chunks: Vec<Vec<Entry>>,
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
        let chunk = self.chunk_of(hash);
        // A chunk is rarely cached. A backward scan reads only the memory that an insertion must
        // move anyway, and in sequence, where a binary search would wait for each step.
        let entries = self.chunk(chunk);
        let to = entries.iter().rposition(|entry| entry.hash <= hash).map_or(0, |last| last + 1);
        let len = entries[..to].iter().rev().take_while(|entry| entry.hash == hash).count();
        Position { chunk, entries: to - len..to }
    }

    /// Starts loading the memory that [`locate`](Self::locate) and an insertion will need.
    pub(super) fn prefetch(&self, hash: u64) {
        let index = self.chunk_of(hash);
        let Some(entries) = self.chunks.get(index) else { return };
        // Hashes are uniform, so the position in the chunk is roughly proportional.
        let first = self.firsts[index].max(hash & !SHARD_HASH_MASK);
        let last = self.firsts.get(index + 1).copied().unwrap_or(hash | SHARD_HASH_MASK);
        let estimate = (hash - first) / ((last - first) / entries.len().max(1) as u64 + 1);
        let from = (estimate as usize).saturating_sub(4) * size_of::<Entry>();
        let to = (entries.len() + 1) * size_of::<Entry>();
        for offset in (from..to).step_by(CACHE_LINE_BYTES) {
            weft_cache::prefetch(entries.as_ptr().wrapping_byte_add(offset));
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
        let fingerprints = self.fingerprints.get_or_insert_with(|| Box::new([0; LEAVES_PER_SHARD]));
        fingerprints[leaf_of(hash) % LEAVES_PER_SHARD] ^= fingerprint_delta;
        if self.chunks.is_empty() {
            self.firsts.push(0);
            self.chunks.push(Vec::new());
        }
        let Position { chunk: index, entries: old } = position;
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
                self.chunks.insert(index + 1, upper);
            }
        } else if entries.is_empty() {
            self.chunks.remove(index);
            // The previous chunk takes over the range, or the next one if there is none.
            self.firsts.remove(index.max(1).min(self.firsts.len() - 1));
        } else if entries.len() * 8 <= entries.capacity() {
            entries.shrink_to_fit();
        }
    }

    /// Returns all entries, in order.
    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.chunks.into_iter().flatten().collect()
    }

    pub(super) fn fingerprints(&self) -> [u64; LEAVES_PER_SHARD] {
        self.fingerprints.as_deref().copied().unwrap_or([0; LEAVES_PER_SHARD])
    }

    fn chunk(&self, index: usize) -> &[Entry] {
        self.chunks.get(index).map_or(&[], Vec::as_slice)
    }

    fn chunk_of(&self, hash: u64) -> usize {
        self.firsts.partition_point(|&first| first <= hash).saturating_sub(1)
    }
}
