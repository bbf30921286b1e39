//! Lets agents take turns on a contended key.
//!
//! Under optimistic concurrency alone, an agent near the Raft leader would win every round. A batch
//! that keeps losing therefore writes a claim, with the hashes of its keys, to `redisN.claims`.
//! Every read also lists the claims, and a batch does not commit while an older claim names one of
//! its keys. Claims affect only the order of commits, never their correctness.

use std::collections::BTreeSet;

use rapidhash::v3::rapidhash_v3;
use weft::strong::raw::{Expiry, Key, Op, Value};

/// The lost rounds after which a batch claims its keys. Losing one is normal for `SET NX`.
const SETBACKS_MIN: u32 = 2;
/// How long the claim of a failed agent delays the others.
const TTL_MS: u64 = 1_000;
/// The most claims that a read lists.
const LISTED_MAX: u32 = 256;

#[derive(Debug)]
pub(super) struct Claim {
    prefix: Key,
    key: Key,
    setbacks: u32,
    /// Whether the last read listed this claim.
    is_placed: bool,
}

impl Claim {
    pub(super) fn new(db: usize, id: u64) -> Self {
        let namespace = format!("redis{db}.claims");
        let [prefix, key] = [&[][..], &id.to_be_bytes()]
            .map(|key| Key::new(&namespace, key).expect("invariant: both parts are short"));
        Self { prefix, key, setbacks: 0, is_placed: false }
    }

    /// Counts a conflict, or a round in which the batch waited for its turn.
    pub(super) const fn add_setback(&mut self) {
        self.setbacks = self.setbacks.saturating_add(1);
    }

    /// Returns the operations that end a read. The result of the last one lists the claims.
    pub(super) fn read_ops(&self, keys: &BTreeSet<Key>) -> impl Iterator<Item = Op> {
        let put = (self.setbacks >= SETBACKS_MIN && !self.is_placed).then(|| {
            let hashes: Vec<u8> = keys.iter().flat_map(hash).collect();
            Op::Put(self.key.clone(), hashes.into(), Expiry::AfterMs(TTL_MS))
        });
        let prefix = self.prefix.clone();
        put.into_iter().chain([Op::Scan {
            prefix,
            after: None,
            limit: LISTED_MAX,
            with_values: true,
        }])
    }

    /// Takes in the listed claims, and returns whether the batch may commit.
    pub(super) fn update(&mut self, claims: &[(Key, Value)], keys: &BTreeSet<Key>) -> bool {
        let own = claims.iter().find(|(key, _)| *key == self.key).map(|(_, value)| value.revision);
        self.is_placed = own.is_some();
        let hashes: BTreeSet<_> = keys.iter().map(hash).collect();
        let older = claims.iter().filter(|(_, value)| own.is_none_or(|own| value.revision < own));
        !older.flat_map(|(_, value)| value.bytes.as_chunks().0).any(|hash| hashes.contains(hash))
    }

    /// Returns the operation that withdraws the claim, if there is one.
    pub(super) fn withdrawal(&self) -> Option<Op> {
        self.is_placed.then(|| Op::Delete(self.key.clone()))
    }
}

fn hash(key: &Key) -> [u8; 8] {
    rapidhash_v3(key.key()).to_be_bytes()
}
