//! Store-backed caches with `repeat_after`, and the intents of their writes.

use super::*;

#[tokio::test]
async fn write_is_announced_before_the_store_changes_and_warm_up_outlasts_the_first_clear() {
    let mesh = Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into());
    let (mesh, store) = (mesh.start().await.expect("a free port"), Handle::default());
    let users = mesh.cache_builder("users").repeat_after(Duration::from_millis(100));
    let users: Cache = StoredCache::builder(users, store.clone(), Raw).build().expect("a cache");
    store.0.set("bob", Some("Bob")).await;
    assert_eq!(users.warm_up().run().await.expect("the store is up").cached, 1);

    let _other = join(&mesh).await;
    store.0.is_blocked.store(true, SeqCst);
    let before = mesh.token().await.expect("a token");
    let announced = async {
        wait_until("a record is published", async || mesh.token().await != Ok(before.clone()))
            .await;
        assert_eq!(store.0.value("ann").await, None);
        store.0.unblock.notify_one();
    };
    let (saved, ()) = tokio::join!(users.put("ann", "Ann".to_owned()), announced);
    assert_eq!(saved.expect("the store is up"), Saved::Stored);
    wait_until("the write is repeated", async || users.get("ann").is_none()).await;
    assert_eq!(users.get("bob"), Some(Some("Bob".to_owned())));
}
