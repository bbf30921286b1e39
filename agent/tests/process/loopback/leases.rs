//! Cache leases across peers: grant, use, revocation and expiry.

use std::time::Duration;

use weft::{Cache, EntryOptions, Mesh};

use super::{eventually, peer, start_cluster};

/// Fills a key attached to `lease`. Returns `false` if the peer does not know the lease.
fn fill_leased(cache: &Cache<u32>, lease: &str) -> bool {
    cache.reserve("42").fill_with_options(1, &EntryOptions::new().lease(lease))
}

#[tokio::test(flavor = "multi_thread")]
async fn leased_entries_are_removed_on_revocation_or_expiry() {
    let meshes = start_cluster(["a", "b", "c"].map(|name| peer("leases", name))).await;
    let open = |mesh: &Mesh| mesh.cache::<u32>("sessions").unwrap();
    let caches: Vec<Cache<u32>> = meshes.iter().map(open).collect();

    // Long enough that only the revocation can end it.
    caches[0].lease("login").grant(Duration::from_secs(3_600)).await.unwrap();
    assert!(fill_leased(&caches[0], "login"));
    eventually("b learns of the lease", || fill_leased(&caches[1], "login")).await;
    meshes[2].lease("sessions", "login").revoke().await.unwrap();
    eventually("both peers remove the entry", || {
        caches[..2].iter().all(|cache| cache.get("42").is_none())
    })
    .await;

    let short_lease = caches[0].lease("again");
    eventually("b learns of the lease before it expires", || {
        short_lease.grant(Duration::from_secs(2)).try_now().expect("queue has capacity");
        fill_leased(&caches[1], "again")
    })
    .await;
    assert!(meshes[0].leave().await.confirmed);
    eventually("the entry expires with the lease", || caches[1].get("42").is_none()).await;
    let renewal = caches[1].lease("again").keep_alive().await;
    assert_eq!(renewal, Err(weft::PublishError::NoLease), "the lease has expired");
}
