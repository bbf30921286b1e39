//! Failed writes that changed nothing, and those that only seem to.

use super::faulty::{Faulty, drain, mesh};
use super::*;

const OLD: Option<&str> = Some("old");

fn cached(cache: &Cache, key: &str) -> Option<String> {
    cache.get(key).flatten()
}

#[tokio::test(start_paused = true)]
async fn refusal_by_the_breaker_keeps_the_key() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 0);
    users.put("k", "old".into()).await.expect("the store is available");
    store.state().is_down = true;
    for _ in 0..2 {
        users.put("other", "new".into()).await.expect_err("the store is down");
    }
    let error = users.put("k", "new".into()).await.expect_err("the breaker is open");
    assert!(matches!(error, SaveError::Store(StoreError::Transient(_))), "{error}");
    assert_eq!(cached(&users, "k").as_deref(), OLD);
}

#[tokio::test(start_paused = true)]
async fn refusal_by_the_breaker_is_not_announced() {
    // A blocking task stops the paused clock whenever the test waits for the mesh.
    let stop_clock = || {
        let (guard, dropped) = tokio::sync::oneshot::channel::<()>();
        tokio::task::spawn_blocking(move || dropped.blocking_recv());
        guard
    };
    let guard = stop_clock();
    let mesh = Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into());
    let mesh = mesh.start().await.expect("a free port");
    let users = mesh.cache_builder("users").repeat_after(Duration::from_secs(60));
    let users = Cache::builder(users, MemoryStore::new(100), Raw);
    let users = users.build().expect("a valid cache");
    users.put("k", "x".repeat(90)).await.expect("the value fits");
    drop(guard);
    for _ in 0..2 {
        users.put("j", "x".repeat(90)).await.expect_err("the store is full");
    }
    let _guard = stop_clock();
    let _other = join(&mesh).await;
    let before = mesh.token().await.expect("a token");
    let error = users.put("k", "new".into()).await.expect_err("the breaker is open");
    assert!(error.to_string().contains("circuit breaker"), "{error}");
    assert_eq!(mesh.token().await, Ok(before), "no record is published");
}

#[tokio::test(start_paused = true)]
async fn refusal_behind_a_hung_write_or_by_a_full_queue_keeps_the_key() {
    for queue in [0, 1] {
        let (mesh, store) = (mesh().await, Faulty::default());
        let users = store.cache(&mesh, "users", queue);
        users.put("k", "old".into()).await.expect("the store is available");
        users.put_many([("j", None), ("k", Some("held".into()))]).await.expect_err("it times out");
        assert_eq!(users.put("other", "busy".into()).await.is_ok(), queue > 0);
        // Outlasts the repeats of the write that has timed out.
        sleep(Duration::from_secs(60)).await;
        users.fetch("k").await.expect("reads work");
        users.put("k", "new".into()).await.expect_err("the write is not sent");
        assert_eq!(cached(&users, "k").as_deref(), OLD);
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_by_a_built_in_store_keeps_the_key_for_good() {
    let mesh = mesh().await;
    let users = Cache::builder(mesh.cache_builder("users"), MemoryStore::new(100), Raw);
    let users = users.build().expect("a valid cache");
    users
        .put_many([("k", Some("old".into())), ("j", Some("x".repeat(50)))])
        .await
        .expect("both fit");
    for len in [90, 200] {
        users.put("k", "x".repeat(len)).await.expect_err("the value does not fit");
        drain(&users).await;
        assert_eq!(cached(&users, "k").as_deref(), OLD);
    }
}

/// Reads from its first store, and also copies each write to the second.
struct Mirrored([MemoryStore; 2]);

impl Store for Mirrored {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        self.0[0].get_many(keys).await
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.0[0].write(changes).await?;
        self.0[1].write(changes).await
    }

    async fn scan(&self, prefix: &[u8], from: Option<&[u8]>, n: usize) -> Result<Page, StoreError> {
        self.0[0].scan(prefix, from, n).await
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_inside_a_custom_store_proves_nothing() {
    let mesh = mesh().await;
    let store = Mirrored([MemoryStore::default(), MemoryStore::new(100)]);
    let users = Cache::builder(mesh.cache_builder("users"), store, Raw).build().expect("a cache");
    users
        .put_many([("k", Some("old".into())), ("j", Some("x".repeat(50)))])
        .await
        .expect("both fit");
    // The second store fails first permanently, and then transiently.
    for value in ["x".repeat(200), "x".repeat(90)] {
        users.put("k", value.clone()).await.expect_err("the value does not fit");
        assert_eq!(users.fetch("k").await.expect("reads work"), Some(value));
    }
}
