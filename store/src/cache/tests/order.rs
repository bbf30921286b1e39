//! One process's writes to a key reach the store in order.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Cache;
use super::faulty::{Faulty, change, drain, mesh};
use crate::Saved;

const SECOND: Duration = Duration::from_secs(1);

/// Runs `later` while an earlier write is held, and releases that write a second later.
async fn overtake<T>(store: &Faulty, later: impl Future<Output = T>) -> T {
    let release = async {
        sleep(SECOND).await;
        store.release();
    };
    tokio::join!(later, release).0
}

async fn assert_final(store: &Faulty, cache: &Cache, expected: Option<&str>) {
    drain(cache).await;
    assert_eq!(store.value("k").await.as_deref(), expected);
    assert_eq!(cache.fetch("k").await.expect("the store is available").as_deref(), expected);
}

#[tokio::test(start_paused = true)]
async fn order_abandoned_write_precedes_every_kind_of_later_write() {
    let cases = (0..4).flat_map(|kind| [(kind, 0), (kind, 10)]);
    for ((kind, queue), is_cancelled) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let (mesh, store) = (mesh().await, Faulty::default());
        let users = store.cache(&mesh, "users", queue);
        let first = users.put_many([("j", None), ("k", Some("held".to_owned()))]);
        let first = timeout(if is_cancelled { SECOND } else { 9 * SECOND }, first).await;
        assert!(!matches!(first, Ok(Ok(Saved::Stored))));
        let (clone, new) = (users.clone(), "new".to_owned());
        let later = async {
            match kind {
                0 => clone.delete("k").await,
                1 => clone.put("k", new).await,
                2 => clone.put_for("k", new, 9_999 * SECOND).await,
                _ => clone.put_many([("k", Some(new)), ("l", None)]).await,
            }
        };
        overtake(&store, later).await.expect("the earlier write ends in time");
        assert_final(&store, &users, (kind > 0).then_some("new")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn order_hung_write_blocks_only_writes_of_its_key() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 0);
    users.put("k", "held".into()).await.expect_err("the write times out");
    for _ in 0..10 {
        let error = users.put("k", "new".into()).await.expect_err("the write must not overtake");
        assert!(error.to_string().contains("still pending"), "{error}");
    }
    users.put("other", "1".into()).await.expect("another key");
    assert_eq!(users.fetch("k").await.expect("reads work"), None);
    store.release();
    assert_final(&store, &users, Some("held")).await;
}

#[tokio::test(start_paused = true)]
async fn order_hung_write_is_cancelled_if_the_store_fences() {
    let (mesh, store) = (mesh().await, Faulty::default());
    store.state().fences_writes = true;
    let users = store.cache(&mesh, "users", 0);
    users.put("k", "held".into()).await.expect_err("the write times out");
    assert_eq!(users.put("k", "new".into()).await.expect("the key is free"), Saved::Stored);
    store.release();
    assert_final(&store, &users, Some("new")).await;
}

#[tokio::test(start_paused = true)]
async fn order_write_that_fails_last_does_not_replace_a_newer_queued_one() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 10);
    // Three attempts take longer than the second write waits for its turn.
    store.state().write_latency = 3 * SECOND / 2;
    let (first, second) = tokio::join!(users.put("k", "busy".into()), users.put("k", "new".into()));
    assert_eq!(first.expect("the write is queued"), Saved::Owed);
    second.expect("the write is queued");
    assert_final(&store, &users, Some("new")).await;
}

#[tokio::test(start_paused = true)]
async fn order_hung_replay_is_not_overtaken_and_blocks_no_other_key() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 10);
    store.state().is_down = true;
    users.put("k", "held".into()).await.expect("the write is queued");
    store.state().is_down = false;
    sleep(5 * SECOND).await;
    users.put("k", "new".into()).await.expect("the write is queued");
    store.state().is_down = true;
    users.put("other", "1".into()).await.expect("the write is queued");
    store.state().is_down = false;
    sleep(200 * SECOND).await;
    assert_eq!(store.value("other").await.as_deref(), Some("1"));
    store.release();
    assert_final(&store, &users, Some("new")).await;
}

#[tokio::test(start_paused = true)]
async fn order_replaced_write_in_flight_is_not_overtaken() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 1);
    users.put("k", "held".into()).await.expect("the write is queued");
    store.state().is_down = true;
    users.put("other", "1".into()).await.expect_err("the queue is full");
    store.state().is_down = false;
    overtake(&store, users.put("k", "new".into())).await.expect("the write is stored or queued");
    assert_final(&store, &users, Some("new")).await;
}

#[tokio::test(start_paused = true)]
async fn order_rebuilt_cache_waits_for_its_predecessors_queue() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let old = store.cache(&mesh, "users", 10);
    store.state().is_down = true;
    old.put("k", "old".into()).await.expect("the write is queued");
    sleep(SECOND / 2).await;
    drop(old);
    store.state().is_down = false;
    let users = store.cache(&mesh, "users", 10);
    users.put("k", "new".into()).await.expect("the write is stored or queued");
    assert_final(&store, &users, Some("new")).await;
}

#[tokio::test(start_paused = true)]
async fn order_is_shared_by_caches_of_one_scope_only() {
    let (mesh, store) = (mesh().await, Faulty::default());
    store.state().scope = Some("order test".into());
    let [users, admins] = ["users", "admins"].map(|name| store.cache(&mesh, name, 0));
    users.put("k", "held".into()).await.expect_err("the write times out");
    let unrelated = Faulty::default().cache(&mesh, "orders", 0);
    unrelated.put("k", "1".into()).await.expect("another store");
    overtake(&store, admins.put("k", "new".into())).await.expect("the earlier write ends");
    assert_final(&store, &users, Some("new")).await;
}

#[tokio::test(start_paused = true)]
async fn order_busy_keys_neither_time_out_nor_deadlock() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 0);
    store.state().write_latency = SECOND / 2;
    let mut writes = JoinSet::new();
    for number in 0..50 {
        let (users, keys) = (users.clone(), if number % 2 == 0 { ["j", "k"] } else { ["k", "j"] });
        let values = keys.map(|key| (key, Some(format!("{number}"))));
        writes.spawn(async move { users.put_many(values).await });
    }
    assert!(writes.join_all().await.iter().all(Result::is_ok));
    assert_final(&store, &users, Some("49")).await;
}

#[tokio::test(start_paused = true)]
async fn doubt_is_invalidated_after_the_store_has_settled() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 0);
    store.state().delayed = Some(change("k", "busy"));
    users.put("k", "busy".into()).await.expect_err("the write fails transiently");
    sleep(5 * SECOND).await;
    assert_eq!(users.fetch("k").await.expect("the store is available"), None);
    assert_final(&store, &users, Some("busy")).await;
}
