//! Model-based test that compares random operation sequences with an unsharded, unbounded map.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use weft_proto::id::KeyHash;
use weft_proto::shards::{ShardSet, shard_of};

use super::Plain;
use crate::fence::bucket;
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
    ]
}

/// The target of an invalidation.
#[derive(Clone, Debug)]
enum Hit {
    Hash(KeyHash),
    Area(usize),
    Tag(u32),
    Prefix(Vec<u8>),
    All,
}

impl Hit {
    fn covers(&self, number: usize) -> bool {
        match self {
            Self::Hash(hash) => HASHES[number] == *hash,
            Self::Area(area) => shard_of(HASHES[number]) == *area,
            Self::Tag(tag) => tags(number).contains(tag),
            Self::Prefix(prefix) => key(number).starts_with(prefix),
            Self::All => true,
        }
    }

    /// Like `covers`, but for loads, which the fence matches by hash bucket.
    fn refuses(&self, number: usize) -> bool {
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
    log: Vec<Hit>,
}

impl Model {
    fn invalidate(&mut self, hit: Hit) {
        self.entries.retain(|&number, _| !hit.covers(number));
        self.log.push(hit);
    }
}

fn invalidate(store: &Store<u64>, step: &Step) -> Vec<Hit> {
    match step {
        &Step::Remove(number) => {
            store.remove(HASHES[number]);
            vec![Hit::Hash(HASHES[number])]
        }
        Step::Apply(numbers) => {
            store.apply(&numbers.iter().map(|&number| HASHES[number].0).collect::<Vec<_>>());
            numbers.iter().map(|&number| Hit::Hash(HASHES[number])).collect()
        }
        &Step::Flush(number) => {
            let area = shard_of(HASHES[number]);
            let mut areas = ShardSet::NONE;
            areas.insert(area);
            store.flush(&areas);
            vec![Hit::Area(area)]
        }
        &Step::Tag(tag) => {
            store.remove_tag(tag);
            vec![Hit::Tag(tag)]
        }
        &Step::Prefix(number, len) => {
            let prefix = &key(number)[..len];
            store.remove_prefix(prefix);
            vec![Hit::Prefix(prefix.to_vec())]
        }
        Step::Clear => {
            store.clear();
            vec![Hit::All]
        }
        Step::Sweep => {
            while store.housekeep().is_zero() {}
            Vec::new()
        }
        Step::Begin(_) | Step::End(_) | Step::Write(_) => unreachable!("not an invalidation"),
    }
}

fn agrees_with_the_model(steps: &[Step]) {
    // With a frozen clock, a sweep is never delayed by the pause after the previous one.
    let settings = Settings::new(TimeSource::new(|| 1));
    let store = Store::new(Settings { capacity: 1_000, ..settings }).unwrap();
    let mut model = Model::default();
    let mut loads: Vec<(usize, Ticket, usize)> = Vec::new();
    for (value, step) in (0..).zip(steps) {
        match step {
            &Step::Begin(number) => loads.push((number, store.begin_fill(), model.log.len())),
            Step::End(_) | Step::Write(_) if loads.is_empty() => {}
            Step::End(which) => {
                let (number, ticket, began) = loads.swap_remove(which % loads.len());
                let refused = model.log[began..].iter().any(|hit| hit.refuses(number));
                let meta = EntryMeta { tags: &tags(number), ..EntryMeta::default() };
                let stored = store.fill(ticket, HASHES[number], &key(number), value, meta).is_ok();
                assert_eq!(stored, !refused, "a load of key {number}");
                if stored {
                    model.entries.insert(number, value);
                }
            }
            Step::Write(which) => {
                let (number, ticket, began) = loads.swap_remove(which % loads.len());
                let refused = model.log[began..].iter().any(|hit| hit.refuses(number));
                let meta = EntryMeta { tags: &tags(number), ..EntryMeta::default() };
                let stored = store.write(ticket, HASHES[number], &key(number), value, meta).is_ok();
                assert_eq!(stored, !refused, "a write of key {number}");
                let hit = Hit::Hash(HASHES[number]);
                if stored {
                    // A stored write replaces only its own key, but fences out loads like a
                    // removal.
                    model.log.push(hit);
                    model.entries.insert(number, value);
                } else {
                    model.invalidate(hit);
                }
            }
            other => invalidate(&store, other).into_iter().for_each(|hit| model.invalidate(hit)),
        }
        for (number, &hash) in HASHES.iter().enumerate() {
            let found = store.look(hash, &key(number));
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
    fn any_steps_agree_with_the_model(steps in vec(step(), 0..80)) {
        agrees_with_the_model(&steps);
    }
}
