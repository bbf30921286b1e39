//! Preserves the entries of one moment while another thread reads them in hash order.
//!
//! The first change of a hash that the reader has not reached sets its entries aside. The reader
//! takes those first, so they stay in memory only briefly, and later skips that hash. A `clear`
//! sets whole shards aside. The cut's lock is taken after that of a shard.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, MutexGuard, PoisonError};

use weft_cache::sync::drop_later;

use super::shard::Shard;
use super::{SHARD_HASH_MASK, SHARDS, Storage, shard_of};
use crate::replicated::entry::Entry;

/// The memory of one hash in a B-tree.
const HASH_BYTES: usize = 16;
/// The most entries that were set aside and that one read returns: about as many as a chunk has.
const ENTRIES_PER_READ: usize = 64;

/// The cut has ended early, because its entries would have taken too much memory.
#[derive(Debug)]
pub(in crate::replicated) struct Overflow;

#[derive(Debug, Default)]
pub(super) struct Cut {
    /// The lowest hash that has not been read.
    next: Option<u64>,
    /// The hashes from there on that have changed.
    changed: BTreeSet<u64>,
    /// Their earlier entries, until those are read.
    kept: Vec<Entry>,
    /// The shards that a `clear` has replaced, each with its estimated size.
    cleared: BTreeMap<usize, (Arc<Shard>, usize)>,
    /// The size of `kept` and `cleared`.
    kept_bytes: usize,
    /// The size of the replica at the cut.
    initial_bytes: usize,
    /// This cut's part of the [budget](crate::replicated::budget::Budget::cut_bytes).
    charged_bytes: usize,
    has_overflowed: bool,
}

impl Storage {
    /// Begins to preserve the current entries. Returns `false` if an earlier cut has not ended.
    /// No write may run at the same time.
    pub(in crate::replicated) fn begin_cut(&self) -> bool {
        let mut cut = self.cut();
        let is_free = !self.has_cut.swap(true, Relaxed);
        if is_free {
            *cut = Cut { next: Some(0), initial_bytes: self.bytes(), ..Cut::default() };
        }
        is_free
    }

    pub(in crate::replicated) fn end_cut(&self) {
        let mut cut = self.cut();
        self.release(&mut cut);
        self.has_cut.store(false, Relaxed);
    }

    /// Adds further entries of the cut to `found`, in no particular order and including tombstones.
    /// With `only`, which must be sorted, other hashes are left out. Returns `false` at the end.
    pub(in crate::replicated) fn read_cut(
        &self,
        only: Option<&[u64]>,
        found: &mut Vec<Entry>,
    ) -> Result<bool, Overflow> {
        let mut cut = self.cut();
        if !cut.kept.is_empty() {
            let len = cut.kept.len().saturating_sub(ENTRIES_PER_READ);
            let kept = cut.kept.split_off(len);
            cut.kept_bytes -= kept.iter().map(Entry::size).sum::<usize>();
            self.charge(&mut cut);
            drop(cut);
            found.extend(kept.into_iter().filter(|entry| is_among(entry, only)));
            return Ok(true);
        }
        let only = only.map(|only| &only[only.partition_point(|&hash| Some(hash) < cut.next)..]);
        let Some(from) =
            cut.next.and_then(|next| only.map_or(Some(next), |it| it.first().copied()))
        else {
            let result = if cut.has_overflowed { Err(Overflow) } else { Ok(false) };
            self.release(&mut cut);
            return result;
        };
        drop(cut);
        let (shard, cut) = (self.read(shard_of(from)), &mut *self.cut());
        if cut.has_overflowed {
            return Err(Overflow);
        }
        let source = cut.cleared.get(&shard_of(from)).map_or(&*shard, |(cleared, _)| cleared);
        let (entries, next) = source.chunk_from(from);
        let is_wanted = |it: &&Entry| !cut.changed.contains(&it.hash) && is_among(it, only);
        found.extend(entries.iter().filter(is_wanted).cloned());
        cut.advance(next.or_else(|| (from | SHARD_HASH_MASK).checked_add(1)));
        self.charge(cut);
        Ok(true)
    }

    /// Sets aside the entries with a hash, which are about to change. Their shard must be locked.
    #[inline]
    pub(super) fn keep(&self, hash: u64, entries: &[Entry]) {
        if self.has_cut.load(Relaxed) {
            self.keep_in_cut(hash, entries);
        }
    }

    #[cold]
    fn keep_in_cut(&self, hash: u64, entries: &[Entry]) {
        let mut cut = self.cut();
        if cut.next.is_some_and(|next| next <= hash)
            && !cut.cleared.contains_key(&shard_of(hash))
            && cut.changed.insert(hash)
        {
            cut.kept_bytes += entries.iter().map(Entry::size).sum::<usize>();
            cut.kept.extend_from_slice(entries);
        }
        if self.charge(&mut cut) > self.budget.cut_bytes_max() && cut.charged_bytes > 0 {
            self.release(&mut cut);
            cut.has_overflowed = true;
        }
    }

    /// Empties a locked shard, and returns its contents. `total_bytes` is the size of all shards.
    pub(super) fn take_shard(
        &self,
        index: usize,
        shard: &mut Shard,
        total_bytes: usize,
    ) -> Arc<Shard> {
        let (old, mut cut) = (Arc::new(mem::take(shard)), self.cut());
        if cut.next.is_some_and(|it| shard_of(it) <= index) && !cut.cleared.contains_key(&index) {
            cut.cleared.insert(index, (Arc::clone(&old), total_bytes / SHARDS));
            cut.kept_bytes += total_bytes / SHARDS;
        }
        old
    }

    /// Updates the budget, and returns how much of it is used. Deleted entries are free until new
    /// ones take their place.
    fn charge(&self, cut: &mut Cut) -> usize {
        let freed = cut.initial_bytes.saturating_sub(self.bytes());
        let bytes = cut.kept_bytes.saturating_sub(freed) + cut.changed.len() * HASH_BYTES;
        // Wrapping addition also subtracts.
        let change = bytes.wrapping_sub(mem::replace(&mut cut.charged_bytes, bytes));
        self.budget.cut_bytes.fetch_add(change, Relaxed).wrapping_add(change)
    }

    fn release(&self, cut: &mut Cut) {
        let old = mem::take(cut);
        self.budget.cut_bytes.fetch_sub(old.charged_bytes, Relaxed);
        if old.kept_bytes + old.charged_bytes > 0 {
            drop_later(old);
        }
    }

    fn cut(&self) -> MutexGuard<'_, Cut> {
        self.cut.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cut {
    /// Forgets the hashes and shards before `next`.
    fn advance(&mut self, next: Option<u64>) {
        self.next = next;
        let Some(next) = next else { return };
        while self.changed.first().is_some_and(|&hash| hash < next) {
            self.changed.pop_first();
        }
        while let Some(first) = self.cleared.first_entry().filter(|it| *it.key() < shard_of(next)) {
            let (shard, bytes) = first.remove();
            self.kept_bytes -= bytes;
            drop_later(shard);
        }
    }
}

fn is_among(entry: &Entry, hashes: Option<&[u64]>) -> bool {
    hashes.is_none_or(|hashes| hashes.binary_search(&entry.hash).is_ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_proto::id::{Boot, Origin, PeerId};
    use weft_proto::rng::mix;

    use super::*;
    use crate::replicated::entry::{Content, Stamp};
    use crate::replicated::expiry::NEVER;

    /// Half of the keys are in one shard, where pairs share a hash.
    fn entry(key: u64, version: u64, value: &[u8]) -> Entry {
        let hash = if key.is_multiple_of(2) { mix(key) } else { (1 << 63) + key / 4 };
        let stamp = Stamp { version, origin: Origin { peer: PeerId(1), boot: Boot(1) } };
        let content = Content { key: &key.to_be_bytes(), value, ..Content::default() };
        Entry::new(hash, stamp, version, content, NEVER)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn cut_returns_each_entry_once_through_writes_and_clears(
            steps in prop::collection::vec((0..900_u64, 0..500_u16), 0..900),
            is_partial: bool,
        ) {
            let storage = Storage::new(None);
            let mut expected = Vec::from_iter((1..600).map(|key| entry(key, key, &[])));
            expected.iter().for_each(|entry| drop(storage.put(entry.clone())));
            expected.retain(|entry| !is_partial || entry.hash.is_multiple_of(3));
            let hashes = Vec::from_iter(BTreeSet::from_iter(expected.iter().map(|it| it.hash)));
            let (only, mut found) = (is_partial.then_some(&hashes[..]), Vec::new());
            prop_assert!(storage.begin_cut() && !storage.begin_cut());
            for (version, (key, action)) in (600..).zip(steps) {
                match action {
                    0 => storage.clear(version),
                    1 => storage.clear(version / 2),
                    2..100 => drop(storage.put(entry(key, version, &[]).to_tombstone(NEVER))),
                    100..400 => drop(storage.put(entry(key, version, &[]))),
                    _ => _ = storage.read_cut(only, &mut found).unwrap(),
                }
            }
            while storage.read_cut(only, &mut found).unwrap() {}
            found.sort_by_key(Entry::dot);
            prop_assert!(found.iter().map(Entry::dot).eq(expected.iter().map(Entry::dot)));
            prop_assert_eq!(storage.budget.cut_bytes.load(Relaxed), 0);
        }
    }

    #[test]
    fn cut_overflows_only_if_memory_grows_beyond_the_budget() {
        for (clears, writes, reads, fits) in [
            (false, 3, false, true),
            (false, 8, false, false),
            (false, 8, true, true),
            (true, 3, false, true),
            (true, 8, false, false),
        ] {
            let (storage, value) = (Storage::new(None), vec![0; 1 << 20]);
            storage.budget.set_log_bytes(4 << 20);
            (0..8).for_each(|key| drop(storage.put(entry(key, 1, &value))));
            assert!(storage.begin_cut());
            storage.clear(clears.into());
            let read = || storage.read_cut(None, &mut Vec::new()).is_ok();
            for key in [0, 2, 4, 6, 1, 3, 5, 7].into_iter().take(writes) {
                storage.put(entry(key, 2, &value)).unwrap();
                assert!(!reads || read());
            }
            assert_eq!(read(), fits, "{clears}, {writes}, {reads}");
            storage.end_cut();
            assert!(storage.budget.cut_bytes.load(Relaxed) == 0 && storage.begin_cut());
        }
    }
}
