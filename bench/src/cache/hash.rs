//! Weft's key hash as a `BuildHasher`, so that all contenders use the same hash function.
//!
//! A key is hashed in one call, as Weft does, without the length prefix that slices add. `TinyUFO`
//! does not accept a hasher and uses its own.

use std::hash::{BuildHasher, Hasher};

use weft_proto::id::{ClusterName, KeyHasher};

/// The cluster name, which determines the hash function.
pub(super) const CLUSTER: &str = "bench";

/// Builds [`WeftHasher`]s. Holds only a reference, so that copying it adds no cost to a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BuildWeftHasher {
    keyed: &'static KeyHasher,
}

impl BuildWeftHasher {
    /// Returns the hash function of [`CLUSTER`]. Each call leaks about a hundred bytes.
    #[must_use]
    pub(super) fn new() -> Self {
        let cluster = ClusterName::new(CLUSTER).expect("invariant: the cluster name is valid");
        Self { keyed: Box::leak(Box::new(cluster.key_hasher())) }
    }

    /// Hashes `key` as Weft does.
    #[inline]
    pub(super) fn hash_key(self, key: &[u8]) -> u64 {
        self.keyed.hash(key).0
    }
}

impl BuildHasher for BuildWeftHasher {
    type Hasher = WeftHasher;

    #[inline]
    fn build_hasher(&self) -> WeftHasher {
        WeftHasher { keyed: self.keyed, hash: 0 }
    }
}

/// Hasher for a single key.
#[derive(Debug)]
pub(crate) struct WeftHasher {
    keyed: &'static KeyHasher,
    hash: u64,
}

impl Hasher for WeftHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        // The benchmark's keys are written in one call. The rotation handles multiple writes.
        self.hash = self.hash.rotate_left(5) ^ self.keyed.hash(bytes).0;
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.write(&number.to_le_bytes());
    }

    #[inline]
    fn write_usize(&mut self, _length: usize) {}

    #[inline]
    fn finish(&self) -> u64 {
        self.hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_hasher_matches_weft_key_hash() {
        let hasher = BuildWeftHasher::new();
        let key: Box<[u8]> = Box::from(*b"twenty-four bytes of key");
        assert_eq!(hasher.hash_one(&key), hasher.hash_key(b"twenty-four bytes of key"));
        assert_eq!(hasher.hash_one(7_u64), hasher.hash_key(&7_u64.to_le_bytes()));
    }
}
