//! Memory safety of readers that race with every operation that unlinks and frees entries.

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, BOB, CAT, DAN, Key, META, TAG, explore, get, store, write};
use weft_cache_interleaved::Store;
use weft_cache_interleaved::sync::drop_left;

/// Runs two readers against one thread that calls `change` and one that frees memory. `explore`
/// checks that every value read is alive, and that every value is dropped once.
fn race_readers_with(change: fn(&Store<Canary>)) {
    explore(move || {
        let store = store(|_| {});
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| _ = get(&store, ANN)));
            scope.spawn(|| {
                store.peek(ANN.hash, ANN.name, |entry| {
                    assert_eq!(entry.key(), ANN.name);
                    (0..3).for_each(|_| _ = entry.value().read());
                    assert_eq!(entry.key(), ANN.name);
                });
            });
            scope.spawn(|| change(&store));
            scope.spawn(|| store.free());
        });
        store.check_invariants();
    });
}

#[test]
fn reader_is_safe_during_replacement() {
    race_readers_with(|store| (1..4).for_each(|version| write(store, ANN, version)));
}

#[test]
fn reader_is_safe_during_removal() {
    race_readers_with(|store| {
        store.remove(ANN.hash);
        write(store, ANN, 1);
        store.apply(&[ANN.hash.0; 4]);
        store.free();
    });
}

#[test]
fn reader_is_safe_during_eviction() {
    // This shard holds two entries.
    race_readers_with(|store| {
        for key in [BOB, CAT, ANN, BOB] {
            write(store, key, 1);
        }
    });
}

#[test]
fn reader_is_safe_during_sweep() {
    race_readers_with(|store| {
        store.remove_tag(TAG);
        while store.housekeep().is_zero() {}
        store.free();
    });
}

#[test]
fn reader_is_safe_during_fill() {
    race_readers_with(|store| {
        let ticket = store.begin_fill();
        let _ = store.fill(ticket, ANN.hash, ANN.name, Canary::new(1), META);
        let _ = store.fill(ticket, ANN.hash, ANN.name, Canary::new(2), META);
    });
}

#[test]
fn concurrent_removals_drop_each_value_once() {
    explore(|| {
        let store = store(|_| {});
        write(&store, ANN, 0);
        write(&store, BOB, 0);
        thread::scope(|scope| {
            for version in 1..3 {
                let store = &store;
                scope.spawn(move || {
                    store.remove(ANN.hash);
                    write(store, BOB, version);
                    store.remove(BOB.hash);
                });
            }
            scope.spawn(|| store.free());
            scope.spawn(|| store.free());
        });
        assert_eq!((get(&store, ANN), get(&store, BOB)), (None, None));
        store.check_invariants();
    });
}

/// All threads share one free list here. A writer that finds it locked frees nothing.
#[test]
fn writers_and_housekeeper_sharing_a_free_list_drop_each_value_once() {
    explore(|| {
        let store = store(|_| {});
        let keys = [ANN, BOB, DAN];
        keys.iter().for_each(|&key| write(&store, key, 0));
        store.apply(&keys.map(|key| key.hash.0));
        thread::scope(|scope| {
            for key in [ANN, DAN] {
                let store = &store;
                scope.spawn(move || (1..4).for_each(|version| write(store, key, version)));
            }
            scope.spawn(|| (0..2).for_each(|_| _ = get(&store, ANN)));
            scope.spawn(|| store.free());
        });
        assert_eq!((get(&store, ANN), get(&store, DAN)), (Some(3), Some(3)));
        store.free();
        assert_eq!(canary::alive(), 2, "a removed value was not freed");
        store.check_invariants();
    });
}

#[test]
fn insertions_free_removed_values_without_housekeeping() {
    explore(|| {
        let store = store(|_| {});
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| store.remove(ANN.hash));
            scope.spawn(|| _ = get(&store, ANN));
        });
        write(&store, DAN, 0);
        assert_eq!(canary::alive(), 1);
    });
}

/// Returns eight keys of one table bucket, which has seven slots. Their fence buckets differ.
fn colliding_keys() -> impl Iterator<Item = Key> {
    let names: [&[u8]; 8] = [b"0", b"1", b"2", b"3", b"4", b"5", b"6", b"7"];
    let name = |(number, name): (u64, _)| Key {
        hash: weft_proto::id::KeyHash((2 * number + 1) << 48 | (2 * number) << 32),
        name,
    };
    (0_u64..).zip(names).map(name)
}

#[test]
fn entries_are_found_while_an_overflow_bucket_is_linked() {
    explore(|| {
        // Each of the two shards holds eight entries, in two primary and four overflow buckets.
        let store = store(|settings| settings.capacity = 16);
        let keys: Vec<Key> = colliding_keys().collect();
        keys[..6].iter().for_each(|&key| write(&store, key, 1));
        thread::scope(|scope| {
            for &own in &keys[6..] {
                let (store, keys) = (&store, &keys);
                scope.spawn(move || {
                    write(store, own, 1);
                    assert_eq!(get(store, own), Some(1), "a stored entry was not found");
                    assert_eq!(get(store, keys[0]), Some(1));
                });
            }
        });
        assert!(keys.iter().all(|&key| get(&store, key) == Some(1)));
        store.check_invariants();
    });
}

/// Destructors that run application code run on the drop thread, never inside a call.
#[test]
fn foreign_values_are_dropped_on_the_drop_thread() {
    explore(|| {
        let mut store = store(|settings| settings.is_foreign = true);
        canary::require_drop_thread(true);
        write(&store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| _ = get(&store, ANN)));
            scope.spawn(|| {
                write(&store, ANN, 1);
                store.remove(ANN.hash);
                let ticket = store.begin_fill();
                store.remove(ANN.hash);
                let _ = store.fill(ticket, ANN.hash, ANN.name, Canary::new(2), META);
            });
            scope.spawn(|| [BOB, CAT].iter().for_each(|&key| write(&store, key, 1)));
            scope.spawn(|| {
                store.free();
                drop_left();
            });
        });
        store.check_invariants();
        store.retire();
        drop(store);
        while drop_left() {}
    });
}
