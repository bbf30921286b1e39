//! Circuit breakers, permanent errors and size limits.

use std::time::Duration;

use tokio::time::sleep;
use weft::Raw;

use super::faulty::{Faulty, change, drain, mesh};
use super::{counts, metric};
use crate::{SaveError, Saved, Store as _, StoreError, StoredCache};

#[tokio::test(start_paused = true)]
async fn breaker_failing_puts_block_neither_reads_nor_deletes() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 0);
    users.put("k", "old".into()).await.expect("the store is available");
    for _ in 0..5 {
        users.put("k", "busy".into()).await.expect_err("the store is busy");
    }
    assert!(metric(&mesh, "weft_store_down") > 0.5);
    assert_eq!(users.fetch("k").await.expect("reads work").as_deref(), Some("old"));
    users.delete("k").await.expect("deletes work");
    sleep(Duration::from_secs(2)).await;
    users.fetch("other").await.expect("reads work");
    assert!(metric(&mesh, "weft_store_down") < 0.5, "no put has failed lately");
}

#[tokio::test(start_paused = true)]
async fn breaker_stays_closed_while_one_queued_write_keeps_failing() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 10);
    assert_eq!(users.put("k", "busy".into()).await.expect("the write is queued"), Saved::Owed);
    for _ in 0..100 {
        sleep(Duration::from_millis(1_010)).await;
        assert_eq!(
            users.put("other", "1".into()).await.expect("the store is available"),
            Saved::Stored
        );
    }
    assert!(metric(&mesh, "weft_store_owed_lost_total") < 0.5, "a transient error loses nothing");
}

#[tokio::test(start_paused = true)]
async fn permanent_error_is_neither_retried_nor_queued() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 10);
    let result = users.put("k", "bad".into()).await;
    assert!(matches!(result, Err(SaveError::Store(StoreError::Permanent(_)))), "{result:?}");
    drain(&users).await;
    assert_eq!(store.state().write_attempts, 1);
}

#[tokio::test(start_paused = true)]
async fn permanent_error_discards_only_its_queued_write() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 1_000);
    store.state().is_down = true;
    for number in 0..300 {
        let value = if number == 7 { "bad" } else { "good" };
        users.put(format!("{number}"), value.into()).await.expect("the write is queued");
    }
    store.state().is_down = false;
    drain(&users).await;
    for number in 0..300 {
        let value = users.fetch(format!("{number}")).await.expect("the store is available");
        assert_eq!(value.as_deref(), (number != 7).then_some("good"));
    }
    assert!((metric(&mesh, "weft_store_owed_lost_total") - 1.0).abs() < 0.1);
}

#[tokio::test(start_paused = true)]
async fn permanent_error_in_a_batch_load_fails_only_its_key() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 0);
    let results = users.fetch_many(["good", "bad"]).await;
    assert!(matches!(results[0], Ok(None)), "{results:?}");
    let error = format!("{:?}", results[1]);
    assert!(error.contains("Permanent") && !error.contains("Transient"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn replay_gives_a_slow_write_more_time() {
    let (mesh, store) = (mesh().await, Faulty::default());
    store.state().fences_writes = true;
    store.state().write_latency = Duration::from_secs(20);
    let users = store.cache(&mesh, "users", 10);
    assert_eq!(users.put("k", "1".into()).await.expect("the write is queued"), Saved::Owed);
    drain(&users).await;
    assert_eq!(store.value("k").await.as_deref(), Some("1"));
}

#[tokio::test(start_paused = true)]
async fn warm_up_limit_applies_when_the_store_returns_a_longer_page() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let values = (0..100).map(|number| (format!("{number}"), Some("x".to_owned())));
    store.cache(&mesh, "writer", 0).put_many(values).await.expect("the store is available");
    let users = store.cache(&mesh, "users", 0);
    let warmed_up = users.warm_up().limit(10).run().await.expect("the store is available");
    assert_eq!((warmed_up.read, users.len()), (10, 10));
}

#[tokio::test(start_paused = true)]
async fn large_values_are_read_in_small_pages() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 0);
    for number in 0..20 {
        users
            .put(format!("{number}"), "x".repeat(1_000_000))
            .await
            .expect("the store is available");
    }
    let mut pages = Vec::new();
    users
        .warm_up()
        .progress(|so_far| pages.push(so_far.read))
        .run()
        .await
        .expect("the store is available");
    assert_eq!(pages, [4, 8, 12, 16, 20]);
    assert_eq!(users.compare().run().await.expect("the store is available").entries, 20);
    assert!(store.state().largest_read <= 4 << 20);
}

#[tokio::test(start_paused = true)]
async fn memory_store_limit_counts_only_live_values() {
    let mesh = mesh().await;
    let store = crate::MemoryStore::new(100);
    let users = super::Cache::builder(mesh.cache_builder("users"), store, Raw);
    let users = users.build().expect("a valid cache");
    let is_transient = async |len| match users.put("b", "x".repeat(len)).await {
        Err(SaveError::Store(error)) => error.is_transient(),
        other => panic!("expected the store to be full: {other:?}"),
    };
    users.put_for("a", "x".repeat(90), Duration::from_secs(5)).await.expect("the value fits");
    assert!(is_transient(90).await && !is_transient(100).await);
    sleep(Duration::from_secs(6)).await;
    users.put("b", "x".repeat(90)).await.expect("the first value has expired");
}

#[tokio::test]
async fn cache_keeps_working_after_its_mesh_is_dropped() {
    let mesh = weft::Mesh::builder("shop").bind("127.0.0.1:0".parse().expect("an address"));
    let mesh = mesh.start().await.expect("a free port");
    let other = weft::Mesh::builder("shop").name("other").seed(mesh.status().addr.to_string());
    let other = other.bind("127.0.0.1:0".parse().expect("an address"));
    let other = other.start().await.expect("a free port");
    for mesh in [&mesh, &other] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let store = Faulty::default();
    let caches = [mesh, other].map(|mesh| store.cache(&mesh, "users", 0));
    for (writer, reader, value) in [(0, 1, "1"), (1, 0, "2"), (0, 1, "3")] {
        caches[writer].put("k", value.into()).await.expect("the mesh still runs");
        let is_current =
            async || caches[reader].fetch("k").await.is_ok_and(|it| it == Some(value.into()));
        super::wait_until("the other peer reloads the key", is_current).await;
    }
}

#[tokio::test(start_paused = true)]
async fn errors_as_misses_are_counted_and_never_cached() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = StoredCache::<String>::builder(mesh.cache_builder("users"), store.clone(), Raw);
    let users = users.errors_as_misses().loads(|loads| loads.hard_timeout(Duration::from_secs(1)));
    let (users, strict) = (users.build().unwrap(), store.cache(&mesh, "zones", 0));
    store.write(&[change("ann", "Ann")]).await.unwrap();
    users.fetch("bad").await.expect_err("a permanent error is not an outage");

    store.state().read_latency = Duration::from_secs(5);
    assert_eq!(users.fetch("ann").await.unwrap(), None);
    store.state().read_latency = Duration::ZERO;
    store.state().is_down = true;
    assert_eq!(users.fetch("ann").await.unwrap(), None);
    assert!(matches!(users.fetch_many(["ann", "bob"]).await[..], [Ok(None), Ok(None)]));
    users.fetch_marked("ann").await.expect_err("the error stays available");
    strict.fetch("ann").await.expect_err("the option is off by default");
    assert_eq!((counts(&mesh, ["errors_as_misses"]), users.len()), ([4], 0));

    store.state().is_down = false;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(users.fetch("ann").await.unwrap().as_deref(), Some("Ann"));
}

#[tokio::test(start_paused = true)]
async fn errors_as_misses_prefer_a_stale_value() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = mesh.cache_builder("users").stale_while_revalidate(true);
    let users = StoredCache::builder(users, store.clone(), Raw).errors_as_misses().build().unwrap();
    users.put("ann", "Ann".to_owned()).await.unwrap();
    users.invalidate("ann").soft().await.unwrap();
    store.state().is_down = true;
    assert_eq!(users.fetch("ann").await.unwrap().as_deref(), Some("Ann"));
    assert_eq!(counts(&mesh, ["errors_as_misses"]), [0]);
}
