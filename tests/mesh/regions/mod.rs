//! Regions that are separate meshes, connected by gateways.

use std::time::Duration;

use weft::region::{GatewayBuilder, KnownRegion};
use weft::{Gateway, Mesh, MeshBuilder, Stage, WatchEvent, WatchFilter};
use weft_proto::limits::LOG_BYTES_MIN;

use self::setup::*;
use crate::virtual_time::*;

mod multi_hop;
mod operations;
mod progress_reports;
mod replicated;
mod residency;
mod setup;
mod sites;
mod topologies;
mod traffic;

/// How long a new gateway cannot take over from another one, because wall clocks may differ by that
/// much.
const GATEWAY_WARMUP: Duration = Duration::from_secs(12);

async fn forwarded_namespace_mismatch_is_reported() {
    let (eu, us) = (region("eu").await, region("us").await);
    let us_gateway = listening_gateway(&us.meshes[0], "eu").await;
    let eu_gateway = Gateway::builder(&eu.meshes[0]).carry(["users", "local"]).link("us", key());
    let addr = us_gateway.addr().expect("gateway is listening").to_string();
    let eu_gateway = eu_gateway.dial("us", addr).start().await.expect("start the gateway");
    eventually("both gateways report the mismatch", || {
        [&eu_gateway, &us_gateway].iter().all(|gateway| gateway.status().regions[0].carries_others)
    })
    .await;
    assert!(format!("{:?}", us.meshes[0].health()).contains("the same --carry"));
    let eu_regions = eu.meshes[0].regions().await.expect("open regions");
    let result =
        eu_regions.wait(Stage::Imported).in_regions(["us"]).timeout(Duration::from_secs(1)).await;
    assert!(result.is_err(), "no progress is reported while the namespaces differ");
    assert_eq!(us_gateway.status().regions[0].age, None);

    let sibling = dialing_gateway(&eu.meshes[1], "us", &[]).await;
    eventually("gateways of one region also report a mismatch", || {
        eu_gateway.status().unlike == ["eu-1"] && sibling.status().unlike == ["eu-0"]
    })
    .await;
}

async fn link_outage_shows_growing_lag_and_a_reason() {
    let (eu, us) = (region("eu").await, region("us").await);
    let us_gateway = listening_gateway(&us.meshes[0], "eu").await;
    let eu_gateway = dialing_gateway(&eu.meshes[0], "us", std::slice::from_ref(&us_gateway)).await;
    eventually("the lag is known", || eu_gateway.status().regions[0].age.is_some()).await;
    drop(us_gateway);
    eventually("the lag grows and a reason is reported", || {
        let status = &eu_gateway.status().regions[0];
        let is_late = status.age.is_some_and(|age| age > Duration::from_secs(3));
        is_late && status.connections == 0 && status.trouble.is_some()
    })
    .await;
}

async fn records_evicted_from_the_log_during_an_outage_cause_a_flush() {
    let eu = region_with("eu", |builder| builder.log_bytes(LOG_BYTES_MIN)).await;
    let us = region("us").await;
    let us_gateway = listening_gateway(&us.meshes[0], "eu").await;
    let eu_gateway = dialing_gateway(&eu.meshes[0], "us", std::slice::from_ref(&us_gateway)).await;
    eventually("the initial flush is done", || us_gateway.status().cleared > 0).await;
    assert_propagates(&eu, &us, 1).await;
    drop(eu_gateway);
    eventually("the link is down", || us_gateway.status().regions[0].connections == 0).await;

    let before = us_gateway.status().cleared;
    let on_gateway = us.meshes[0].cache::<u64>("users").unwrap();
    us.users.lease("login").grant(Duration::from_secs(3_600)).await.unwrap();
    let leased = weft::EntryOptions::new().lease("login");
    let has_lease =
        || [&us.users, &on_gateway].map(|it| it.reserve("s").fill_with_options(1, &leased));
    eventually("the lease is granted", || has_lease() == [true; 2]).await;
    eu.users.lease("login").revoke().await.unwrap();
    assert!(us.users.reserve("ann").fill(1));
    eu.users.invalidate("ann").await.expect("published");
    // Many times the log's capacity.
    for key in 0..LOG_BYTES_MIN as u64 {
        eu.users.invalidate(key.to_le_bytes()).await.expect("published");
    }
    assert_eq!(us.users.get("ann"), Some(1), "nothing crosses without a link");
    let _eu_gateway = dialing_gateway(&eu.meshes[1], "us", std::slice::from_ref(&us_gateway)).await;
    eventually("the key is flushed", || us.users.get("ann").is_none()).await;
    assert!(us_gateway.status().cleared > before);
    assert_eq!(has_lease(), [false; 2], "the lost records included a revocation");
}

/// Starts two linked regions with three peers and one gateway each.
async fn linked_regions() -> ((Region, Gateway), (Region, Gateway)) {
    let (eu, us) = (region("eu").await, region("us").await);
    let [eu_gateway, us_gateway] = link_and_flush(&eu.meshes[0], &us.meshes[0], &["users"]).await;
    ((eu, eu_gateway), (us, us_gateway))
}

async fn cross_region_horizon_bounds_staleness() {
    let ((_eu, eu_gateway), (us, us_gateway)) = linked_regions().await;
    let regions = us.meshes[2].regions().await.expect("open regions");
    let horizon = regions.horizon(["eu"]).expect("a region's name");
    assert_eq!(horizon.age(), None, "unknown before the first query");
    eventually("the horizon is fresh", || {
        horizon.age().is_some_and(|age| age < Duration::from_secs(2))
    })
    .await;
    assert!(us_gateway.status().regions[0].age.is_some(), "the gateway also knows the lag");
    let on_gateway = us.meshes[0].regions().await.expect("open on the gateway");
    let on_gateway = on_gateway.horizon(["eu"]).expect("a region's name");
    eventually("the gateway's own horizon is known", || on_gateway.age().is_some()).await;
    let unknown = regions.horizon(["eu", "ap"]).expect("names");

    let bound = Duration::from_secs(3);
    let builder = us.meshes[2].cache_builder::<u64>("prices").max_staleness_across(&horizon, bound);
    let prices = builder.build().expect("a cache");
    assert!(prices.reserve("ann").fill(1));
    eventually("the entry is served beyond the bound", || {
        prices.with("ann", |entry| entry.age()).flatten().is_some_and(|age| age > bound)
    })
    .await;
    drop(eu_gateway);
    eventually("the entry misses once the horizon is stale", || prices.get("ann").is_none()).await;
    assert!(horizon.age().is_some_and(|age| age > Duration::from_secs(2)));
    assert_eq!(unknown.age(), None, "one of the regions is unknown");
}

async fn consistency_token_gives_read_your_writes_across_regions() {
    let ((eu, _eu_gateway), (us, _us_gateway)) = linked_regions().await;
    let regions = us.meshes[2].regions().await.expect("open regions");
    for key in 0..50_u64 {
        assert!(us.users.reserve(key.to_le_bytes()).fill(key));
        eu.users.invalidate(key.to_le_bytes()).await.expect("published");
        let token = eu.meshes[2].token().await.expect("a token");
        assert_eq!(token.region(), Some("eu"));
        // Round-trip it through text, as a cookie would.
        let token = token.to_string().parse().expect("a valid token");
        let token = regions.arrived_here(&token, TIMEOUT).await.expect("the token arrives");
        assert_eq!(token.region(), Some("us"));
        let found = us.users.get_at_least(key.to_le_bytes(), &token, TIMEOUT).await;
        assert_eq!(found, Ok(None), "{key}");
    }
    let own = us.meshes[1].token().await.expect("a token");
    assert_eq!(regions.arrived_here(&own, Duration::ZERO).await.as_ref(), Ok(&own));
}

async fn paused_import_resumes_without_a_flush() {
    let ((eu, _eu_gateway), (us, us_gateway)) = linked_regions().await;
    let [eu_regions, us_regions] = [&eu, &us].map(|region| region.meshes[2].regions());
    let (eu_regions, us_regions) =
        (eu_regions.await.expect("open regions"), us_regions.await.expect("open regions"));
    assert_propagates(&eu, &us, 1).await;
    eu.users.invalidate("ann").await.expect("published");
    eu_regions
        .wait(Stage::Imported)
        .in_regions(["us"])
        .timeout(TIMEOUT)
        .await
        .expect("the stage is reached");

    us_regions.pause("eu", true).await.expect("open regions");
    eventually("the import stops", || !us_gateway.status().regions[0].imports).await;
    let known = us_regions.list().await;
    assert_eq!((known.len(), known[0].gateways, known[0].is_paused), (1, 1, true));
    for name in ["ann", "kept"] {
        assert!(us.users.reserve(name).fill(1));
    }
    eu.users.invalidate("ann").await.expect("published");
    assert!(
        eu_regions
            .wait(Stage::Imported)
            .in_regions(["us"])
            .timeout(Duration::from_millis(300))
            .await
            .is_err()
    );
    assert_eq!(us.users.get("ann"), Some(1));
    us_regions.pause("eu", false).await.expect("open regions");
    eu_regions
        .wait(Stage::Imported)
        .in_regions(["us"])
        .timeout(TIMEOUT)
        .await
        .expect("the stage is reached");
    eventually("the key is invalidated", || us.users.get("ann").is_none()).await;
    assert_eq!(us.users.get("kept"), Some(1));
}

async fn wait_for_warning(mesh: &Mesh, text: &str) {
    eventually(text, || mesh.status().warnings.iter().any(|warning| warning.contains(text))).await;
}

/// Links `eu` and `us` for these namespaces, and returns their gateways in that order.
async fn link(eu: &Mesh, us: &Mesh, namespaces: &[&str]) -> [Gateway; 2] {
    let builder =
        |mesh, other| Gateway::builder(mesh).carry(namespaces.iter().copied()).link(other, key());
    let us_gateway = builder(us, "eu").listen(ANY_PORT).start().await.expect("a free port");
    let addr = us_gateway.addr().expect("gateway is listening").to_string();
    let eu_gateway = builder(eu, "us").dial("us", addr).start().await.expect("start the gateway");
    [eu_gateway, us_gateway]
}

/// Like [`link`], but waits until both sides have done the initial flush.
async fn link_and_flush(eu: &Mesh, us: &Mesh, namespaces: &[&str]) -> [Gateway; 2] {
    let gateways = link(eu, us, namespaces).await;
    let has_flushed = |gateway: &Gateway| gateway.status().cleared > 0;
    eventually("both sides have done the initial flush", || gateways.iter().all(has_flushed)).await;
    gateways
}

/// Waits until `region` receives the records of `other` through `via`.
async fn wait_for_route(region: &Region, other: &str, via: &str) {
    let condition = |known: &KnownRegion| known.via.as_deref() == Some(via) && known.age.is_some();
    wait_for_region(region, other, condition).await;
}

async fn source_lag_repeats_imported_invalidations() {
    const LAG: Duration = Duration::from_millis(1_500);
    let (eu, us) = (region("eu").await, region("us").await);
    let gateway = Gateway::builder(&us.meshes[0]).carry(["users"]).link("eu", key());
    let us_gateway = gateway.listen(ANY_PORT).source_lag(LAG).start().await.expect("a free port");
    let eu_gateway = dialing_gateway(&eu.meshes[0], "us", std::slice::from_ref(&us_gateway)).await;
    eventually("the initial flush is done", || us_gateway.status().cleared > 0).await;
    assert_propagates(&eu, &us, 1).await;
    // A reader misses, and loads the old value from a lagging database replica.
    assert!(us.users.reserve(1_u64.to_le_bytes()).fill(1));
    assert_eq!(us.users.get(1_u64.to_le_bytes()), Some(1));
    drop(eu_gateway);
    eventually("the invalidation is repeated even without the link", || {
        us.users.get(1_u64.to_le_bytes()).is_none()
    })
    .await;
}

async fn targeted_repeated_and_paused_invalidations_do_not_pass_the_hub() {
    const LAG: Duration = Duration::from_millis(500);
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let hub_gateway = Gateway::builder(&hub.meshes[0]).carry(["users", "prices"]).link("eu", key());
    let hub_gateway = hub_gateway.link("us", key()).listen(ANY_PORT).source_lag(LAG).start().await;
    let hub_gateway = hub_gateway.expect("a free port");
    let _eu = gateway(&eu.meshes[0], &[("hub", hub_gateway.addr())]).await;
    let _us = gateway(&us.meshes[0], &[("hub", hub_gateway.addr())]).await;
    wait_for_route(&us, "eu", "hub").await;
    assert_propagates(&eu, &us, 1).await;

    assert!(hub.users.reserve("ann").fill(1) && us.users.reserve("ann").fill(1));
    eu.users.invalidate("ann").only_regions(["hub"]).await.expect("published");
    eventually("the hub applies it", || hub.users.get("ann").is_none()).await;
    wait_for_catch_up(&hub, &us).await;
    assert_eq!(us.users.get("ann"), Some(1), "regions behind the hub do not apply it");

    // The hub repeats the invalidation after its source lag. The repeat stays local, because other
    // regions have their own sources.
    let bob = || WatchFilter::namespace("users").key("bob");
    let (mut hub_watch, mut us_watch) =
        tokio::join!(hub.meshes[2].watch(bob()), us.meshes[2].watch(bob()));
    eu.users.invalidate("bob").await.expect("published");
    assert!(matches!(hub_watch.next().await, Some(WatchEvent::Applied(_))));
    assert!(matches!(us_watch.next().await, Some(WatchEvent::Applied(_))));
    assert!(us.users.reserve("bob").fill(1));
    assert!(matches!(hub_watch.next().await, Some(WatchEvent::Applied(_))));
    wait_for_catch_up(&hub, &us).await;
    assert_eq!(us.users.get("bob"), Some(1));

    // Pausing a region also blocks its records when they arrive through a third one.
    let regions = us.meshes[2].regions().await.expect("open regions");
    regions.pause("eu", true).await.expect("open regions");
    let deadline = now() + TIMEOUT;
    for key in 10.. {
        assert!(now() < deadline, "records still arrive through the hub");
        assert!(hub.users.reserve("bob").fill(1));
        let _ = us.users.reserve("bob").fill(1);
        eu.users.invalidate("bob").await.expect("published");
        eventually("the hub applies it", || hub.users.get("bob").is_none()).await;
        assert_propagates(&hub, &us, key).await;
        if us.users.get("bob").is_some() {
            break;
        }
    }
    regions.pause("eu", false).await.expect("open regions");
    eventually("the invalidation arrives after resuming", || us.users.get("bob").is_none()).await;
}

simulated!(
    forwarded_namespace_mismatch_is_reported,
    link_outage_shows_growing_lag_and_a_reason,
    records_evicted_from_the_log_during_an_outage_cause_a_flush,
    cross_region_horizon_bounds_staleness,
    consistency_token_gives_read_your_writes_across_regions,
    paused_import_resumes_without_a_flush,
    source_lag_repeats_imported_invalidations,
    targeted_repeated_and_paused_invalidations_do_not_pass_the_hub,
);
