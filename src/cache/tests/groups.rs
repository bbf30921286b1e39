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
const WRITES_EACH: usize = 50;

#[test]
fn a_group_is_stored_as_one_and_published_as_one() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    assert!(users.reserve("cat").fill(3));
    let write = users.begin_write_all(["ann", "bob", "cat"]).try_now().unwrap();
    assert_eq!((bench.published(), bench.queue().in_use()), (vec![], 3));
    assert_eq!(write.insert([Some(1), Some(2)]), Written::Stored);
    assert_eq!(users.get_many(["cat", "bob", "ann", "dan"]), [None, Some(2), Some(1), None]);
    let [mut record] = bench.published().try_into().unwrap();
    let others = record.records()[1..].iter().map(|record| record.hash).collect::<Vec<_>>();
    assert_eq!(others, ["bob", "cat"].map(|key| bench.record(key).hash));
    record.others = Box::default();
    assert_eq!((record, bench.queue().in_use()), (bench.record("ann"), 0));
}

#[test]
fn what_comes_over_one_key_of_a_group_keeps_all_from_being_stored() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let begin = || {
        assert!(users.reserve("ann").fill(0) && users.reserve("bob").fill(0));
        users.begin_write_all(["ann", "bob"]).try_now().unwrap()
    };
    let write = begin();
    bench.arrives("users", "bob");
    assert_eq!(write.insert([Some(1), Some(2)]), Written::Overtaken);
    assert_eq!(users.get_many(["ann", "bob"]), [None, None]);
    let write = begin();
    users.invalidate_tag("staff").local().unwrap();
    let staff = EntryOptions::new().tag("staff");
    assert_eq!(write.insert_with_options([Some(1), Some(2)], &staff), Written::Overtaken);
    drop(begin());
    assert_eq!((users.get_many(["ann", "bob"]), bench.published().len()), (vec![None; 2], 3));
    begin().cancel();
    assert_eq!((users.get_many(["ann", "bob"]), bench.published()), (vec![Some(0); 2], vec![]));
    assert_eq!(bench.queue().in_use(), 0);
}

#[test]
fn what_can_not_be_a_group_is_refused_and_changes_nothing() {
    let bench = Bench::with_queue(8);
    let users = bench.cache::<u8>("users");
    assert!(users.reserve("ann").fill(0));
    let refused = |keys: Vec<Vec<u8>>| users.begin_write_all(keys).try_now().unwrap_err();
    let max = GROUP_KEYS_MAX;
    assert_eq!(refused(vec![]), PublishError::GroupKeys { keys: 0, max });
    let many = (0..=max).map(|key| key.to_le_bytes().to_vec()).collect();
    assert_eq!(refused(many), PublishError::GroupKeys { keys: max + 1, max });
    assert_eq!(refused(vec![b"ann".to_vec(), b"ann".to_vec()]), PublishError::KeyTwice);
    let (len, max) = (GROUP_BYTES_MAX + 1, GROUP_BYTES_MAX);
    assert_eq!(refused(vec![vec![0; max], vec![1]]), PublishError::GroupBytes { len, max });
    let names = |count| KEYS[..count].iter().map(|key| key.as_bytes().to_vec()).collect();
    assert_eq!(
        refused(names(5)),
        PublishError::TooManyWrites { max: 4 },
        "writes may use half of the slots"
    );
    (0..5).for_each(|_| users.invalidate("bob").try_now().unwrap());
    assert_eq!(refused(names(4)), PublishError::Backpressure, "only three slots are free");
    assert_eq!((users.get("ann"), bench.queue().in_use()), (Some(0), 5));
}

#[test]
fn a_local_cache_and_the_mesh_have_nothing_to_do_with_each_other() {
    let bench = Bench::with_queue(8);
    let build = |local: bool| {
        let builder = bench.builder::<u8>("users").max_staleness(Duration::from_secs(1));
        if local { builder.local().build() } else { builder.build() }
    };
    let users = build(true).unwrap();
    assert_eq!(users.begin_write("ann").try_now().unwrap().insert(1), Written::Stored);
    users.begin_write_all(["bob"]).try_now().unwrap().insert([Some(2)]);
    users.invalidate("bob").try_now().unwrap();
    assert_eq!(bench.published(), []);
    assert!(
        bench.registry.cache_named("users").is_none(),
        "remote records must not find a local cache"
    );
    bench.registry.flush(&Touched::everything(), true);
    assert_eq!(users.get_many(["ann", "bob"]), [Some(1), None]);
    by_name(&bench, "users", "ann").unwrap();
    assert_eq!((bench.published(), users.get("ann")), (vec![bench.record("ann")], Some(1)));
    let error = CacheError::Local { namespace: "users".into(), is_local: true };
    assert_eq!(build(false).unwrap_err(), error);
    drop(users);
    assert!(build(false).is_ok(), "the namespace must be free again");
}

#[test]
fn a_transaction_whose_condition_does_not_hold_changes_nothing_and_says_what_there_is() {
    let bench = Bench::standalone();
    let users = bench.builder("users").max_weight(10, |_, &value: &u32| value).local().build();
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
fn where_peers_share_a_namespace_no_transaction_is_done() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let error = users.transaction().if_absent("ann").put("ann", 1).commit().unwrap_err();
    assert_eq!(error, TransactionError::NeedsStrong { namespace: "users".into() });
    assert_eq!((users.get("ann"), bench.published()), (None, vec![]));
}

/// Runs `change` on half of the threads, and `check` on the others until all changes are done.
fn storm(change: impl Fn(usize) + Sync, look: impl Fn() + Sync) {
    let writing = AtomicUsize::new(THREADS / 2);
    thread::scope(|scope| {
        for number in 0..THREADS / 2 {
            let (writing, change, look) = (&writing, &change, &look);
            scope.spawn(move || {
                (0..WRITES_EACH).for_each(|round| change(number * WRITES_EACH + round));
                writing.fetch_sub(1, SeqCst);
            });
            scope.spawn(move || {
                while writing.load(SeqCst) > 0 {
                    look();
                }
            });
        }
    });
}

#[test]
fn whatever_sixty_four_threads_transfer_nobody_ever_sees_another_sum() {
    let bench = Bench::standalone();
    let accounts = bench.builder::<usize>("accounts").local().build().unwrap();
    let all = KEYS.iter().fold(accounts.transaction(), |all, key| all.put(key, 100));
    all.commit().unwrap();
    let transfer = |number: usize| {
        let (from, to) = (KEYS[number % 8], KEYS[(number % 8 + 1 + number / 8 % 7) % 8]);
        let read = |key| accounts.with(key, |held| (*held.value(), held.version())).unwrap();
        loop {
            let [(has, from_was), (gets, to_was)] = [from, to].map(read);
            let amount = has.min(7);
            let changes = accounts.transaction().if_version(from, from_was).if_version(to, to_was);
            if changes.put(from, has - amount).put(to, gets + amount).commit().is_ok() {
                break;
            }
        }
    };
    storm(transfer, || {
        let balances = accounts.get_many(KEYS);
        assert_eq!(balances.iter().flatten().sum::<usize>(), 800, "{balances:?}");
    });
}

#[test]
fn of_groups_that_sixty_four_threads_write_nobody_ever_sees_a_part() {
    let bench = Bench::standalone();
    let users = bench.cache::<usize>("users");
    let stored = AtomicUsize::new(0);
    let write = |number: usize| {
        let write = users.begin_write_all(KEYS).try_now().unwrap();
        let written = write.insert(KEYS.map(|_| Some(number)));
        stored.fetch_add(usize::from(written == Written::Stored), SeqCst);
    };
    storm(write, || {
        let found = users.get_many(KEYS);
        assert!(found.iter().all(|value| *value == found[0]), "{found:?}");
    });
    assert!(stored.into_inner() > 0);
}
