//! Concurrent writes on several peers that finish in a different order than the source committed
//! them. No cache may end up with an outdated value.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use weft::cache::Written;
use weft::{Cache, Mesh, PublishError};

use super::{catch_up, peer, start_cluster};
use crate::support::TIMEOUT;

#[tokio::test(flavor = "multi_thread")]
async fn delayed_writer_does_not_store_an_outdated_value() {
    let meshes = start_cluster(["a", "b", "c"].map(|name| peer("held-up", name))).await;
    let bounded = |mesh: &Mesh| {
        let builder = mesh.cache_builder::<u32>("users").max_staleness(Duration::from_secs(60));
        builder.build().unwrap()
    };
    let caches: Vec<Cache<u32>> = meshes.iter().map(bounded).collect();
    let delayed = caches[0].begin_write("ann").await.unwrap();
    // The source commits 1 from a, whose response is delayed, and then 2 from b.
    let written = caches[1].write_through("ann", async || Ok::<_, PublishError>(2)).await;
    assert_eq!((written, caches[1].get("ann")), (Ok(2), Some(2)));
    let token = meshes[1].token().await.unwrap();
    catch_up(&meshes[0], &meshes[1]).await;
    assert_eq!(delayed.insert(1), Written::Overtaken);
    assert_eq!(caches[0].get("ann"), None, "the source holds 2");
    assert_eq!(
        caches[0].get_at_least("ann", &token, TIMEOUT).await,
        Ok(None),
        "the source holds 2"
    );
    catch_up(&meshes[1], &meshes[0]).await;
    assert_eq!(caches[1].get("ann"), None, "b cannot tell which commit was last");
}

/// Writes to 16 keys at random. Each commit takes a few milliseconds to return.
async fn write_randomly(cache: Cache<u32>, source: Arc<Vec<AtomicU32>>, mut rng: u32, writes: u32) {
    for _ in 0..writes {
        rng = rng.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let key = rng >> 16 & 15;
        let write = cache.begin_write(key.to_le_bytes()).await.expect("begin the write");
        let value = source[key as usize].fetch_add(1, SeqCst) + 1;
        tokio::time::sleep(Duration::from_micros(u64::from(rng >> 20))).await;
        write.insert(value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_match_the_source_after_concurrent_writes() {
    const WRITERS: u32 = 8;
    const WRITES: u32 = 200;
    let meshes = start_cluster(["a", "b"].map(|name| peer("storm", name))).await;
    let caches: Vec<Cache<u32>> = meshes.iter().map(|mesh| mesh.cache("users").unwrap()).collect();
    let source: Arc<Vec<AtomicU32>> = Arc::new((0..16).map(|_| AtomicU32::new(0)).collect());
    let writers: Vec<_> = (0..2 * WRITERS)
        .map(|number| {
            let cache = caches[(number % 2) as usize].clone();
            tokio::spawn(write_randomly(cache, Arc::clone(&source), number, WRITES))
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
    catch_up(&meshes[0], &meshes[1]).await;
    catch_up(&meshes[1], &meshes[0]).await;
    for (number, value) in (0_u32..).zip(source.iter()) {
        for cache in &caches {
            let cached = cache.get(number.to_le_bytes());
            assert!(
                cached.is_none_or(|cached| cached == value.load(SeqCst)),
                "{number}: {cached:?}"
            );
        }
    }
    let stored: u64 =
        meshes.iter().flat_map(|mesh| mesh.metrics().caches).map(|c| c.1.writes).sum();
    assert!(stored > 0, "no write was ever stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_does_not_wait_for_unfinished_writes() {
    let meshes = start_cluster(["a", "b"].map(|name| peer("leaving", name))).await;
    let cache = meshes[0].cache::<u32>("users").unwrap();
    let unfinished = cache.begin_write("ann").await.unwrap();
    cache.invalidate("bob").await.unwrap();
    let report = meshes[0].leave().await;
    assert!(report.confirmed, "published records are confirmed: {report:?}");
    assert_eq!(report.writes_under_way, 1);
    assert_eq!(unfinished.insert(1), Written::Unpublished);
    assert_eq!(cache.get("ann"), None, "nothing is cached after leaving");
    assert_eq!(cache.begin_write("ann").await.unwrap_err(), PublishError::Closed);
}
