//! The entries that the full vector clocks of a causal namespace have lost.
//!
//! A record names only the writes that it replaces directly. If that record is lost, only clocks
//! of later writes show that an old one is superseded, and pruning erases that. A replica therefore
//! remembers those entries, and drops the old write if it returns, as from a snapshot. The write
//! then counts as seen and absent, so anti-entropy removes it from the other replicas.
//!
//! The entries are neither sent nor saved. Forgetting one can add a sibling, but loses no write.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem::take;
use std::sync::{Mutex, OnceLock, PoisonError};

use super::causal::{CausalWrite, clock_of};
use super::causal_context::Dot;
use super::entry::{Bucket, Entry};

/// The most entries in each of the two generations, which together take about 2 MiB.
const GENERATION_ENTRIES_MAX: usize = 16_384;

/// Two independent hashes of a key, because keys that share a bucket must not share clocks.
type KeyDigest = [u64; 2];
/// The version up to which an actor's writes to a key are superseded.
type Generation = BTreeMap<(KeyDigest, u64), u64>;

/// The newer and the older generation of entries, once a clock has been full.
#[derive(Debug, Default)]
pub(super) struct PrunedClocks(OnceLock<Mutex<[Generation; 2]>>);

impl PrunedClocks {
    /// Returns whether any clock has reached its limit.
    pub(super) fn has_seen_full_clock(&self) -> bool {
        self.0.get().is_some()
    }

    /// Remembers the clock entries that a change removes from a bucket with a full clock.
    pub(super) fn record(&self, before: &[Entry], after: &[Entry]) {
        if !writes_in(before).chain(writes_in(after)).any(CausalWrite::has_full_clock) {
            return;
        }
        let generations = self.0.get_or_init(Mutex::default);
        let [newer, older] = &mut *generations.lock().unwrap_or_else(PoisonError::into_inner);
        for entries in before.chunk_by(|entry, next| entry.key() == next.key()) {
            let remaining = writes_in(after).filter(|write| write.entry.key() == entries[0].key());
            let (kept, key) = (clock_of(&Vec::from_iter(remaining)), digest_of(&entries[0]));
            let superseded = writes_in(entries).flat_map(CausalWrite::predecessors);
            for (actor, counter) in superseded.filter(|&(actor, it)| it > kept.get(actor)) {
                if newer.len() == GENERATION_ENTRIES_MAX {
                    *older = take(newer);
                }
                let known = newer.entry((key, actor)).or_default();
                *known = counter.max(*known);
            }
        }
    }

    /// Removes the writes that a remembered entry [covers](Self::covers).
    pub(super) fn remove_covered(&self, bucket: &mut Bucket, mut on_removed: impl FnMut(Dot)) {
        bucket.retain(|entry| {
            let is_covered = !entry.is_tombstone && self.covers(entry);
            if is_covered {
                on_removed(entry.dot());
            }
            !is_covered
        });
    }

    /// Returns whether a write that was once stored here had superseded `entry`.
    pub(super) fn covers(&self, entry: &Entry) -> bool {
        let Some(generations) = self.0.get() else { return false };
        let (key, (actor, version)) = (digest_of(entry), CausalWrite::of(entry).dot());
        let generations = generations.lock().unwrap_or_else(PoisonError::into_inner);
        generations.iter().any(|it| it.get(&(key, actor)).is_some_and(|&known| version <= known))
    }
}

fn writes_in(entries: &[Entry]) -> impl Iterator<Item = CausalWrite<'_>> {
    entries.iter().filter(|entry| !entry.is_tombstone).map(CausalWrite::of)
}

fn digest_of(entry: &Entry) -> KeyDigest {
    [entry.hash, BuildHasherDefault::<DefaultHasher>::new().hash_one(entry.key())]
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;
    use std::time::Duration;

    use weft_proto::id::{Boot, ClusterName, Origin, PeerId};
    use weft_proto::wire::value::{RecordRanges, Tags, ValueChange};

    use super::*;
    use crate::replicated::causal::{CLOCK_ENTRIES_MAX, encode};
    use crate::replicated::causal_context::CausalContext;
    use crate::replicated::crdt;
    use crate::replicated::entry::{Content, Stamp};
    use crate::replicated::expiry::NEVER;
    use crate::replicated::storage::Storage;

    /// The hash of every key.
    const HASH: u64 = 1;

    fn write(key: &[u8], (actor, version): (u64, u64), parent: Option<&Entry>) -> Entry {
        let value = &encode(actor, (parent.map(CausalWrite::of).as_slice(), None), None, b"v");
        let stamp = Stamp { version, origin: Origin { peer: PeerId(actor), boot: Boot(1) } };
        let content = Content { key, share_id: &actor.to_be_bytes(), tags: &[], value };
        Entry::new(HASH, stamp, version, content, NEVER)
    }

    /// Returns consecutive writes by the actors 1 to 40, with versions of ten times the actor.
    fn chain() -> Vec<Entry> {
        let mut writes = Vec::new();
        for actor in 1..=40 {
            writes.push(write(b"cart", (actor, actor * 10), writes.last()));
        }
        writes
    }

    /// Delivers a write as a record. Returns whether it is reported as superseded.
    fn apply(storage: &Storage, entry: &Entry) -> bool {
        let change = ValueChange::Share {
            lives_ms: 0,
            tags: Tags::default(),
            keeps_time: false,
            writer: CausalWrite::of(entry).dot().0,
            field: b"",
            value: entry.value(),
            replaced: RecordRanges::default(),
        };
        let hasher = ClusterName::new("shop").unwrap().key_hasher();
        let (key, id) = ((HASH, entry.key()), (entry.stamp, entry.seq));
        crdt::apply(storage, &hasher, key, id, change, (true, (0, Duration::MAX)))
            .contains(&entry.dot())
    }

    /// Like [`apply`], by anti-entropy.
    fn join(storage: &Storage, entry: &Entry) -> bool {
        let (mut context, remote) = <(CausalContext, CausalContext)>::default();
        storage.join((HASH, HASH), from_ref(entry), (&mut context, &remote), |_| {});
        context.contains(entry.dot())
    }

    #[test]
    fn superseded_write_does_not_return_after_its_clock_entry_is_pruned() {
        for deliver in [apply, join] {
            for is_deleted in [false, true] {
                let (storage, writes) = (Storage::causal(), chain());
                writes[2..].iter().for_each(|write| assert!(!deliver(&storage, write)));
                storage.remove_if((HASH, HASH), b"cart", |_| is_deleted);
                assert!(deliver(&storage, &writes[0]));
                assert!(deliver(&storage, &write(b"cart", (40, 399), None)) || !is_deleted);
                assert_eq!(storage.len(), usize::from(!is_deleted));
                assert_eq!(storage.conflicts(), Some(0));
            }
        }
    }

    #[test]
    fn pruned_entry_hides_no_concurrent_write_and_none_of_another_key() {
        for deliver in [apply, join] {
            let storage = Storage::causal();
            let others = [(b"cart", (1, 11)), (b"cart", (99, 1)), (b"list", (2, 19))];
            for entry in chain().into_iter().chain(others.map(|(key, dot)| write(key, dot, None))) {
                assert!(!deliver(&storage, &entry));
            }
            assert_eq!(storage.len(), 4);
        }
    }

    #[test]
    fn oldest_pruned_entries_are_forgotten_at_the_limit() {
        let (pruned, writes) = (PrunedClocks::default(), chain());
        pruned.record(&writes[..CLOCK_ENTRIES_MAX - 1], &[]);
        assert!(!pruned.has_seen_full_clock());
        let keys = GENERATION_ENTRIES_MAX / CLOCK_ENTRIES_MAX;
        for key in 0..=2 * keys {
            pruned.record(&[write(&key.to_le_bytes(), (41, 410), writes.last())], &[]);
        }
        let is_known = |key: usize| pruned.covers(&write(&key.to_le_bytes(), (40, 400), None));
        assert_eq!([keys - 1, keys, 2 * keys].map(is_known), [false, true, true]);
    }
}
