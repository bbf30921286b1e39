//! Tests of writes and invalidations: local effects, published records and backpressure.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use super::*;

#[test]
fn write_stores_locally_and_publishes_one_record() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let write = users.begin_write("ann").try_now().unwrap();
    assert_eq!(fixture.published(), [], "the source has not changed yet");
    assert_eq!((write.insert(1), users.get("ann")), (Written::Stored, Some(1)));
    assert_eq!(fixture.published(), [fixture.record("ann")]);
    users.invalidate_keys(["bob", "ann"]).try_now().unwrap();
    users.invalidate("ann").blocking().unwrap();
    assert_eq!(users.get("ann"), None);
    assert_eq!(fixture.published(), ["bob", "ann", "ann"].map(|key| fixture.record(key)));
    assert!(users.reserve("bob").fill(3));
    users.invalidate_all().try_now().unwrap();
    assert_eq!(users.get("bob"), None);
    let all = fixture.published().pop().unwrap();
    assert_eq!((all.kind, all.hash, all.text), (RecordKind::Namespace, KeyHash(0), None));
}

#[test]
fn overlapping_writes_store_only_the_first_to_finish() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let [older, newer] = [(); 2].map(|()| users.begin_write("ann").try_now().unwrap());
    assert_eq!((newer.insert(2), users.get("ann")), (Written::Stored, Some(2)));
    assert!(older.is_overtaken());
    assert_eq!((older.insert(1), users.get("ann")), (Written::Overtaken, None));
    assert_eq!(fixture.published(), ["ann", "ann"].map(|key| fixture.record(key)));
}

/// Fills `ann` during a write of it, which takes another thread and a second load.
fn fill_elsewhere(users: &Cache<u8>, value: u8) -> bool {
    let fill = || (0..9).any(|_| users.reserve("ann").fill(value));
    std::thread::scope(|scope| scope.spawn(fill).join().expect("the fill does not panic"))
}

#[test]
fn overtaken_write_only_invalidates() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let write = users.begin_write("ann").try_now().unwrap();
    fixture.apply_remote("users", "ann");
    assert!(fill_elsewhere(&users, 2), "a fill after the invalidation must be stored");
    assert_eq!((write.insert(1), users.get("ann")), (Written::Overtaken, None));
    let write = users.begin_write("ann").try_now().unwrap();
    users.invalidate_tag("staff").local().unwrap();
    let options = EntryOptions::new().tag("staff");
    assert_eq!(write.insert_with_options(1, &options), Written::Overtaken);
    assert_eq!(fixture.published().len(), 2, "overtaken writes must still publish");
}

#[test]
fn dropped_write_invalidates_unless_cancelled() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let begin = || {
        assert!(users.reserve("ann").fill(1));
        users.begin_write("ann").try_now().unwrap()
    };
    begin().cancel();
    assert_eq!((users.get("ann"), fixture.published()), (Some(1), vec![]));
    drop(begin());
    assert_eq!((users.get("ann"), fixture.published()), (None, vec![fixture.record("ann")]));
    let write = begin();
    let panics = catch_unwind(AssertUnwindSafe(|| {
        let _write = write;
        panic!("intentional panic between commit and insert");
    }));
    assert!(panics.is_err());
    assert_eq!((users.get("ann"), fixture.published()), (None, vec![fixture.record("ann")]));
    assert_eq!(fixture.queue().in_use(), 0);
}

#[tokio::test]
async fn write_through_invalidates_and_returns_the_source_error() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let changed = users.write_through("ann", async || Ok::<_, &str>(1)).await;
    assert_eq!((changed, users.get("ann")), (Ok(1), Some(1)));
    let failed = users.write_through("ann", async || Err("time is up")).await;
    assert_eq!((failed, users.get("ann")), (Err(WriteError::Source("time is up")), None));
    assert!(users.reserve("ann").fill(1));
    let cancelled = timeout(Duration::ZERO, users.write_through("ann", pending::<Result<_, ()>>));
    assert!(cancelled.await.is_err());
    assert_eq!((users.get("ann"), fixture.published().len()), (None, 3));
}

#[test]
fn rejected_value_invalidates_on_all_peers() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.builder("users").max_weight(10, |_, &value: &u32| value).build().unwrap();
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
    assert_eq!(fixture.published(), ["ann", "ann"].map(|key| fixture.record(key)));
}

#[test]
fn unfinished_writes_use_at_most_half_of_the_queue() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let begin = || users.begin_write("ann").blocking();
    let leaked: Vec<_> = (0..4).map(|_| begin().unwrap()).collect();
    assert_eq!(
        begin().unwrap_err(),
        PublishError::TooManyWrites { max: 4 },
        "must fail instead of blocking"
    );
    (0..4).for_each(|_| users.invalidate("bob").try_now().unwrap());
    assert_eq!(users.invalidate("bob").try_now(), Err(PublishError::Backpressure));
    assert_eq!(fixture.published().len(), 4);
    drop(leaked);
    assert!(matches!(begin().unwrap().insert(1), Written::Stored));
}

#[tokio::test]
async fn backpressure_waits_asynchronously_for_a_free_slot() {
    let fixture = Fixture::with_queue(1);
    let users = fixture.cache::<u8>("users");
    users.invalidate("ann").await.unwrap();
    // Everything runs on this thread, and no task is spawned.
    let mut blocked = std::pin::pin!(async {
        users.invalidate_keys(["bob", "cat"]).await.unwrap();
        users.begin_write("dan").await.unwrap().insert(1)
    });
    for key in ["ann", "bob", "cat"] {
        assert!(timeout(Duration::ZERO, &mut blocked).await.is_err());
        assert_eq!(fixture.published(), [fixture.record(key)]);
    }
    assert_eq!(timeout(TIMEOUT, blocked).await, Ok(Written::Stored));
}

#[test]
fn write_finished_after_leaving_is_not_stored() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let begin = || users.begin_write("ann").try_now().unwrap();
    let (in_time, late, later) = (begin(), begin(), begin());
    let queue = fixture.queue();
    queue.close();
    assert!(!queue.is_done(false), "the queue must wait for in-flight writes");
    assert_eq!(in_time.insert(1), Written::Stored);
    assert!(!queue.is_done(true), "queued records must be sent first");
    assert_eq!(fixture.published(), [fixture.record("ann")]);
    assert!(queue.is_done(true));
    assert_eq!((late.insert(2), users.get("ann")), (Written::Unpublished, None));
    assert!(fill_elsewhere(&users, 2));
    drop(later);
    assert_eq!((users.get("ann"), fixture.published(), queue.in_use()), (None, vec![], 0));
}

#[test]
fn rejected_call_has_no_effect() {
    let fixture = Fixture::with_queue(2);
    let users = fixture.cache("users");
    assert!(users.reserve("ann").fill(1));
    users.invalidate("bob").try_now().unwrap();
    let load = users.reserve("bob");
    assert_eq!(users.invalidate_keys(["ann", "bob"]).try_now(), Err(PublishError::Backpressure));
    users.invalidate("cat").try_now().unwrap();
    assert_eq!(users.invalidate("ann").try_now(), Err(PublishError::Backpressure));
    assert_eq!(users.invalidate_all().try_now(), Err(PublishError::Backpressure));
    assert_eq!(users.begin_write("ann").try_now().unwrap_err(), PublishError::Backpressure);
    assert_eq!(users.get("ann"), Some(1));
    fixture.queue().close();
    assert_eq!(users.begin_write("ann").blocking().unwrap_err(), PublishError::Closed);
    assert_eq!(users.invalidate("ann").blocking(), Err(PublishError::Closed));
    assert_eq!(users.get("ann"), Some(1));
    assert!(load.fill(2), "a rejected call must not overtake loads");
    assert_eq!(fixture.published(), ["bob", "cat"].map(|key| fixture.record(key)));
}

#[tokio::test]
async fn oversized_keys_are_rejected() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    let (longest, longer) = (vec![7; KEY_BYTES_MAX], vec![7; KEY_BYTES_MAX + 1]);
    users.begin_write(&longest).await.unwrap().insert(1);
    assert_eq!(users.get(&longest), Some(1));
    let (len, max) = (KEY_BYTES_MAX + 1, KEY_BYTES_MAX);
    let error = PublishError::KeyTooLong { len, max };
    assert_eq!(users.begin_write(&longer).await.unwrap_err(), error);
    assert_eq!(users.invalidate_keys([&longest, &longer]).await, Err(error));
    assert_eq!(users.get(&longest), Some(1));
    let loaded = users.get_or_load(&longer, async || Ok::<_, Infallible>(1)).await;
    assert_eq!(loaded, Err(LoadError::Key(KeyTooLong { len, max })));
    assert_eq!(users.invalidate(&longer).local(), Err(PublishError::KeyTooLong { len, max }));
    assert!(users.get(&longer).is_none() && !users.reserve(&longer).fill(1));
    assert_eq!(fixture.published().len(), 1);
}

#[test]
fn standalone_writes_apply_locally() {
    let fixture = Fixture::standalone();
    let users = fixture.cache("users");
    for key in ["ann", "bob"] {
        assert_eq!(users.begin_write(key).try_now().unwrap().insert(1), Written::Stored);
    }
    users.invalidate("ann").blocking().unwrap();
    assert_eq!((users.get("ann"), users.get("bob")), (None, Some(1)));
}

#[test]
fn write_outliving_last_handle_is_visible_after_reopening() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache::<u8>("users");
    let write = users.begin_write("ann").try_now().unwrap();
    drop(users);
    let users = fixture.cache("users");
    assert!(fill_elsewhere(&users, 1));
    assert_eq!((write.insert(2), users.get("ann")), (Written::Stored, Some(2)));
}

/// A key whose `as_ref` panics once a shared budget of calls is used up.
struct PanickingKey<'a>(&'a str, &'a AtomicUsize);

impl AsRef<[u8]> for PanickingKey<'_> {
    fn as_ref(&self) -> &[u8] {
        assert!(self.1.fetch_sub(1, SeqCst) > 0, "intentional panic: call budget exhausted");
        self.0.as_bytes()
    }
}

#[test]
fn panicking_key_never_invalidates_locally_without_publishing() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    for budget in 1.. {
        assert!(users.reserve("ann").fill(1) && users.reserve("bob").fill(2));
        let calls_left = AtomicUsize::new(budget);
        let invalidate = || {
            users
                .invalidate_keys([
                    PanickingKey("ann", &calls_left),
                    PanickingKey("bob", &calls_left),
                ])
                .try_now()
        };
        let outcome = catch_unwind(AssertUnwindSafe(invalidate));
        let removed =
            [users.get("ann"), users.get("bob")].iter().filter(|value| value.is_none()).count();
        assert_eq!(removed, fixture.published().len());
        if outcome.is_ok() {
            assert_eq!(removed, 2);
            break;
        }
    }
}
