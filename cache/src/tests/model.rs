//! Model-based test that compares random operation sequences with an unsharded, unbounded map.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use weft_proto::id::KeyHash;
use weft_proto::shards::{ShardSet, shard_of};

use super::{StoreExt, hash_of};
use crate::fence::bucket;
use crate::store::FREE_INTERVAL;
use crate::{EntryMeta, Settings, Store, Ticket, TimeSource};

/// The hashes of the model's keys. The first two are equal, the third shares their fence bucket,
/// and the others are unrelated.
const HASHES: [KeyHash; 6] = [
    KeyHash(0x0101_0007_0000_0001),
    KeyHash(0x0101_0007_0000_0001),
    KeyHash(0x0201_0007_0000_0001),
    KeyHash(0x0301_0108_0000_0001),
    KeyHash(0x0501_0109_8000_0000),
    KeyHash(u64::MAX),
];
const TAGS: u32 = 3;

/// Returns a two-byte key. Adjacent pairs of keys share their first byte.
fn key(number: usize) -> [u8; 2] {
    let letter = |n: usize| b'a' + u8::try_from(n).unwrap();
    [letter(number / 2), letter(number)]
}

/// Returns a key's tags: one if its number is odd, and another if it is a multiple of three.
fn tags(number: usize) -> Vec<u32> {
    let number = u32::try_from(number).unwrap();
    let first = (number % 2 == 1).then_some(number % TAGS);
    let second = (number % 3 == 0).then_some((number + 1) % TAGS);
    first.into_iter().chain(second).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Begin(usize),
    /// Completes the load with this index, modulo the number in flight.
    End(usize),
    /// Like `End`, but completes it as a write.
    Write(usize),
    Remove(usize),
    Apply(Vec<usize>),
    Flush(usize),
    Tag(u32),
    /// Invalidates a prefix, given as a key and a length.
    Prefix(usize, usize),
    Clear,
    Sweep,
    /// Stores and removes this many unrelated keys. The array grows, until a sweep shrinks it.
    Crowd(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let key = 0..HASHES.len();
    prop_oneof![
        4 => key.clone().prop_map(Step::Begin),
        4 => any::<usize>().prop_map(Step::End),
        2 => any::<usize>().prop_map(Step::Write),
        2 => key.clone().prop_map(Step::Remove),
        1 => vec(key.clone(), 0..4).prop_map(Step::Apply),
        1 => key.clone().prop_map(Step::Flush),
        1 => (0..TAGS).prop_map(Step::Tag),
        1 => (key, 0_usize..3).prop_map(|(key, len)| Step::Prefix(key, len)),
        1 => Just(Step::Clear),
        2 => Just(Step::Sweep),
        2 => (0..100_u64).prop_map(Step::Crowd),
    ]
}

/// The target of an invalidation.
#[derive(Clone, Debug)]
enum Target {
    Hash(KeyHash),
    HashShard(usize),
    Tag(u32),
    Prefix(Vec<u8>),
    All,
}

impl Target {
    fn covers(&self, number: usize) -> bool {
        match self {
            Self::Hash(hash) => HASHES[number] == *hash,
            Self::HashShard(hash_shard) => shard_of(HASHES[number]) == *hash_shard,
            Self::Tag(tag) => tags(number).contains(tag),
            Self::Prefix(prefix) => key(number).starts_with(prefix),
            Self::All => true,
        }
    }

    /// Like `covers`, but for loads, which the fence matches by hash bucket.
    fn rejects(&self, number: usize) -> bool {
        match self {
            Self::Hash(hash) => bucket(*hash) == bucket(HASHES[number]),
            _ => self.covers(number),
        }
    }
}

/// The expected state of the store: its entries and a log of invalidations.
#[derive(Default)]
struct Model {
    entries: BTreeMap<usize, u64>,
    log: Vec<Target>,
}

impl Model {
    fn invalidate(&mut self, target: Target) {
        self.entries.retain(|&number, _| !target.covers(number));
        self.log.push(target);
    }
}

fn invalidate(store: &Store<u64>, step: &Step) -> Vec<Target> {
    match step {
        &Step::Remove(number) => {
            store.remove(HASHES[number]);
            vec![Target::Hash(HASHES[number])]
        }
        Step::Apply(numbers) => {
            store.apply(&numbers.iter().map(|&number| HASHES[number].0).collect::<Vec<_>>());
            numbers.iter().map(|&number| Target::Hash(HASHES[number])).collect()
        }
        &Step::Flush(number) => {
            let hash_shard = shard_of(HASHES[number]);
            let mut hash_shards = ShardSet::NONE;
            hash_shards.insert(hash_shard);
            store.flush(&hash_shards);
            vec![Target::HashShard(hash_shard)]
        }
        &Step::Tag(tag) => {
            store.remove_tag(tag);
            vec![Target::Tag(tag)]
        }
        &Step::Prefix(number, len) => {
            let prefix = &key(number)[..len];
            store.remove_prefix(prefix);
            vec![Target::Prefix(prefix.to_vec())]
        }
        Step::Clear => {
            store.clear();
            vec![Target::All]
        }
        Step::Sweep => {
            // Readers in concurrent tests can delay the end of a sweep, and so the next sweep.
            while store.housekeep() != FREE_INTERVAL {}
            Vec::new()
        }
        &Step::Crowd(count) => {
            // These share neither a fingerprint nor a fence bucket with the model's keys.
            let hash = |number| KeyHash(0x7001_1000 << 32 | hash_of(number).0 >> 32);
            (0..count).for_each(|number| store.put(hash(number), b"crowd", number));
            (0..count).for_each(|number| store.remove(hash(number)));
            Vec::new()
        }
        Step::Begin(_) | Step::End(_) | Step::Write(_) => unreachable!("not an invalidation"),
    }
}

fn check_against_model(steps: &[Step]) {
    // With a frozen clock, a sweep is never delayed by the pause after the previous one.
    let settings = Settings::new(TimeSource::new(|| 1));
    let store = Store::new(Settings { capacity: 1_000, ..settings }).unwrap();
    let mut model = Model::default();
    let mut loads: Vec<(usize, Ticket, usize)> = Vec::new();
    for (value, step) in (0..).zip(steps) {
        match step {
            &Step::Begin(number) => loads.push((number, store.begin_fill(), model.log.len())),
            Step::End(_) | Step::Write(_) if loads.is_empty() => {}
            Step::End(index) => {
                let (number, ticket, log_start) = loads.swap_remove(index % loads.len());
                let rejected = model.log[log_start..].iter().any(|target| target.rejects(number));
                let meta = EntryMeta { tags: &tags(number), ..EntryMeta::default() };
                let stored = store.fill(ticket, HASHES[number], &key(number), value, meta).is_ok();
                assert_eq!(stored, !rejected, "a load of key {number}");
                if stored {
                    model.entries.insert(number, value);
                }
            }
            Step::Write(index) => {
                let (number, ticket, log_start) = loads.swap_remove(index % loads.len());
                let rejected = model.log[log_start..].iter().any(|target| target.rejects(number));
                let meta = EntryMeta { tags: &tags(number), ..EntryMeta::default() };
                let stored = store.write(ticket, HASHES[number], &key(number), value, meta).is_ok();
                assert_eq!(stored, !rejected, "a write of key {number}");
                let target = Target::Hash(HASHES[number]);
                if stored {
                    // A stored write replaces only its own key, but fences out loads like a
                    // removal.
                    model.log.push(target);
                    model.entries.insert(number, value);
                } else {
                    model.invalidate(target);
                }
            }
            other => {
                invalidate(&store, other).into_iter().for_each(|target| model.invalidate(target))
            }
        }
        for (number, &hash) in HASHES.iter().enumerate() {
            let found = store.peek_cloned(hash, &key(number));
            assert_eq!(found, model.entries.get(&number).copied(), "key {number} after {step:?}");
        }
        if matches!(step, Step::Sweep) {
            assert_eq!(store.len(), model.entries.len(), "a sweep must remove all dead entries");
        }
        store.check_invariants();
    }
}

proptest! {
    #[test]
    fn random_operations_match_the_model(steps in vec(step(), 0..80)) {
        check_against_model(&steps);
    }
}
