//! Tests of group writes and transactions: atomicity, rejections and concurrent visibility.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use weft_cache::Version;
use weft_proto::limits::{GROUP_BYTES_MAX, GROUP_KEYS_MAX};

use super::*;

/// Half of the threads write and half read.
const THREADS: usize = 64;
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const WRITES_PER_THREAD: usize = 50;

#[test]
fn group_write_is_stored_and_published_atomically() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    assert!(users.reserve("cat").fill(3));
    let write = users.begin_write_all(["ann", "bob", "cat"]).try_now().unwrap();
    assert_eq!((fixture.published(), fixture.queue().in_use()), (vec![], 3));
    assert_eq!(write.insert([Some(1), Some(2)]), Written::Stored);
    assert_eq!(users.get_many(["cat", "bob", "ann", "dan"]), [None, Some(2), Some(1), None]);
    let [mut record] = fixture.published().try_into().unwrap();
    let others = record.records()[1..].iter().map(|record| record.hash).collect::<Vec<_>>();
    assert_eq!(others, ["bob", "cat"].map(|key| fixture.record(key).hash));
    record.others = Box::default();
    assert_eq!((record, fixture.queue().in_use()), (fixture.record("ann"), 0));
}

#[test]
fn group_write_stores_nothing_if_one_key_is_overtaken() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let begin = || {
        assert!(users.reserve("ann").fill(0) && users.reserve("bob").fill(0));
        users.begin_write_all(["ann", "bob"]).try_now().unwrap()
    };
    let write = begin();
    fixture.apply_remote("users", "bob");
    assert_eq!(write.insert([Some(1), Some(2)]), Written::Overtaken);
    assert_eq!(users.get_many(["ann", "bob"]), [None, None]);
    let write = begin();
    users.invalidate_tag("staff").local().unwrap();
    let staff = EntryOptions::new().tag("staff");
    assert_eq!(write.insert_with_options([Some(1), Some(2)], &staff), Written::Overtaken);
    drop(begin());
    assert_eq!((users.get_many(["ann", "bob"]), fixture.published().len()), (vec![None; 2], 3));
    begin().cancel();
    assert_eq!((users.get_many(["ann", "bob"]), fixture.published()), (vec![Some(0); 2], vec![]));
    assert_eq!(fixture.queue().in_use(), 0);
}

#[test]
fn invalid_group_is_rejected_without_effect() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache::<u8>("users");
    assert!(users.reserve("ann").fill(0));
    let rejected = |keys: Vec<Vec<u8>>| users.begin_write_all(keys).try_now().unwrap_err();
    let max = GROUP_KEYS_MAX;
    assert_eq!(rejected(vec![]), PublishError::GroupKeys { keys: 0, max });
    let many = (0..=max).map(|key| key.to_le_bytes().to_vec()).collect();
    assert_eq!(rejected(many), PublishError::GroupKeys { keys: max + 1, max });
    assert_eq!(rejected(vec![b"ann".to_vec(), b"ann".to_vec()]), PublishError::KeyTwice);
    let (len, max) = (GROUP_BYTES_MAX + 1, GROUP_BYTES_MAX);
    assert_eq!(rejected(vec![vec![0; max], vec![1]]), PublishError::GroupBytes { len, max });
    let names = |count| KEYS[..count].iter().map(|key| key.as_bytes().to_vec()).collect();
    assert_eq!(
        rejected(names(5)),
        PublishError::TooManyWrites { max: 4 },
        "writes may use half of the slots"
    );
    (0..5).for_each(|_| users.invalidate("bob").try_now().unwrap());
    assert_eq!(rejected(names(4)), PublishError::Backpressure, "only three slots are free");
    assert_eq!((users.get("ann"), fixture.queue().in_use()), (Some(0), 5));
}

#[test]
fn local_cache_is_isolated_from_the_mesh() {
    let fixture = Fixture::with_queue(8);
    let build = |local: bool| {
        let builder = fixture.builder::<u8>("users").max_staleness(Duration::from_secs(1));
        if local { builder.local().build() } else { builder.build() }
    };
    let users = build(true).unwrap();
    assert_eq!(users.begin_write("ann").try_now().unwrap().insert(1), Written::Stored);
    users.begin_write_all(["bob"]).try_now().unwrap().insert([Some(2)]);
    users.invalidate("bob").try_now().unwrap();
    assert_eq!(fixture.published(), []);
    assert!(
        fixture.registry.cache_named("users").is_none(),
        "remote records must not find a local cache"
    );
    fixture.registry.flush(&Touched::everything(), true);
    assert_eq!(users.get_many(["ann", "bob"]), [Some(1), None]);
    invalidate_by_name(&fixture, "users", "ann").unwrap();
    assert_eq!((fixture.published(), users.get("ann")), (vec![fixture.record("ann")], Some(1)));
    let error = CacheError::Local { namespace: "users".into(), is_local: true };
    assert_eq!(build(false).unwrap_err(), error);
    drop(users);
    assert!(build(false).is_ok(), "the namespace must be free again");
}

#[test]
fn failed_transaction_changes_nothing_and_reports_the_conflict() {
    let fixture = Fixture::standalone();
    let users = fixture.builder("users").max_weight(10, |_, &value: &u32| value).local().build();
    let users = users.unwrap();
    let version = |key: &str| users.with(key, |entry| entry.version());
    let first = users.transaction().if_absent("ann").put("ann", 1).put("bob", 2).commit().unwrap();
    assert_eq!((version("ann"), version("bob")), (Some(first), Some(first)));
    let changes = |if_ann: Version| {
        users.transaction().if_version("ann", if_ann).if_absent("cat").remove("bob").put("cat", 3)
    };
    users.begin_write("ann").try_now().unwrap().insert(1);
    let conflict = |key: &str| TransactionError::Conflict {
        key: (*key.as_bytes()).into(),
        version: version(key),
    };
    assert_eq!(
        changes(first).commit(),
        Err(conflict("ann")),
        "rewriting the same value must change the version"
    );
    assert_eq!(
        conflict("ann").to_string(),
        "transaction conflict on key \"ann\": its version has changed"
    );
    let second = version("ann").unwrap();
    let heavy = changes(second).put("dan", 11).commit();
    assert_eq!(heavy, Err(TransactionError::TooHeavy { weight: 11, max: 10 }));
    assert_eq!(users.get_many(["ann", "bob", "cat"]), [Some(1), Some(2), None]);
    assert!(changes(second).commit().is_ok());
    assert_eq!(users.get_many(["ann", "bob", "cat"]), [Some(1), None, Some(3)]);
    assert_eq!(changes(second).commit(), Err(conflict("cat")));
    assert_eq!(
        users.transaction().commit().unwrap_err(),
        PublishError::GroupKeys { keys: 0, max: 256 }.into()
    );
}

#[test]
fn transaction_is_rejected_on_a_shared_namespace() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let error = users.transaction().if_absent("ann").put("ann", 1).commit().unwrap_err();
    assert_eq!(error, TransactionError::NeedsStrong { namespace: "users".into() });
    assert_eq!((users.get("ann"), fixture.published()), (None, vec![]));
}

/// Runs `change` on half of the threads, and `check` on the others until all changes are done.
fn run_concurrently(change: impl Fn(usize) + Sync, check: impl Fn() + Sync) {
    let writing = AtomicUsize::new(THREADS / 2);
    thread::scope(|scope| {
        for number in 0..THREADS / 2 {
            let (writing, change, check) = (&writing, &change, &check);
            scope.spawn(move || {
                (0..WRITES_PER_THREAD).for_each(|round| change(number * WRITES_PER_THREAD + round));
                writing.fetch_sub(1, SeqCst);
            });
            scope.spawn(move || {
                while writing.load(SeqCst) > 0 {
                    check();
                }
            });
        }
    });
}

#[test]
fn concurrent_transactions_preserve_the_total_balance() {
    let fixture = Fixture::standalone();
    let accounts = fixture.builder::<usize>("accounts").local().build().unwrap();
    let all = KEYS.iter().fold(accounts.transaction(), |all, key| all.put(key, 100));
    all.commit().unwrap();
    let transfer = |number: usize| {
        let (from, to) = (KEYS[number % 8], KEYS[(number % 8 + 1 + number / 8 % 7) % 8]);
        let read = |key| accounts.with(key, |entry| (*entry.value(), entry.version())).unwrap();
        loop {
            let [(from_balance, from_version), (to_balance, to_version)] = [from, to].map(read);
            let amount = from_balance.min(7);
            let changes =
                accounts.transaction().if_version(from, from_version).if_version(to, to_version);
            if changes
                .put(from, from_balance - amount)
                .put(to, to_balance + amount)
                .commit()
                .is_ok()
            {
                break;
            }
        }
    };
    run_concurrently(transfer, || {
        let balances = accounts.get_many(KEYS);
        assert_eq!(balances.iter().flatten().sum::<usize>(), 800, "{balances:?}");
    });
}

#[test]
fn concurrent_group_writes_are_never_partially_visible() {
    let fixture = Fixture::standalone();
    let users = fixture.cache::<usize>("users");
    let stored = AtomicUsize::new(0);
    let write = |number: usize| {
        let write = users.begin_write_all(KEYS).try_now().unwrap();
        let written = write.insert(KEYS.map(|_| Some(number)));
        stored.fetch_add(usize::from(written == Written::Stored), SeqCst);
    };
    run_concurrently(write, || {
        let found = users.get_many(KEYS);
        assert!(found.iter().all(|value| *value == found[0]), "{found:?}");
    });
    assert!(stored.into_inner() > 0);
}
