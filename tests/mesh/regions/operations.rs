//! Cross-region operations: scoped writes, and callers that wait for their progress.

use futures_util::FutureExt as _;
use weft::region::{OperationError, Regions};
use weft::{Priority, Raw, Versioned};

use super::*;

/// Timeout for waits that are expected to fail.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

/// Links `eu`, `hub` and `us` in a chain. The hub has one gateway for each neighbour.
async fn chain(eu: Region) -> ([Region; 3], Vec<Gateway>, Regions) {
    let (hub, us) = tokio::join!(region("hub"), region("us"));
    let west = gateway(&hub.meshes[0], &[("eu", None)]).await;
    let east = gateway(&hub.meshes[1], &[("us", None)]).await;
    let first = gateway(&eu.meshes[0], &[("hub", west.addr())]).await;
    let last = gateway(&us.meshes[0], &[("hub", east.addr())]).await;
    wait_for_route(&eu, "us", "hub").await;
    wait_for_route(&us, "eu", "hub").await;
    let regions = eu.meshes[2].regions().await.expect("open regions");
    regions.wait(Stage::Applied).await.expect("the initial flushes are applied");
    ([eu, hub, us], vec![first, west, east, last], regions)
}

async fn writer_waits_for_all_regions_or_a_quorum_and_any_peer_reports_status() {
    let ([eu, hub, us], mut gateways, regions) = chain(region("eu").await).await;
    let write = || eu.users.invalidate("ann").wait(&regions, Stage::Applied);
    for _ in 0..50 {
        assert!(hub.users.reserve("ann").fill(1) && us.users.reserve("ann").fill(1));
        assert_eq!(write().await.expect("in time").to_string(), "hub applied, us applied");
        assert_eq!([&hub, &us].map(|region| region.users.get("ann")), [None; 2]);
    }

    drop(gateways.pop());
    wait_for_region(&eu, "us", |known| known.via.is_none()).await;
    assert!(us.users.reserve("ann").fill(1));
    let id = write().quorum(1).await.expect("the hub applies it").id;
    let result = write().timeout(SHORT_TIMEOUT).await;
    assert!(matches!(result, Err(OperationError::TimedOut(_))), "{result:?}");
    let other = eu.meshes[1].regions().await.expect("open regions");
    assert_eq!(
        other.status(&id).await.expect("a local operation").to_string(),
        "hub applied, us exported"
    );

    // Replace every gateway on the route.
    gateways.clear();
    let hub_gateway = gateway(&hub.meshes[2], &[("eu", None), ("us", None)]).await;
    let _first = gateway(&eu.meshes[1], &[("hub", hub_gateway.addr())]).await;
    let _last = gateway(&us.meshes[1], &[("hub", hub_gateway.addr())]).await;
    other.wait_for(&id, Stage::Applied).in_regions(["us"]).await.expect("the operation completes");
    assert_eq!(us.users.get("ann"), None);
    let us_regions = us.meshes[2].regions().await.expect("open regions");
    assert_eq!(us_regions.status(&id).await, Err(OperationError::Foreign("eu".into())));
    let stats = regions.stats();
    assert_eq!((stats.met, stats.timed_out, stats.pending), (52, 1, 0));
}

async fn unsatisfiable_wait_fails_but_invalidates() {
    use OperationError::{NotCarried, NotSentTo, TooFewRegions, TooMany, ZeroTimeout};
    let ((eu, _eu_gateway), (us, _us_gateway)) = linked_regions().await;
    let regions = eu.meshes[2].regions().await.expect("open regions");
    wait_for_region(&eu, "us", |known| known.age.is_some()).await;
    assert_propagates(&us, &eu, 1).await;
    assert!(eu.users.reserve("ann").fill(1));
    let (ann, stage) = (|| eu.users.invalidate("ann"), Stage::Applied);
    for (wait, error) in [
        (eu.local.invalidate("ann").wait(&regions, stage), NotCarried("local".into())),
        (ann().wait(&regions, stage).timeout(Duration::ZERO), ZeroTimeout),
        (ann().wait(&regions, stage).quorum(2), TooFewRegions { wanted: 2, known: 1 }),
        (ann().only_peers(["eu-0"]).wait(&regions, stage), OperationError::StaysHere),
        (
            ann().only_regions(["ap"]).wait(&regions, stage).in_regions(["us"]),
            NotSentTo("us".into()),
        ),
    ] {
        assert_eq!(wait.await, Err(error));
    }
    assert_eq!(eu.users.get("ann"), None);
    assert!(eu.users.reserve("ann").fill(1));
    let never = |_| regions.wait(stage).in_regions(["mars"]).into_future();
    let mut waiting: Vec<_> = (0..1_024).map(never).collect();
    assert!(waiting.iter_mut().all(|wait| wait.now_or_never().is_none()));
    assert_eq!(ann().wait(&regions, stage).await, Err(TooMany { max: 1_024 }));
    assert_eq!(eu.users.get("ann"), None);
    drop(waiting);
    let stats = regions.stats();
    assert_eq!((stats.failed, stats.abandoned, stats.pending), (6, 1_024, 0));
}

async fn scoped_records_pass_through_other_regions_without_effect() {
    let scopes = ["users us/* = us", "users eu/* = eu", "prices us/* = us", "prices = hub"];
    let scopes = scopes.map(|text| text.parse::<weft::invalidation::Scope>().expect("a scope"));
    let eu = region_with("eu", |peer| scopes.iter().cloned().fold(peer, MeshBuilder::scope)).await;
    let ([eu, hub, us], gateways, regions) = chain(eu).await;
    let at_gateway = hub.meshes[0].cache::<u64>("users").expect("a cache");
    let (caches, keys) =
        ([&at_gateway, &hub.users, &us.users], ["us/1", "us/2", "us/3", "eu/1", "any"]);
    assert!(caches.iter().all(|cache| keys.iter().all(|key| cache.reserve(key).fill(1))));
    let topic = WatchFilter::all().topic("invalidation.eu.#").expect("a topic");
    let mut watch = hub.meshes[2].watch(topic).await;
    hub.local.invalidate("of another topic").await.expect("published");

    let exported = gateways[0].status().exported;
    eu.users.invalidate("us/1").await.expect("published");
    drop(eu.users.begin_write("us/2").await.expect("queue has capacity"));
    drop(eu.users.begin_write_all(["us/3", "us/4"]).await.expect("queue has capacity"));
    eu.users.invalidate("eu/1").await.expect("published");
    eu.users
        .invalidate("any")
        .reason("last")
        .wait(&regions, Stage::Applied)
        .await
        .expect("in time");
    let remaining = caches.map(|cache| keys.map(|key| cache.get(key).unwrap_or(0)));
    assert_eq!(remaining, [[1, 1, 1, 1, 0], [1, 1, 1, 1, 0], [0, 0, 0, 1, 0]]);
    assert_eq!(gateways[0].status().exported - exported, 5, "all but one record are exported");
    let Some(WatchEvent::Applied(event)) = watch.next().await else { panic!("a record") };
    assert_eq!((event.reason.as_deref(), event.region.as_deref()), (Some("last"), Some("eu")));

    // Cascades ignore scopes, because dependent entries may be cached in any region.
    assert!(
        us.users
            .reserve("page")
            .fill_with_options(1, &weft::EntryOptions::new().depends_on("eu/1"))
    );
    eu.users.invalidate("eu/1").cascade().wait(&regions, Stage::Applied).await.expect("in time");
    assert_eq!(us.users.get("page"), None);
    let both = || eu.users.invalidate_keys(["us/1", "any"]).wait(&regions, Stage::Applied);
    assert_eq!(both().check().map(|all| all.len()), Ok(2));
    assert_eq!(both().quorum(1).check(), Ok(["us".to_owned()].into()));

    // A pushed value reaches only a region in its scope, and is never relayed through another.
    let [eu, hub, us] = [&eu, &hub, &us].map(|region| {
        let prices = region.meshes[2].cache_builder("prices").push(Raw).build().expect("a cache");
        assert!(["us/7", "7"].iter().all(|key| prices.reserve(key).fill(Versioned::new(1, 1_u64))));
        prices
    });
    for key in ["us/7", "7"] {
        let _ = eu.begin_write(key).await.expect("queue has capacity").insert(Versioned::new(2, 2));
    }
    regions.wait(Stage::Applied).await.expect("in time");
    eventually("the value is pushed", || hub.get("7") == Some(Versioned::new(2, 2))).await;
    let found = [hub.get("us/7"), us.get("us/7"), us.get("7")];
    assert_eq!(found.map(|price| price.map(|price| price.value)), [Some(1), None, Some(1)]);
}

async fn high_priority_record_overtakes_the_link_backlog() {
    const BACKLOG: u64 = 1_000_000;
    let ((eu, _eu_gateway), (us, us_gateway)) = linked_regions().await;
    let us_regions = us.meshes[2].regions().await.expect("open regions");
    wait_for_catch_up(&eu, &us).await;
    us_regions.pause("eu", true).await.expect("open regions");
    eventually("the import stops", || !us_gateway.status().regions[0].imports).await;
    assert!(us.users.reserve("price").fill(1) && us.users.reserve("stock").fill(1));
    eu.users.invalidate_keys((0..BACKLOG).map(u64::to_le_bytes)).await.expect("published");
    eu.users.invalidate("stock").acked(2).await.expect("the gateway acknowledges");

    us_regions.pause("eu", false).await.expect("open regions");
    eventually("the import resumes", || us_gateway.status().imported > 0).await;
    eu.users.invalidate("price").priority(Priority::High).await.expect("published");
    eventually("the price is invalidated", || us.users.get("price").is_none()).await;
    assert_eq!(us.users.get("stock"), Some(1));
}

async fn resync_flushes_forwarded_namespaces_in_one_region() {
    let ([eu, hub, us], _gateways, regions) = chain(region("eu").await).await;
    assert_propagates(&us, &eu, 1).await;
    assert!(
        [&eu.users, &hub.users, &hub.local, &us.users]
            .iter()
            .all(|cache| cache.reserve("k").fill(1))
    );
    hub.meshes[2]
        .regions()
        .await
        .expect("open regions")
        .resync("eu", TIMEOUT)
        .await
        .expect("resync");
    regions.wait(Stage::Applied).await.expect("in time");
    let remaining = [&eu.users, &hub.users, &hub.local, &us.users].map(|cache| cache.get("k"));
    assert_eq!(remaining, [Some(1), None, Some(1), Some(1)]);
}

async fn progress_is_not_reported_for_a_namespace_that_the_link_does_not_forward() {
    let ((eu, _eu_gateway), _us_gateway) = linked_regions().await;
    let other = Gateway::builder(&eu.meshes[1]).carry(["users", "local"]).link("us", key());
    let _other = other.start().await.expect("start the gateway");
    let regions = eu.meshes[2].regions().await.expect("open regions");
    eventually("the namespace is listed", || regions.carried().contains("local")).await;
    eu.users.invalidate("k").wait(&regions, Stage::Applied).await.expect("in time");
    let result =
        eu.local.invalidate("k").wait(&regions, Stage::Applied).timeout(SHORT_TIMEOUT).await;
    assert!(matches!(result, Err(OperationError::TimedOut(_))), "{result:?}");
}

simulated!(
    writer_waits_for_all_regions_or_a_quorum_and_any_peer_reports_status,
    unsatisfiable_wait_fails_but_invalidates,
    scoped_records_pass_through_other_regions_without_effect,
    high_priority_record_overtakes_the_link_backlog,
    resync_flushes_forwarded_namespaces_in_one_region,
    progress_is_not_reported_for_a_namespace_that_the_link_does_not_forward,
);
