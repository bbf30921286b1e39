//! Cluster-wide single-flight loading (`once_per_cluster`).

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use weft::{Answer, EntryOptions, Load, LoadingCache, Mesh, Raw};

use super::{eventually, peer, start, wait_for_membership};

/// The source that all peers load from. Each load waits for a permit before it returns.
#[derive(Clone)]
struct Source {
    text: Arc<Mutex<Result<String, &'static str>>>,
    permits: Arc<Semaphore>,
    /// Index of the peer that made each call.
    callers: Arc<Mutex<Vec<usize>>>,
}

impl Source {
    fn new(text: &str) -> Self {
        let text = Arc::new(Mutex::new(Ok(text.to_owned())));
        Self { text, permits: Arc::new(Semaphore::new(0)), callers: Arc::default() }
    }

    fn set_result(&self, text: Result<&str, &'static str>) {
        *self.text.lock().expect("lock is not poisoned") = text.map(str::to_owned);
    }

    fn callers(&self) -> Vec<usize> {
        self.callers.lock().expect("lock is not poisoned").clone()
    }

    /// Builds the loading cache of peer `number` on top of this source.
    fn cache(&self, mesh: &Mesh, number: usize) -> LoadingCache<String> {
        let source = self.clone();
        let load = move |load: Load<String>| {
            let source = source.clone();
            async move {
                source.callers.lock().expect("lock is not poisoned").push(number);
                source.permits.acquire().await.expect("semaphore is open").forget();
                let text = source
                    .text
                    .lock()
                    .expect("lock is not poisoned")
                    .clone()
                    .map_err(io::Error::other)?;
                let options = EntryOptions::new().ttl(Duration::from_secs(600)).tag(load.key());
                Ok::<_, io::Error>(Answer::with_options(text, options))
            }
        };
        mesh.cache_builder("reports").loader(load).once_per_cluster(Raw).build().expect("a cache")
    }
}

async fn meshes(cluster: &str, count: usize) -> Vec<Mesh> {
    let mut meshes = vec![start(peer(cluster, "0")).await];
    let seed = meshes[0].status().addr.to_string();
    for number in 1..count {
        meshes.push(start(peer(cluster, &number.to_string()).seed(&seed)).await);
    }
    wait_for_membership(&meshes).await;
    meshes
}

#[tokio::test]
async fn thousand_callers_on_ten_peers_share_one_load() {
    let meshes = meshes("once", 10).await;
    let source = Source::new("one");
    let number = 0..meshes.len();
    let caches: Vec<_> = number.map(|number| source.cache(&meshes[number], number)).collect();
    let fetch_everywhere = |key: &'static str| {
        let callers = caches.iter().flat_map(|cache| (0..100).map(|_| cache.fetch(key)));
        join_all(callers)
    };
    for (key, text) in [("a", "one"), ("b", "two"), ("c", "three")] {
        source.set_result(Ok(text));
        source.callers.lock().expect("lock is not poisoned").clear();
        source.permits.add_permits(1);
        let results = fetch_everywhere(key).await;
        assert!(results.iter().all(|value| value.as_ref().is_ok_and(|value| value == text)));
        assert_eq!(source.callers().len(), 1, "{key}");
        assert!(caches.iter().all(|cache| cache.get(key).is_some()), "every peer caches it");
    }
    let loads: Vec<_> = caches.iter().map(|cache| cache.stats()).collect();
    let by_others: u64 = loads.iter().map(|stats| stats.loads_by_others).sum();
    assert_eq!((by_others, loads.iter().map(|stats| stats.loads).sum()), (27, 30));

    // The tag is shared along with the value, and invalidating it causes a fresh load.
    source.set_result(Ok("four"));
    source.permits.add_permits(1);
    meshes[3].invalidate_tag("reports", "a").acked_by_all().await.expect("all peers acknowledge");
    assert!(caches.iter().all(|cache| cache.get("a").is_none()));
    assert!(fetch_everywhere("a").await.into_iter().all(|value| value.expect("loaded") == "four"));
    assert_eq!(source.callers().len(), 2);

    // A failure reaches all callers, and later callers load again.
    source.set_result(Err("the disk is full"));
    source.permits.add_permits(1);
    for failed in fetch_everywhere("d").await {
        let message = failed.expect_err("the load fails").to_string();
        assert!(
            ["the disk is full", "recently failed on another peer"]
                .iter()
                .any(|text| message.contains(text)),
            "{message}"
        );
    }
    assert_eq!(source.callers().len(), 3);

    let long = "x".repeat((1 << 20) - 1_000);
    source.set_result(Ok(&long));
    source.permits.add_permits(1);
    assert!(fetch_everywhere("e").await.into_iter().all(|value| value.expect("loaded") == long));
    assert_eq!(source.callers().len(), 4);
}

#[tokio::test]
async fn another_peer_loads_when_the_loading_peer_is_gone() {
    let mut meshes = meshes("gone", 4).await;
    let source = Source::new("one");
    let number = 0..meshes.len();
    let mut caches: Vec<_> = number.map(|number| source.cache(&meshes[number], number)).collect();
    let spawn_fetches = |caches: &[LoadingCache<String>]| {
        let callers = caches.iter().cloned();
        let fetch = |cache: LoadingCache<String>| async move { cache.fetch("a").await };
        callers.map(fetch).map(tokio::spawn).collect::<Vec<_>>()
    };
    let waiting = spawn_fetches(&caches);
    eventually("the load starts", || !source.callers().is_empty()).await;
    let loading_peer = source.callers()[0];
    drop((caches.remove(loading_peer), meshes.remove(loading_peer)));
    waiting[loading_peer].abort();
    eventually("another peer loads", || source.callers().len() == 2).await;
    assert_ne!(source.callers()[1], loading_peer);
    source.permits.add_permits(2);
    for (_, caller) in waiting.into_iter().enumerate().filter(|&(number, _)| number != loading_peer)
    {
        assert_eq!(caller.await.expect("no panic").expect("loaded"), "one");
    }
    assert_eq!(source.callers().len(), 2);
}

#[tokio::test]
async fn peers_without_a_loader_are_not_waited_for() {
    let meshes = meshes("some", 4).await;
    let source = Source::new("one");
    source.permits.add_permits(1_000);
    let caches = [source.cache(&meshes[0], 0), source.cache(&meshes[1], 1)];
    let fetches = AtomicU64::new(0);
    for key in 0..40_u32 {
        for cache in &caches {
            assert_eq!(cache.fetch(key.to_le_bytes()).await.expect("loaded"), "one");
            fetches.fetch_add(1, SeqCst);
        }
    }
    assert_eq!(source.callers().len(), 40);
    let loads_by = |number: usize| source.callers().iter().filter(|&&by| by == number).count();
    assert!(loads_by(0) > 5 && loads_by(1) > 5, "both peers do some loads");
}
