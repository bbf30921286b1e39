//! Call sites and tests of services that come from other caches.

use std::borrow::Cow;
use std::fmt::Debug;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use weft::{Answer, Cache, LoadError, Mesh};

const SECOND: Duration = Duration::from_secs(1);

/// Spawns every load and write of a type with a lifetime, which must be proven `Send`.
macro_rules! spawn_calls {
    ($type:ty, $value:expr) => {{
        async fn query() -> Result<$type, ()> {
            Ok($value)
        }
        let mesh = Mesh::standalone("shop").start().await.unwrap();
        let cache: Cache<$type> = mesh.cache("values").unwrap();
        let loader = |_| async { query().await.map_err(|()| std::fmt::Error) };
        let loading = mesh.cache_builder::<$type>("values").loader(loader).build().unwrap();
        let calls = tokio::spawn(async move {
            let answer = || async { query().await.map(Answer::from) };
            cache.read_through("a", query).await.unwrap();
            cache.read_through("b", || async { query().await }).await.unwrap();
            cache.read_through_with("c", |_| answer()).await.unwrap();
            cache.get_or_load("d", query).await.unwrap();
            cache.get_or_load_with("e", move |_| answer()).await.unwrap();
            cache.get_or_load_stale("f", query).await.unwrap();
            cache.write_through("g", query).await.unwrap();
            cache.write_through_or_cancel("h", query, |()| true).await.unwrap();
            let write = cache.begin_write("i").await.unwrap();
            write.commit_value(query().await.unwrap()).await.unwrap();
            let group = cache.begin_write_all(["j"]).await.unwrap();
            group.insert([query().await.ok()]);
            loading.fetch("k").await.unwrap();
            loading.fetch_many(["l"]).await.remove(0).unwrap();
            cache.len()
        });
        assert_eq!(calls.await.unwrap(), 12);
    }};
}

#[tokio::test]
async fn values_with_lifetimes_load_in_spawned_tasks() {
    spawn_calls!(Arc<dyn Debug + Send + Sync>, Arc::new(1));
    spawn_calls!(&'static str, "Ada");
    spawn_calls!(Cow<'static, str>, "Ada".into());
}

#[tokio::test(start_paused = true)]
async fn load_timeout_follows_paused_time() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let users = mesh.cache_builder::<()>("users").load_timeout(2 * SECOND).build().unwrap();
    for (seconds, expected) in [(10, Err(LoadError::TimedOut(2 * SECOND))), (1, Ok(()))] {
        let load = async || {
            tokio::time::sleep(seconds * SECOND).await;
            Ok::<_, ()>(())
        };
        assert_eq!(users.read_through("ann", load).await, expected);
    }
}

#[tokio::test]
async fn standalone_mesh_repeats_by_its_clock() {
    let seconds = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&seconds);
    let mesh = Mesh::standalone("shop").clock(move || Duration::from_secs(clock.load(SeqCst)));
    let mesh = mesh.start().await.unwrap();
    let users = mesh.cache_builder::<u8>("users").repeat_after(5 * SECOND);
    let users = users.build().unwrap();
    assert!(users.reserve("bob").fill(1));
    for start in [0, 10] {
        let _watch = (start > 0).then(|| mesh.watch_batches());
        seconds.store(start, SeqCst);
        assert_eq!(users.write_through("ann", || ready(Ok::<_, ()>(2))).await, Ok(2));
        seconds.store(start + 4, SeqCst);
        assert_eq!(users.get("ann"), Some(2));
        seconds.store(start + 7, SeqCst);
        assert_eq!(users.get_many(["ann", "bob"]), [None, Some(1)]);
    }
}
