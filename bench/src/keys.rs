//! Deterministic generation of distinct, random, printable keys.
//!
//! Every process derives the same keys and hashes from the seed, so keys need not be stored or
//! distributed.

use weft_proto::id::{ClusterName, KeyHasher};

/// Length of `user:` plus ten digits, the key size at which the compared systems were measured.
pub(crate) const KEY_BYTES: usize = 15;

pub(crate) type Key = [u8; KEY_BYTES];

/// The most keys in one publish call, whose message must fit in a subscriber's read buffer.
pub(crate) const KEYS_PER_CALL_MAX: u16 = 10_000;

/// The cluster name, which determines the hash function.
pub(crate) const CLUSTER: &str = "weft-bench";
/// Cluster key of an encrypted mesh. It is not secret, because it is used only locally during a
/// run.
pub(crate) const MESH_KEY: [u8; 32] = *b"measured, not kept secret: a key";
/// The Weft namespace, NATS subject and Redis channel, so that its length is the same for all.
pub(crate) const NAMESPACE: &str = "bench";

/// 64 printable characters, so that each encodes six random bits.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const CHARACTER_BITS: u32 = 6;
/// Characters generated from one 64-bit random number.
const CHARACTERS_PER_WORD: usize = 10;

/// The SplitMix64 generator. Its output is a bijection of a counter, so it never repeats in a run.
pub(crate) struct SplitMix(pub(crate) u64);

impl SplitMix {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// Generates `count` keys. Even 15 characters contain 90 random bits, so a collision among a
/// million keys is less likely than a memory error. It would be reported as a duplicate.
#[must_use]
pub(crate) fn generate<const BYTES: usize>(seed: u64, count: usize) -> Vec<[u8; BYTES]> {
    let mut random = SplitMix(seed);
    (0..count)
        .map(|_| {
            let mut key = [0; BYTES];
            for part in key.chunks_mut(CHARACTERS_PER_WORD) {
                let mut bits = random.next();
                for character in part {
                    *character = ALPHABET[(bits % ALPHABET.len() as u64) as usize];
                    bits >>= CHARACTER_BITS;
                }
            }
            key
        })
        .collect()
}

/// Returns Weft's key hasher, which the journals of every system use.
#[must_use]
pub(crate) fn hasher() -> KeyHasher {
    ClusterName::new(CLUSTER).expect("invariant: the cluster name is valid").key_hasher()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_distinct_printable_and_repeatable() {
        let keys: Vec<Key> = generate(7, 50_000);
        assert_eq!(keys, generate(7, 50_000));
        assert_ne!(keys[0], generate(8, 1)[0]);
        assert!(keys.iter().flatten().all(u8::is_ascii_graphic));
        let mut sorted = keys;
        sorted.sort_unstable();
        sorted.dedup();
        assert_eq!(sorted.len(), 50_000);
    }
}
