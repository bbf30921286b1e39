//! Tests of writes and invalidations: local effects, published records and backpressure.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use super::*;

#[test]
fn a_write_publishes_one_record_and_is_found_here() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let write = users.begin_write("ann").try_now().unwrap();
    assert_eq!(bench.published(), [], "the source has not changed yet");
    assert_eq!((write.insert(1), users.get("ann")), (Written::Stored, Some(1)));
    assert_eq!(bench.published(), [bench.record("ann")]);
    users.invalidate_keys(["bob", "ann"]).try_now().unwrap();
    users.invalidate("ann").blocking().unwrap();
    assert_eq!(users.get("ann"), None);
    assert_eq!(bench.published(), ["bob", "ann", "ann"].map(|key| bench.record(key)));
    assert!(users.reserve("bob").fill(3));
    users.invalidate_all().try_now().unwrap();
    assert_eq!(users.get("bob"), None);
    let all = bench.published().pop().unwrap();
    assert_eq!((all.kind, all.hash, all.text), (RecordKind::Namespace, KeyHash(0), None));
}

#[test]
fn of_two_writes_of_one_key_only_the_first_to_end_is_stored() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let [older, newer] = [(); 2].map(|()| users.begin_write("ann").try_now().unwrap());
    assert_eq!((newer.insert(2), users.get("ann")), (Written::Stored, Some(2)));
    assert!(older.is_overtaken());
    assert_eq!((older.insert(1), users.get("ann")), (Written::Overtaken, None));
    assert_eq!(bench.published(), ["ann", "ann"].map(|key| bench.record(key)));
}

#[test]
fn a_write_that_another_peers_record_overtakes_only_invalidates() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let write = users.begin_write("ann").try_now().unwrap();
    bench.arrives("users", "ann");
    assert!(users.reserve("ann").fill(2), "a fill after the invalidation must be stored");
    assert_eq!((write.insert(1), users.get("ann")), (Written::Overtaken, None));
    let write = users.begin_write("ann").try_now().unwrap();
    users.invalidate_tag("staff").local().unwrap();
    let options = EntryOptions::new().tag("staff");
    assert_eq!(write.insert_with_options(1, &options), Written::Overtaken);
    assert_eq!(bench.published().len(), 2, "overtaken writes must still publish");
}

#[test]
fn a_write_that_is_not_ended_invalidates_unless_it_is_cancelled() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let begin = || {
        assert!(users.reserve("ann").fill(1));
        users.begin_write("ann").try_now().unwrap()
    };
    begin().cancel();
    assert_eq!((users.get("ann"), bench.published()), (Some(1), vec![]));
    drop(begin());
    assert_eq!((users.get("ann"), bench.published()), (None, vec![bench.record("ann")]));
    let write = begin();
    let panics = catch_unwind(AssertUnwindSafe(|| {
        let _write = write;
        panic!("intentional panic between commit and insert");
    }));
    assert!(panics.is_err());
    assert_eq!((users.get("ann"), bench.published()), (None, vec![bench.record("ann")]));
    assert_eq!(bench.queue().in_use(), 0);
}

#[tokio::test]
async fn a_source_that_fails_invalidates_and_its_error_is_returned() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let changed = users.write_through("ann", async || Ok::<_, &str>(1)).await;
    assert_eq!((changed, users.get("ann")), (Ok(1), Some(1)));
    let failed = users.write_through("ann", async || Err("time is up")).await;
    assert_eq!((failed, users.get("ann")), (Err(WriteError::Source("time is up")), None));
    assert!(users.reserve("ann").fill(1));
    let given_up = timeout(Duration::ZERO, users.write_through("ann", pending::<Result<_, ()>>));
    assert!(given_up.await.is_err());
    assert_eq!((users.get("ann"), bench.published().len()), (None, 3));
}

#[test]
fn a_written_value_that_is_refused_invalidates_everywhere() {
    let bench = Bench::with_queue(8);
    let users = bench.builder("users").max_weight(10, |_, &value: &u32| value).build().unwrap();
    let begin = || {
        assert!(users.reserve("ann").fill(1));
        users.begin_write("ann").try_now().unwrap()
    };
    assert_eq!(begin().insert(11), Written::TooHeavy { weight: 11, max: 10 });
    assert_eq!(users.get("ann"), None);
    let options = (0..65).fold(EntryOptions::new(), |options, tag: u8| options.tag([tag]));
    assert_eq!(
        begin().insert_with_options(1, &options),
        Written::TooManyTags { tags: 65, max: 64 }
    );
    assert_eq!(users.get("ann"), None);
    assert_eq!(bench.published(), ["ann", "ann"].map(|key| bench.record(key)));
}

#[test]
fn writes_that_never_end_leave_room_for_the_others() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let begin = || users.begin_write("ann").blocking();
    let leaked: Vec<_> = (0..4).map(|_| begin().unwrap()).collect();
    assert_eq!(
        begin().unwrap_err(),
        PublishError::TooManyWrites { max: 4 },
        "must fail instead of blocking"
    );
    (0..4).for_each(|_| users.invalidate("bob").try_now().unwrap());
    assert_eq!(users.invalidate("bob").try_now(), Err(PublishError::Backpressure));
    assert_eq!(bench.published().len(), 4);
    drop(leaked);
    assert!(matches!(begin().unwrap().insert(1), Written::Stored));
}

#[tokio::test]
async fn who_awaits_room_blocks_no_thread_and_is_called_when_there_is_some() {
    let bench = Bench::with_queue(1);
    let users = bench.cache::<u8>("users");
    users.invalidate("ann").await.unwrap();
    // Everything runs on this thread, and no task is spawned.
    let mut waits = std::pin::pin!(async {
        users.invalidate_keys(["bob", "cat"]).await.unwrap();
        users.begin_write("dan").await.unwrap().insert(1)
    });
    for key in ["ann", "bob", "cat"] {
        assert!(timeout(Duration::ZERO, &mut waits).await.is_err());
        assert_eq!(bench.published(), [bench.record(key)]);
    }
    assert_eq!(timeout(PATIENCE, waits).await, Ok(Written::Stored));
}

#[test]
fn a_write_that_ends_after_the_mesh_has_left_is_not_stored() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let begin = || users.begin_write("ann").try_now().unwrap();
    let (in_time, late, later) = (begin(), begin(), begin());
    let queue = bench.queue();
    queue.close();
    assert!(!queue.is_done(false), "the queue must wait for in-flight writes");
    assert_eq!(in_time.insert(1), Written::Stored);
    assert!(!queue.is_done(true), "queued records must be sent first");
    assert_eq!(bench.published(), [bench.record("ann")]);
    assert!(queue.is_done(true));
    assert_eq!((late.insert(2), users.get("ann")), (Written::Unpublished, None));
    assert!(users.reserve("ann").fill(2));
    drop(later);
    assert_eq!((users.get("ann"), bench.published(), queue.in_use()), (None, vec![], 0));
}

#[test]
fn a_refused_call_changes_nothing() {
    let bench = Bench::with_queue(2);
    let users = bench.cache("users");
    assert!(users.reserve("ann").fill(1));
    users.invalidate("bob").try_now().unwrap();
    let load = users.reserve("bob");
    assert_eq!(users.invalidate_keys(["ann", "bob"]).try_now(), Err(PublishError::Backpressure));
    users.invalidate("cat").try_now().unwrap();
    assert_eq!(users.invalidate("ann").try_now(), Err(PublishError::Backpressure));
    assert_eq!(users.invalidate_all().try_now(), Err(PublishError::Backpressure));
    assert_eq!(users.begin_write("ann").try_now().unwrap_err(), PublishError::Backpressure);
    assert_eq!(users.get("ann"), Some(1));
    bench.queue().close();
    assert_eq!(users.begin_write("ann").blocking().unwrap_err(), PublishError::Closed);
    assert_eq!(users.invalidate("ann").blocking(), Err(PublishError::Closed));
    assert_eq!(users.get("ann"), Some(1));
    assert!(load.fill(2), "a rejected call must not overtake loads");
    assert_eq!(bench.published(), ["bob", "cat"].map(|key| bench.record(key)));
}

#[tokio::test]
async fn keys_above_the_limit_are_refused() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let (longest, longer) = (vec![7; KEY_BYTES_MAX], vec![7; KEY_BYTES_MAX + 1]);
    users.begin_write(&longest).await.unwrap().insert(1);
    assert_eq!(users.get(&longest), Some(1));
    let (len, max) = (KEY_BYTES_MAX + 1, KEY_BYTES_MAX);
    let refused = PublishError::KeyTooLong { len, max };
    assert_eq!(users.begin_write(&longer).await.unwrap_err(), refused);
    assert_eq!(users.invalidate_keys([&longest, &longer]).await, Err(refused));
    assert_eq!(users.get(&longest), Some(1));
    let loaded = users.get_or_load(&longer, async || Ok::<_, Infallible>(1)).await;
    assert_eq!(loaded, Err(LoadError::Key(KeyTooLong { len, max })));
    assert_eq!(users.invalidate(&longer).local(), Err(PublishError::KeyTooLong { len, max }));
    assert!(users.get(&longer).is_none() && !users.reserve(&longer).fill(1));
    assert_eq!(bench.published().len(), 1);
}

#[test]
fn without_a_queue_writes_apply_here_only() {
    let bench = Bench::standalone();
    let users = bench.cache("users");
    for key in ["ann", "bob"] {
        assert_eq!(users.begin_write(key).try_now().unwrap().insert(1), Written::Stored);
    }
    users.invalidate("ann").blocking().unwrap();
    assert_eq!((users.get("ann"), users.get("bob")), (None, Some(1)));
}

#[test]
fn a_write_that_outlives_the_last_handle_ends_in_the_cache_that_its_name_has() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    let write = users.begin_write("ann").try_now().unwrap();
    drop(users);
    let users = bench.cache("users");
    assert!(users.reserve("ann").fill(1));
    assert_eq!((write.insert(2), users.get("ann")), (Written::Stored, Some(2)));
}

/// A key whose `as_ref` panics once a shared budget of calls is used up.
struct Touchy<'a>(&'a str, &'a AtomicUsize);

impl AsRef<[u8]> for Touchy<'_> {
    fn as_ref(&self) -> &[u8] {
        assert!(self.1.fetch_sub(1, SeqCst) > 0, "intentional panic: call budget exhausted");
        self.0.as_bytes()
    }
}

#[test]
fn a_key_that_panics_when_it_is_read_changes_nothing_here_that_others_do_not_hear_of() {
    let bench = Bench::with_queue(8);
    let users = bench.cache("users");
    for patience in 1.. {
        assert!(users.reserve("ann").fill(1) && users.reserve("bob").fill(2));
        let left = AtomicUsize::new(patience);
        let invalidate =
            || users.invalidate_keys([Touchy("ann", &left), Touchy("bob", &left)]).try_now();
        let outcome = catch_unwind(AssertUnwindSafe(invalidate));
        let gone =
            [users.get("ann"), users.get("bob")].iter().filter(|value| value.is_none()).count();
        assert_eq!(gone, bench.published().len());
        if outcome.is_ok() {
            assert_eq!(gone, 2);
            break;
        }
    }
}
