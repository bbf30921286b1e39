//! The hash table of one database's records, in shards that every agent assigns alike.
//!
//! A `SCAN` cursor is a shard number, so it needs no state and is valid on any agent. Shards also
//! keep the pause short when a large table grows.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry::{Occupied, Vacant};
use rapidhash::v3::rapidhash_v3;

use super::layout::Kind;
use super::record::Record;

const SHARD_BITS: u32 = 10;
pub(super) const SHARDS: usize = 1 << SHARD_BITS;
/// The most keys that [`Table::warm`] takes, and the most cache lines that it loads of each value.
pub(crate) const WARMED_MAX: usize = 32;
const WARMED_LINES_MAX: usize = 8;
const CACHE_LINE_BYTES: usize = 64;

/// The shard of a key, and its hash within the shard.
pub(super) type Location = (usize, u32);

#[derive(Debug)]
pub(super) struct Table {
    /// Empty until the first insertion, because most databases stay unused.
    shards: Vec<HashTable<Record>>,
    len: usize,
    /// Random and odd, so that clients cannot predict positions within a shard.
    multiplier: u64,
}

impl Table {
    pub(super) const fn new(secret: u64) -> Self {
        Self { shards: Vec::new(), len: 0, multiplier: secret | 1 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Record> {
        let (shard, hash) = self.locate(key);
        self.shards.get(shard)?.find(widen(hash), matches(hash, key))
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Record> {
        let (shard, hash) = self.locate(key);
        self.shards.get_mut(shard)?.find_mut(widen(hash), matches(hash, key))
    }

    /// Returns the header of a collection whose ID [leads to](leads_to) its key.
    pub(super) fn header_of(&self, collection: (Kind, u64)) -> Option<&Record> {
        let (shard, hash) = self.locate_hash(collection.1);
        let is_header = |it: &Record| it.hash == hash && it.collection() == Some(collection);
        self.shards.get(shard)?.find(widen(hash), is_header)
    }

    /// Iterates over the records whose keys may have a [`short_hash`].
    pub(super) fn with_hash(&self, short_hash: u32) -> impl Iterator<Item = &Record> {
        let (shard, hash) = self.locate_hash(widen(short_hash));
        let records = self.shards.get(shard).map(|shard| shard.iter_hash(widen(hash)));
        records.into_iter().flatten().filter(move |record| record.hash == hash)
    }

    /// Returns the record that this one replaces.
    pub(super) fn insert(&mut self, mut record: Record) -> Option<Record> {
        let (shard, hash) = self.locate(record.key());
        record.hash = hash;
        self.shards.resize_with(SHARDS, HashTable::new);
        let rehash = |record: &Record| widen(record.hash);
        let shard = &mut self.shards[shard];
        // Removals use up capacity too, and would make a half-full shard double its size.
        if shard.len() == shard.capacity() {
            let roomy = HashTable::with_capacity(shard.len() + shard.len() / 8 + 1);
            for record in std::mem::replace(shard, roomy) {
                shard.insert_unique(rehash(&record), record, rehash);
            }
        }
        match shard.entry(widen(hash), matches(hash, record.key()), rehash) {
            Occupied(mut old) => Some(std::mem::replace(old.get_mut(), record)),
            Vacant(slot) => {
                slot.insert(record);
                self.len += 1;
                None
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        let (shard, hash) = self.locate(key);
        let shard = self.shards.get_mut(shard)?;
        let (record, _) = shard.find_entry(widen(hash), matches(hash, key)).ok()?.remove();
        self.len -= 1;
        if shard.len() * 4 < shard.capacity() {
            shard.shrink_to_fit(|record| widen(record.hash));
        }
        Some(record)
    }

    /// Loads the records of some keys into the processor's cache, and the values of those flagged.
    ///
    /// A lookup in a large table waits for three cache misses in turn. Each loop here takes one
    /// step for all keys, and its iterations are independent, so their misses overlap.
    pub(super) fn warm(&self, locations: &[(Location, bool)]) {
        let find = |&((shard, hash), _): &(Location, bool)| {
            self.shards.get(shard)?.find(widen(hash), |record| record.hash == hash)
        };
        let mut records = [None; WARMED_MAX];
        locations.iter().zip(&mut records).for_each(|(location, found)| *found = find(location));
        records.iter().flatten().for_each(|record| record.prefetch());
        for (record, _) in records.iter().zip(locations).filter(|(_, location)| location.1) {
            let Some(record) = record else { continue };
            let lines = record.value().iter().step_by(CACHE_LINE_BYTES).take(WARMED_LINES_MAX);
            lines.chain(record.value().last()).for_each(|byte| weft_cache::prefetch(byte));
        }
    }

    /// Returns whether the table is too large to stay in the processor's cache.
    pub(super) const fn is_large(&self) -> bool {
        self.len >= 4 * SHARDS
    }

    pub(super) fn shard(&self, index: usize) -> impl Iterator<Item = &Record> {
        self.shards.get(index).into_iter().flatten()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.shards.iter().flatten()
    }

    /// Iterates over all records once, from a random position.
    pub(super) fn iter_from_random(
        &self,
        rng: &mut fastrand::Rng,
    ) -> impl Iterator<Item = &Record> + use<'_> {
        let (before, after) = self.shards.split_at(rng.usize(..SHARDS).min(self.shards.len()));
        let shards = after.iter().chain(before).filter(|shard| !shard.is_empty());
        let skipped = shards.clone().next().map_or(0, |first| rng.usize(..first.len()));
        let records = shards.flatten();
        records.clone().skip(skipped).chain(records.take(skipped))
    }

    pub(super) fn locate(&self, key: &[u8]) -> Location {
        self.locate_hash(rapidhash_v3(key))
    }

    /// Uses only the upper half of a hash, which a collection's ID repeats.
    const fn locate_hash(&self, hash: u64) -> Location {
        let shard = (hash >> (u64::BITS - SHARD_BITS)) as usize;
        (shard, ((hash >> u32::BITS).wrapping_mul(self.multiplier) >> u32::BITS) as u32)
    }
}

/// Returns the part of a key's hash that locates it on any agent.
pub(super) fn short_hash(key: &[u8]) -> u32 {
    (rapidhash_v3(key) >> u32::BITS) as u32
}

/// Returns an ID for a new collection at `key`.
pub(super) fn new_id(key: &[u8], rng: &mut fastrand::Rng) -> u64 {
    rapidhash_v3(key) ^ u64::from(rng.u32(..))
}

/// Returns whether the table can find `key` from the ID alone. A packed collection then needs no
/// further index for the entries that may arrive under its ID.
pub(super) fn leads_to(id: u64, key: &[u8]) -> bool {
    (rapidhash_v3(key) ^ id) >> u32::BITS == 0
}

fn matches(hash: u32, key: &[u8]) -> impl Fn(&Record) -> bool {
    move |record| record.hash == hash && record.key() == key
}

/// The table takes positions from the low bits of a hash and tags from the high ones.
const fn widen(hash: u32) -> u64 {
    (hash as u64) << u32::BITS | hash as u64
}
