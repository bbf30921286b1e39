//! The entries of one hash range, as a sorted list of bounded chunks.
//!
//! An insertion moves the entries of one chunk only, even when all entries have adjacent hashes,
//! as the fields of a large map do. An empty shard allocates nothing.

use std::ops::Range;

use super::{Bucket, LEAVES_PER_SHARD, leaf_of};
use crate::replicated::entry::Entry;

/// A chunk is split when it reaches this many entries: 3 KiB to move at most.
const CHUNK_ENTRIES_MAX: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Shard {
    chunks: Vec<Chunk>,
    /// The fingerprint of each leaf, over all entries except tombstones.
    fingerprints: Option<Box<[u64; LEAVES_PER_SHARD]>>,
}

/// The entries with hashes from `first` up to the next chunk's. Entries with one hash share a
/// chunk.
#[derive(Debug, Default)]
struct Chunk {
    /// Zero in the first chunk.
    first: u64,
    entries: Vec<Entry>,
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
        let entries = self.chunks.get(chunk).map_or(&[][..], |chunk| &chunk.entries);
        let from = entries.partition_point(|entry| entry.hash < hash);
        let mut to = from;
        while to < entries.len() && entries[to].hash == hash {
            to += 1;
        }
        Position { chunk, entries: from..to }
    }

    pub(super) fn bucket(&self, position: &Position) -> &[Entry] {
        self.chunks
            .get(position.chunk)
            .map_or(&[], |chunk| &chunk.entries[position.entries.clone()])
    }

    /// Returns the entries with hashes in `lo..=hi`.
    pub(super) fn range(&self, (lo, hi): (u64, u64)) -> impl Iterator<Item = &Entry> {
        let index = self.chunk_of(lo);
        let later = self.chunks.iter().skip(index + 1).flat_map(|chunk| &chunk.entries);
        self.entries_from(index, lo).iter().chain(later).take_while(move |entry| entry.hash <= hi)
    }

    /// Returns the entries from `hash` to the end of its chunk, and where the next chunk begins.
    pub(super) fn chunk_from(&self, hash: u64) -> (&[Entry], Option<u64>) {
        let index = self.chunk_of(hash);
        (self.entries_from(index, hash), self.chunks.get(index + 1).map(|chunk| chunk.first))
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
            self.chunks.push(Chunk::default());
        }
        let Position { chunk: index, entries: old } = position;
        let entries = &mut self.chunks[index].entries;
        if old.len() == bucket.len() {
            entries[old].swap_with_slice(&mut bucket);
        } else if old.is_empty() && bucket.len() == 1 {
            entries.insert(old.start, bucket.swap_remove(0));
        } else {
            entries.splice(old, bucket);
        }
        if entries.len() >= CHUNK_ENTRIES_MAX {
            let middle = entries[entries.len() / 2].hash;
            let split = entries.partition_point(|entry| entry.hash < middle);
            let split =
                if split > 0 { split } else { entries.partition_point(|e| e.hash == middle) };
            if let Some(first) = entries.get(split).map(|entry| entry.hash) {
                let entries = entries.split_off(split);
                self.chunks.insert(index + 1, Chunk { first, entries });
            }
        } else if entries.is_empty() {
            self.chunks.remove(index);
            self.chunks.iter_mut().take(1).for_each(|chunk| chunk.first = 0);
        } else if entries.len() * 8 <= entries.capacity() {
            entries.shrink_to_fit();
        }
    }

    /// Returns all entries, in order.
    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.chunks.into_iter().flat_map(|chunk| chunk.entries).collect()
    }

    pub(super) fn fingerprints(&self) -> [u64; LEAVES_PER_SHARD] {
        self.fingerprints.as_deref().copied().unwrap_or([0; LEAVES_PER_SHARD])
    }

    fn chunk_of(&self, hash: u64) -> usize {
        self.chunks.partition_point(|chunk| chunk.first <= hash).saturating_sub(1)
    }

    fn entries_from(&self, chunk: usize, hash: u64) -> &[Entry] {
        let entries = self.chunks.get(chunk).map_or(&[][..], |chunk| &chunk.entries);
        &entries[entries.partition_point(|entry| entry.hash < hash)..]
    }
}
