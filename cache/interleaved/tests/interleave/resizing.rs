//! Readers, sweeps and groups that race with the replacement of a shard's bucket array.

use shuttle::thread;
use weft_proto::id::KeyHash;

use crate::canary::Canary;
use crate::explore::{ANN, BOB, CAT, Key, Source, TAG, explore, get, store, write};
use weft_cache_interleaved::{EntryMeta, Store};

/// The fourth key of the shard of [`ANN`]. It doubles the array, and belongs in the new bucket.
const EVE: Key = Key { hash: KeyHash(11 << 48 | 5 << 40 | 8 << 32 | 3 << 30), name: b"user/eve" };

/// Returns a store whose first shard grows with its next entry.
fn crowded_store() -> Store<Canary> {
    let store = store(|settings| settings.capacity = 16);
    [ANN, BOB, CAT].into_iter().for_each(|key| write(&store, key, 0));
    store
}

fn grow(store: &Store<Canary>) {
    let before = store.table_bytes();
    store
        .fill(store.begin_fill(), EVE.hash, EVE.name, Canary::new(0), EntryMeta::default())
        .expect("nothing invalidates this key");
    assert!(store.table_bytes() > before, "the array did not grow");
}

fn sweep(store: &Store<Canary>) {
    while store.housekeep().is_zero() {}
}

#[test]
fn reader_in_the_old_array_is_neither_stale_nor_unsafe() {
    explore(|| {
        let (store, source) = (crowded_store(), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| source.get_or_load(&store, ANN)));
            scope.spawn(|| assert_eq!(get(&store, BOB), Some(0), "an entry was lost"));
            scope.spawn(|| {
                write(&store, EVE, 0);
                source.change(|_| store.remove(ANN.hash));
                source.change(|version| write(&store, ANN, version));
                store.free();
            });
        });
        source.get(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn writer_that_waited_for_the_lock_uses_the_new_array() {
    explore(|| {
        let store = crowded_store();
        thread::scope(|scope| {
            scope.spawn(|| write(&store, EVE, 0));
            scope.spawn(|| store.remove(ANN.hash));
            scope.spawn(|| write(&store, BOB, 1));
        });
        let found = [ANN, BOB, CAT, EVE].map(|key| get(&store, key));
        assert_eq!(found, [None, Some(1), Some(0), Some(0)]);
        store.check_invariants();
    });
}

#[test]
fn scan_visits_each_entry_once_during_growth() {
    explore(|| {
        let store = crowded_store();
        thread::scope(|scope| {
            scope.spawn(|| {
                grow(&store);
                write(&store, BOB, 1);
                store.free();
            });
            let (mut names, mut cursor) = (Vec::new(), Some(0));
            while let Some(from) = cursor {
                cursor = store.scan(from, |entry| {
                    entry.value().read();
                    names.push(entry.key().to_vec());
                });
            }
            names.retain(|name| name != EVE.name);
            names.sort_unstable();
            assert_eq!(names, [ANN.name, BOB.name, CAT.name]);
        });
    });
}

#[test]
fn dead_entry_is_not_found_while_sweeps_shrink_the_array() {
    explore(|| {
        let store = crowded_store();
        grow(&store);
        [BOB, CAT, EVE].into_iter().for_each(|key| store.remove(key.hash));
        let grown = store.table_bytes();
        store.remove_tag(TAG);
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| assert_eq!(get(&store, ANN), None)));
            scope.spawn(|| (0..2).for_each(|_| sweep(&store)));
        });
        assert_eq!((get(&store, ANN), store.len()), (None, 0));
        assert!(store.table_bytes() < grown, "the array did not shrink");
        store.check_invariants();
    });
}

#[test]
fn group_is_atomic_for_a_reader_during_growth() {
    explore(|| {
        let store = crowded_store();
        thread::scope(|scope| {
            scope.spawn(|| write(&store, EVE, 0));
            scope.spawn(|| store.remove_all(&[ANN.hash.0, BOB.hash.0]));
            let keys = [ANN, BOB].map(|key| (key.hash, key.name));
            let found = store.with_all(&keys, |entry| entry.value().read());
            assert_eq!(found[0], found[1], "half of a group was visible");
        });
        store.check_invariants();
    });
}
