//! Examples that need several regions.

use futures_util::FutureExt as _;
use weft::watch::RecordKind;
use weft::{Gateway, Key, Mesh, MeshBuilder, WatchEvent, WatchFilter, new_key};
use weft_test_support::wait_until_async;

use crate::{ANY_PORT, DEADLINE, peer, places, start};

fn link_key() -> Key {
    Key::from_bytes([7; 32])
}

fn peer_in(region: &str) -> MeshBuilder {
    peer().region(region).separate_regions()
}

/// Starts a region of one peer, whose gateway waits for `eu` to connect.
async fn remote_region(name: &str) -> (Mesh, Gateway) {
    let mesh = start(peer_in(name)).await;
    let gateway = Gateway::builder(&mesh).carry(["users", "prices"]).link("eu", link_key());
    let gateway = gateway.listen(ANY_PORT.parse().expect("an address")).start().await;
    (mesh, gateway.expect("start the gateway"))
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_gateway_forwards_invalidations() {
    let key = new_key().unwrap();
    let (seed, (us, us_gateway)) =
        (start(peer_in("eu").key(key.clone())).await, remote_region("us").await);
    places::set("10.1.0.2:7946", ANY_PORT);
    places::set("10.1.0.1:7946", seed.status().addr);
    places::set("gateway.us.example:7990", us_gateway.addr().unwrap());
    let _running = example!("regions-quick-start")(key, link_key()).await.unwrap();
    let mut watch = us.watch(WatchFilter::namespace("users").key("ann")).await;
    wait_until_async("the invalidation crosses", DEADLINE, async || {
        seed.invalidate("users", "ann").await.unwrap();
        let event = watch.next().now_or_never().flatten();
        matches!(event, Some(WatchEvent::Applied(record)) if record.kind == RecordKind::Key)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_and_the_horizon_cover_two_other_regions() {
    let eu = start(peer_in("eu")).await;
    let remote = [remote_region("us").await, remote_region("ap").await];
    let mut gateway = Gateway::builder(&eu).carry(["users", "prices"]);
    for (name, (_, remote)) in ["us", "ap"].into_iter().zip(&remote) {
        gateway = gateway.link(name, link_key()).dial(name, remote.addr().unwrap().to_string());
    }
    let _gateway = gateway.start().await.unwrap();
    let regions = eu.regions().await.unwrap();
    wait_until_async("both regions are known", DEADLINE, async || regions.names().len() == 2).await;

    let users = example!("regions-bounded-staleness")(&eu).await.unwrap();
    wait_until_async("the cache is fresh enough to serve", DEADLINE, async || {
        users.reserve("dan").fill("Dan".into()) && users.get("dan").is_some()
    })
    .await;

    let copies = remote.each_ref().map(|(mesh, _)| mesh.cache::<String>("users").unwrap());
    for copy in &copies {
        let is_cached = async || copy.reserve("ann").fill("Ann".into());
        wait_until_async("the copy is cached", DEADLINE, is_cached).await;
    }
    example!("regions-waiting-for-other-regions")(&eu, &users).await.unwrap();
    assert!(copies.iter().all(|copy| copy.get("ann").is_none()));
}

#[tokio::test]
async fn namespace_limited_to_regions_opens_in_one_of_them() {
    let eu = start(peer_in("eu")).await;
    let sessions = example!("regions-limiting-values-to-some-regions")(&eu).await.unwrap();
    sessions.set("ann", &"token".to_owned()).await.unwrap();
    assert_eq!(sessions.get("ann").unwrap().as_deref(), Some("token"));
}
