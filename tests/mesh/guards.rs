//! Loads that overlap a guard, and calls that disagree about a key's tags.

use std::future::ready;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use weft::cache::Reservation;
use weft::{Answer, Cache, EntryOptions, Invalidate, Load, Mesh, Write};

use crate::settings::Loading;

const COMMITTED: u8 = 1;
const UNCOMMITTED: u8 = 2;

type Guarding = fn(&Cache<u8>) -> Invalidate<'_>;

/// Every guard that covers `ann`, whose values have the tag `staff` and depend on `team`.
const GUARDS: [Guarding; 7] = [
    |users| users.invalidate("ann"),
    |users| users.invalidate_keys(["cy", "ann"]),
    |users| users.invalidate_tag("staff"),
    |users| users.invalidate("team").cascade(),
    |users| users.invalidate_prefix("an"),
    |users| users.invalidate_pattern("a?n"),
    |users| users.invalidate_all(),
];

async fn users() -> Cache<u8> {
    Mesh::standalone("shop").start().await.unwrap().cache("users").unwrap()
}

fn attachments() -> EntryOptions {
    EntryOptions::new().tag("staff").depends_on("team")
}

async fn read(users: Cache<u8>, query: impl Future<Output = u8>) -> u8 {
    let answer = |row| Ok::<_, ()>(Answer::with_options(row, attachments()));
    users.read_through_with("ann", |_| query.map(answer)).await.unwrap()
}

/// Reads `ann` in a task of its own.
fn request(users: &Cache<u8>, row: u8) -> tokio::task::JoinHandle<u8> {
    tokio::spawn(read(users.clone(), ready(row)))
}

/// Loads the uncommitted row, while another request waits for that load.
async fn read_in_transaction(users: Cache<u8>) {
    let (reply, query) = oneshot::channel();
    let mut load = Box::pin(read(users.clone(), query.map(Result::unwrap)));
    assert_eq!(load.as_mut().now_or_never(), None);
    let other = request(&users, COMMITTED);
    tokio::task::yield_now().await;
    reply.send(UNCOMMITTED).unwrap();
    assert_eq!((load.await, other.await.unwrap()), (UNCOMMITTED, COMMITTED));
}

#[tokio::test]
async fn uncommitted_value_under_a_guard_reaches_no_other_caller() {
    for guarding in GUARDS {
        let users = users().await;
        let guard = guarding(&users).begin().await;
        tokio::spawn(read_in_transaction(users.clone())).await.unwrap();
        for _ in 0..12 {
            read_in_transaction(users.clone()).await;
            users.invalidate("ann").await.unwrap();
        }
        drop(guard.cancel_on_drop());
    }
}

#[tokio::test]
async fn cancelled_guard_removes_only_what_was_loaded_meanwhile() {
    for (index, guarding) in GUARDS.into_iter().enumerate() {
        let users = users().await;
        assert!(users.reserve("annie").fill_with_options(COMMITTED, &attachments()));
        let guard = guarding(&users).begin().await;
        for _ in 0..100 {
            request(&users, UNCOMMITTED).await.unwrap();
        }
        assert_eq!(users.stats().loads, 9, "guard {index}");
        drop(guard.cancel_on_drop());
        assert_eq!(users.get_many(["ann", "annie"]), [None, Some(COMMITTED)]);
    }
}

#[tokio::test]
async fn load_in_flight_at_a_rollback_is_not_stored() {
    for guarding in GUARDS {
        let users = users().await;
        let guard = guarding(&users).begin().await;
        let cache = users.clone();
        let loads = tokio::spawn(async move { [(); 10].map(|()| cache.reserve("ann")) });
        let loads = loads.await.unwrap();
        drop(guard.cancel_on_drop());
        assert_eq!(loads.map(|it| it.fill_with_options(UNCOMMITTED, &attachments())), [false; 10]);
    }
}

#[tokio::test]
async fn load_that_spans_a_cancelled_guard_or_write_is_not_stored() {
    let users = users().await;
    for (index, guarding) in GUARDS.into_iter().enumerate() {
        let load = users.reserve("ann");
        drop(guarding(&users).begin().await.cancel_on_drop());
        assert!(!load.fill_with_options(UNCOMMITTED, &attachments()), "guard {index}");
    }
    let load = users.reserve("ann");
    users.begin_write("ann").await.unwrap().cancel();
    assert!(!load.fill(UNCOMMITTED));
}

#[tokio::test]
async fn load_that_omits_its_tags_does_not_outlive_a_cancelled_tag_guard() {
    let users = users().await;
    let guard = users.invalidate_tag("staff").begin().await;
    let in_flight = users.reserve("bob");
    assert!(users.reserve("ann").fill_with_options(UNCOMMITTED, &EntryOptions::new()));
    drop(guard.cancel_on_drop());
    assert!(!in_flight.fill_with_options(UNCOMMITTED, &EntryOptions::new()));
    assert_eq!(users.get("ann"), None);
}

#[tokio::test]
async fn plain_load_in_the_task_of_a_tag_guard_is_not_stored() {
    use Loading::{GetOrLoad, GetOrLoadStale, ReadThrough, Reservation};
    for plain in [ReadThrough, GetOrLoad, GetOrLoadStale, Reservation] {
        let users = users().await;
        let guard = users.invalidate_tag("staff").begin().await;
        assert_eq!(plain.load(&users, "ann", ready(UNCOMMITTED)).await, Ok(UNCOMMITTED));
        assert_eq!(users.get("ann"), None, "{plain:?}");
        drop(guard.cancel_on_drop());
    }
}

/// Loads `ann` without tags, and begins to load `bob`, in a task of its own.
async fn load_plainly(users: &Cache<u8>, plain: Loading) -> Reservation<u8> {
    let users = users.clone();
    let load = async move {
        assert_eq!(plain.load(&users, "ann", ready(UNCOMMITTED)).await, Ok(UNCOMMITTED));
        users.reserve("bob")
    };
    tokio::spawn(load).await.unwrap()
}

#[tokio::test]
async fn plain_load_in_another_task_does_not_outlive_a_failed_tag_guard() {
    use Loading::{GetOrLoad, GetOrLoadStale, ReadThrough, Reservation};
    let failures: [fn(Invalidate<'_>); 2] =
        [|guard| drop(guard.cancel_on_drop()), |guard| drop(guard)];
    for plain in [ReadThrough, GetOrLoad, GetOrLoadStale, Reservation] {
        for fail in failures {
            let users = users().await;
            assert!(users.reserve("cy").fill(COMMITTED));
            let earlier = users.reserve("di");
            let guard = users.invalidate_tag("staff").begin().await;
            let in_flight = load_plainly(&users, plain).await;
            fail(guard);
            assert!(!in_flight.fill(UNCOMMITTED), "{plain:?}");
            assert!(earlier.fill(COMMITTED));
            assert_eq!(users.get_many(["ann", "cy"]), [None, Some(COMMITTED)], "{plain:?}");
        }
    }
}

#[tokio::test]
async fn plain_load_in_another_task_does_not_outlive_a_failed_cascade() {
    let failures: [fn(Write<u8>); 2] = [Write::cancel, drop];
    for fail in failures {
        let users = users().await;
        let write = users.begin_write("team").await.unwrap().cascade();
        let in_flight = load_plainly(&users, Loading::ReadThrough).await;
        fail(write);
        assert!(!in_flight.fill(UNCOMMITTED));
        assert_eq!(users.get("ann"), None);
    }
}

#[tokio::test]
async fn caller_after_a_rollback_gets_no_plain_load_from_before_it() {
    let users = users().await;
    let guard = users.invalidate_tag("staff").begin().await;
    let (reply, query) = oneshot::channel();
    let read = |query: BoxFuture<'static, u8>| {
        let users = users.clone();
        tokio::spawn(async move { Loading::ReadThrough.load(&users, "ann", query).await })
    };
    let in_transaction = read(query.map(Result::unwrap).boxed());
    tokio::task::yield_now().await;
    drop(guard.cancel_on_drop());
    let other = read(ready(COMMITTED).boxed());
    tokio::task::yield_now().await;
    reply.send(UNCOMMITTED).unwrap();
    assert_eq!(in_transaction.await.unwrap(), Ok(UNCOMMITTED));
    assert_eq!(other.await.unwrap(), Ok(COMMITTED));
}

#[tokio::test]
async fn committed_tag_guard_and_cascade_keep_plain_loads() {
    let users = users().await;
    let guard = users.invalidate_tag("staff").begin().await;
    let write = users.begin_write("team").await.unwrap().cascade();
    let cache = users.clone();
    let load = async move { (cache.reserve("ann").fill(COMMITTED), cache.reserve("bob")) };
    let (is_stored, in_flight) = tokio::spawn(load).await.unwrap();
    guard.await.unwrap();
    write.invalidate();
    assert!(is_stored && in_flight.fill(COMMITTED));
    assert_eq!(users.get("ann"), Some(COMMITTED));
}

#[tokio::test]
async fn tag_guard_costs_other_keys_nothing() {
    let users = users().await;
    let guard = users.invalidate_tag("guests").begin().await;
    assert_eq!(read(users.clone(), ready(COMMITTED)).await, COMMITTED);
    let in_flight = users.reserve("bob");
    drop(guard.cancel_on_drop());
    assert!(in_flight.fill_with_options(COMMITTED, &attachments()));
    assert_eq!(users.get("ann"), Some(COMMITTED));
}

#[tokio::test]
async fn cancelled_guard_covers_a_cache_that_was_opened_meanwhile() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let guard = mesh.invalidate_tag("users", "staff").begin().await;
    let users = mesh.cache::<u8>("users").unwrap();
    read(users.clone(), ready(UNCOMMITTED)).await;
    drop(guard.cancel_on_drop());
    assert_eq!(users.get("ann"), None);
}

#[tokio::test]
async fn call_that_names_a_tag_reloads_a_plain_value_once() {
    use Loading::{GetOrLoad, GetOrLoadStale, ReadThrough, Reservation};
    for plain in [ReadThrough, GetOrLoad, GetOrLoadStale, Reservation] {
        let users = users().await;
        assert_eq!(plain.load(&users, "ann", ready(1)).await, Ok(1));
        assert_eq!(read(users.clone(), ready(2)).await, 2, "{plain:?}");
        assert_eq!(read(users.clone(), ready(3)).await, 2);
        users.invalidate_tag("staff").await.unwrap();
        assert_eq!(plain.load(&users, "ann", ready(4)).await, Ok(4));
    }
}

#[tokio::test]
async fn call_that_names_a_tag_does_not_join_a_plain_load() {
    let users = users().await;
    let (reply, query) = oneshot::channel();
    let mut plain = Box::pin(Loading::ReadThrough.load(&users, "ann", query.map(Result::unwrap)));
    assert_eq!(plain.as_mut().now_or_never(), None);
    assert_eq!(read(users.clone(), ready(2)).now_or_never(), Some(2));
    reply.send(1).unwrap();
    assert_eq!(plain.await, Ok(1));
    users.invalidate_tag("staff").await.unwrap();
    assert_eq!(read(users, ready(3)).await, 3);
}

#[tokio::test]
async fn loading_cache_keeps_a_warm_up_until_it_uses_tags() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let loader = async |_: Load<u8>| std::io::Result::Ok(2);
    let users = mesh.cache_builder::<u8>("users").loader(loader).build().unwrap();
    assert!(users.reserve("ann").fill(1));
    assert_eq!(users.fetch("ann").await.unwrap(), 1);
    users.invalidate_tag("staff").await.unwrap();
    assert_eq!(users.fetch("ann").await.unwrap(), 2);
}
