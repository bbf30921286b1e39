//! Hash shards, used to flush only the part of a cache that lost records may have affected.
//!
//! Eight bits of the key hash divide each namespace into [`SHARDS`] shards. Records evicted from
//! the log are summarised as a [`Touched`]: the shards of each namespace that they may have
//! affected. It is an over-approximation, so invalidating it is always sufficient.

use std::collections::BTreeMap;
use std::fmt;

use crate::id::{KeyHash, Namespace};

/// Number of shards per namespace. A set of them takes 32 bytes, and flushing for a few dozen
/// records leaves most of a cache intact.
pub const SHARDS: usize = 256;
/// Position of the eight shard bits in the hash. Hash tables use the top bits as entry tags and the
/// bottom bits to select a bucket, so both are avoided.
const SHARD_SHIFT: u32 = 40;
const WORDS: usize = SHARDS / 64;

/// Maximum number of namespaces that a [`Touched`] tracks individually, several times the limit of
/// a batch. Beyond it, the set covers everything.
pub(crate) const TOUCHED_NAMESPACES_MAX: usize = 64;

/// Returns the shard of a hash, which is less than [`SHARDS`].
#[must_use]
pub const fn shard_of(hash: KeyHash) -> usize {
    // The cast is harmless, because only the low eight bits are used.
    (hash.0 >> SHARD_SHIFT) as usize % SHARDS
}

/// A set of shards of one namespace.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardSet([u64; WORDS]);

impl ShardSet {
    /// The empty set.
    pub const NONE: Self = Self([0; WORDS]);
    /// The set of all shards.
    pub const ALL: Self = Self([u64::MAX; WORDS]);

    /// Creates a set from a bitmap. Shard 0 is the lowest bit of the first word.
    #[must_use]
    pub const fn from_words(words: [u64; WORDS]) -> Self {
        Self(words)
    }

    /// Returns the bitmap. Shard 0 is the lowest bit of the first word.
    #[must_use]
    pub const fn words(&self) -> [u64; WORDS] {
        self.0
    }

    /// Adds a shard, modulo [`SHARDS`].
    pub const fn insert(&mut self, shard: usize) {
        self.0[shard / 64 % WORDS] |= 1 << (shard % 64);
    }

    /// Returns `true` if the shard is in the set.
    #[must_use]
    pub const fn contains(&self, shard: usize) -> bool {
        self.0[shard / 64 % WORDS] & (1 << (shard % 64)) != 0
    }

    /// Returns the number of shards in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns `true` if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Returns `true` if the set contains every shard.
    #[must_use]
    pub fn is_all(&self) -> bool {
        *self == Self::ALL
    }

    /// Returns the shards that are in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|index| self.0[index] | other.0[index]))
    }

    /// Returns the shards that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|index| self.0[index] & other.0[index]))
    }

    /// Returns the shards in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        (0..SHARDS).filter(|&shard| self.contains(shard))
    }
}

impl fmt::Debug for ShardSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_all() {
            return f.write_str("ShardSet(all)");
        }
        f.debug_set().entries(self.iter()).finish()
    }
}

/// The shards that some records may have affected, both in all namespaces and in named ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    everywhere: ShardSet,
    /// Affected shards by namespace. None of the sets is empty.
    within: BTreeMap<Namespace, ShardSet>,
}

impl Touched {
    /// Returns the set that covers every shard of every namespace.
    #[must_use]
    pub fn everything() -> Self {
        Self { everywhere: ShardSet::ALL, within: BTreeMap::new() }
    }

    /// Adds shards of a namespace. Beyond [`TOUCHED_NAMESPACES_MAX`], the set covers everything.
    pub fn add(&mut self, namespace: &Namespace, shards: &ShardSet) {
        if shards.is_empty() {
            return;
        }
        if let Some(existing) = self.within.get_mut(namespace) {
            *existing = existing.union(shards);
        } else if self.within.len() >= TOUCHED_NAMESPACES_MAX {
            *self = Self::everything();
        } else if !self.is_everything() {
            self.within.insert(namespace.clone(), *shards);
        }
    }

    /// Like [`add`](Self::add), but takes a string. An invalid name makes the set cover everything.
    pub fn add_by_name(&mut self, name: &str, shards: &ShardSet) {
        if let Some(existing) = self.within.get_mut(name) {
            *existing = existing.union(shards);
        } else {
            match Namespace::new(name) {
                Ok(namespace) => self.add(&namespace, shards),
                Err(_) => *self = Self::everything(),
            }
        }
    }

    /// Adds everything that `other` covers.
    pub fn merge(&mut self, other: &Self) {
        self.everywhere = self.everywhere.union(&other.everywhere);
        if self.is_everything() {
            self.within.clear();
        }
        for (namespace, shards) in &other.within {
            self.add(namespace, shards);
        }
    }

    /// Returns the part of the set that lies within `shards`.
    #[must_use]
    pub(crate) fn restricted_to(&self, shards: &ShardSet) -> Self {
        let within = self
            .within
            .iter()
            .map(|(namespace, existing)| (namespace.clone(), existing.intersection(shards)))
            .filter(|(_, existing)| !existing.is_empty())
            .collect();
        Self { everywhere: self.everywhere.intersection(shards), within }
    }

    /// Returns the same namespaces, widened to all their shards.
    #[must_use]
    pub(crate) fn whole_namespaces(&self) -> Self {
        let within = self.within.keys().map(|name| (name.clone(), ShardSet::ALL)).collect();
        let everywhere = if self.everywhere.is_empty() { ShardSet::NONE } else { ShardSet::ALL };
        Self { everywhere, within }
    }

    /// Returns the shards that are affected in every namespace.
    #[must_use]
    pub const fn everywhere(&self) -> &ShardSet {
        &self.everywhere
    }

    /// Returns the individually tracked namespaces and their affected shards.
    pub fn within(&self) -> impl ExactSizeIterator<Item = (&Namespace, &ShardSet)> {
        self.within.iter()
    }

    /// Returns `true` if the set covers every shard of every namespace.
    #[must_use]
    pub(crate) fn is_everything(&self) -> bool {
        self.everywhere.is_all()
    }

    /// Returns `true` if the set is empty.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        self.everywhere.is_empty() && self.within.is_empty()
    }

    /// Returns `true` if the set names individual shards rather than only whole namespaces.
    #[must_use]
    pub(crate) fn names_shards(&self) -> bool {
        self.everywhere.is_empty() && self.within.values().any(|shards| !shards.is_all())
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub fn check_invariants(&self) {
        assert!(self.within.len() <= TOUCHED_NAMESPACES_MAX, "too many namespaces");
        assert!(
            self.within.values().all(|shards| !shards.is_empty()),
            "namespace has an empty shard set"
        );
        assert!(
            !self.is_everything() || self.within.is_empty(),
            "a set that covers everything must list no namespaces"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(n: usize) -> Namespace {
        Namespace::new(format!("n{n}")).unwrap()
    }

    #[test]
    fn shard_set_contains_shards_of_inserted_hashes() {
        let mut set = ShardSet::NONE;
        let hashes = [0, 1 << 40, 0xff << 40, 0x80 << 40, (0x80 << 40) | 1, 1 << 48];
        for hash in hashes {
            set.insert(shard_of(KeyHash(hash)));
        }
        assert_eq!(set.iter().collect::<Vec<_>>(), [0, 1, 128, 255]);
        assert!(hashes.iter().all(|&hash| set.contains(shard_of(KeyHash(hash)))));
        assert!(!set.contains(shard_of(KeyHash(2 << 40))));
        assert_eq!((set.len(), ShardSet::ALL.len()), (4, SHARDS));
        assert_eq!(ShardSet::from_words(set.words()), set);
    }

    #[test]
    fn touched_covers_everything_beyond_namespace_limit() {
        let mut touched = Touched::default();
        for n in 0..TOUCHED_NAMESPACES_MAX {
            touched.add(&name(n), &ShardSet::ALL);
            touched.check_invariants();
        }
        assert!(!touched.is_everything());
        touched.add(&name(0), &ShardSet::ALL);
        assert!(!touched.is_everything(), "a duplicate namespace must not count towards the limit");
        touched.add(&name(TOUCHED_NAMESPACES_MAX), &ShardSet::ALL);
        assert!(touched.is_everything());
        touched.check_invariants();
    }

    #[test]
    fn touched_is_restored_by_merging_its_parts() {
        let mut low = ShardSet::NONE;
        (0..100).for_each(|shard| low.insert(shard));
        let high = ShardSet::from_words(low.words().map(|word| !word));
        let mut partial = Touched::default();
        partial.add(&name(1), &low);
        partial.add(&name(2), &ShardSet::ALL);
        for original in [partial, Touched::everything()] {
            let mut parts = original.restricted_to(&low);
            parts.merge(&original.restricted_to(&high));
            parts.check_invariants();
            assert_eq!(parts, original);
        }
    }
}
