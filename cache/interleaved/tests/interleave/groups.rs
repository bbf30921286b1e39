//! Atomicity of group writes under multi-key and single-key reads, and serialisability of
//! transactions under concurrent invalidation.

use shuttle::thread;

use crate::canary::Canary;
use crate::explore::{ANN, DAN, Key, META, explore, look, store};
use weft_cache_interleaved::sync::atomic::AtomicU64;
use weft_cache_interleaved::sync::atomic::Ordering::SeqCst;
use weft_cache_interleaved::{Change, Condition, NotCommitted, Store, Version};

/// One key in each table shard.
const GROUP: [Key; 2] = [ANN, DAN];

fn change(key: Key, version: u64) -> Change<'static, Canary> {
    Change { hash: key.hash, key: key.name, value: Some(Canary::new(version)) }
}

fn write_all(store: &Store<Canary>, group: [Key; 2], version: u64) -> bool {
    let begun = store.begin_fill();
    store.write_all(begun, group.map(|key| change(key, version)).into(), META).is_ok()
}

/// Reads the group, and returns each entry's value and version.
fn look_all(store: &Store<Canary>) -> Vec<Option<(u64, Version)>> {
    let keys = GROUP.map(|key| (key.hash, key.name));
    store.with_all(&keys, |entry| (entry.value().read(), entry.version()))
}

fn transactional() -> Store<Canary> {
    store(|settings| settings.has_versions = true)
}

fn condition(key: Key, version: Option<Version>) -> Condition<'static> {
    Condition { hash: key.hash, key: key.name, version }
}

#[test]
fn who_looks_several_keys_up_finds_all_of_a_group_or_nothing() {
    explore(|| {
        let store = store(|_| {});
        assert!(write_all(&store, GROUP, 0));
        thread::scope(|scope| {
            scope.spawn(|| write_all(&store, GROUP, 1));
            scope.spawn(|| {
                write_all(&store, [DAN, ANN], 2);
                store.remove_all(&[DAN.hash.0, ANN.hash.0]);
            });
            scope.spawn(|| {
                for _ in 0..2 {
                    let found = look_all(&store);
                    let found = found.iter().map(|found| found.map(|(value, _)| value));
                    let found: Vec<Option<u64>> = found.collect();
                    assert_eq!(found[0], found[1], "read a partially applied group");
                }
            });
        });
        store.check_invariants();
    });
}

#[test]
fn who_has_found_a_new_value_of_a_group_finds_no_old_one_afterwards() {
    explore(|| {
        let store = store(|_| {});
        assert!(write_all(&store, GROUP, 0));
        thread::scope(|scope| {
            scope.spawn(|| assert!(write_all(&store, GROUP, 1)));
            for [first, second] in [GROUP, [DAN, ANN]] {
                let store = &store;
                scope.spawn(move || {
                    if look(store, first) == Some(1) {
                        assert_ne!(look(store, second), Some(0));
                    }
                });
            }
        });
    });
}

#[test]
fn transactions_on_one_version_are_done_once() {
    explore(|| {
        let (store, done) = (transactional(), AtomicU64::new(0));
        let first = store.commit(&[], GROUP.map(|key| change(key, 0)).into());
        assert!(first.is_ok());
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let found = look_all(&store);
                    let [Some((ann, old)), Some((dan, _))] = found[..] else {
                        panic!("the keys are never removed")
                    };
                    assert_eq!(ann, dan);
                    let changes = GROUP.map(|key| change(key, ann + 1)).into();
                    match store.commit(&[condition(ANN, Some(old))], changes) {
                        Ok(_) => drop(done.fetch_add(1, SeqCst)),
                        Err(NotCommitted::Condition { found, .. }) => assert_ne!(found, Some(old)),
                        Err(other) => panic!("{other:?}"),
                    }
                });
            }
        });
        assert_eq!(look(&store, DAN), Some(done.into_inner()));
        store.check_invariants();
    });
}

#[test]
fn a_key_that_has_a_value_all_the_time_is_never_without_one() {
    explore(|| {
        let store = transactional();
        assert!(store.commit(&[], GROUP.map(|key| change(key, 0)).into()).is_ok());
        thread::scope(|scope| {
            scope.spawn(|| store.commit(&[], GROUP.map(|key| change(key, 1)).into()));
            scope.spawn(|| GROUP.map(|key| assert!(look(&store, key).is_some())));
        });
    });
}

#[test]
fn an_invalidation_of_many_keys_comes_before_a_transaction_or_after_it() {
    explore(|| {
        let store = transactional();
        let old = store.commit(&[], GROUP.map(|key| change(key, 0)).into()).unwrap();
        let (depends, fills) = thread::scope(|scope| {
            scope.spawn(|| store.remove_prefix(b"user/"));
            let depends = scope.spawn(|| {
                let changes = vec![change(ANN, 1)];
                store.commit(&[condition(ANN, Some(old))], changes).is_ok()
            });
            let fills = scope.spawn(|| {
                let changes = vec![change(DAN, 1)];
                store.commit(&[condition(DAN, None)], changes).is_ok()
            });
            (depends.join().unwrap(), fills.join().unwrap())
        });
        assert_eq!(
            look(&store, ANN),
            None,
            "a value based on invalidated data survived (committed: {depends})"
        );
        assert_eq!(
            look(&store, DAN),
            fills.then_some(1),
            "the insert can commit only after the invalidation"
        );
    });
}
