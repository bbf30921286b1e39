//! The counters of each link, and the gateway settings that change what crosses it.

use weft::region::{GatewayError, OperationError};
use weft::status::RegionTraffic;
use weft::{Raw, Versioned};

use super::sites::{connect, has, open_carts, pause, set, site, traffic, wait_applied};
use super::*;

/// Returns invalidations sent and received, values sent and received, and possible repeats.
const fn counts(traffic: RegionTraffic) -> [u64; 5] {
    let RegionTraffic { invalidations_sent, invalidations_received, .. } = traffic;
    let RegionTraffic { values_sent, values_received, possible_repeats, .. } = traffic;
    [invalidations_sent, invalidations_received, values_sent, values_received, possible_repeats]
}

async fn traffic_counters_match_a_scripted_workload() {
    let (eu, us) = tokio::join!(site("eu"), site("us"));
    let (in_eu, in_us) = tokio::join!(open_carts(&eu), open_carts(&us));
    let gateways = connect(&[&eu, &us], &[(0, 1)], |gateway| gateway).await;
    for key in ["a", "b", "c", "d", "e"] {
        eu.invalidate("users", key).await.expect("published");
    }
    eu.invalidate("users", "local").only_regions([""; 0]).await.expect("published");
    eu.invalidate("not-carried", "a").await.expect("published");
    set(&in_eu, "ann").await;
    in_eu.delete("ann").await.expect("published");
    in_eu.set("large", &"x".repeat(200_000)).await.expect("set the value");
    us.invalidate("users", "a").await.expect("published");
    us.invalidate("users", "b").await.expect("published");
    set(&in_us, "bob").await;
    tokio::join!(wait_applied(&eu, &["us"]), wait_applied(&us, &["eu"]));
    assert_eq!(counts(traffic(&gateways[0], "us")), [5, 2, 3, 1, 0]);
    assert_eq!(counts(traffic(&gateways[1], "eu")), [2, 5, 1, 3, 0]);
    let listed = eu.regions().await.expect("open regions").list().await;
    assert_eq!(counts(listed[0].traffic), [5, 2, 3, 1, 0]);
    let families = eu.metrics().families().into_iter();
    let samples = families.filter(|family| family.name.starts_with("weft_region_"));
    let expected = [5.0, 2.0, 3.0, 1.0, 0.0].map(|n| (vec![("region", "us".to_owned())], n));
    assert_eq!(samples.flat_map(|family| family.samples).collect::<Vec<_>>(), expected);
}

async fn takeover_counts_replayed_records_as_possible_repeats() {
    let (eu, us) = tokio::join!(region("eu"), region("us"));
    let eu_gateway = [listening_gateway(&eu.meshes[0], "us").await];
    let first = dialing_gateway(&us.meshes[0], "eu", &eu_gateway).await;
    // The first checkpoint follows the flush and precedes the lag.
    eventually("the lag is known", || first.status().regions[0].age.is_some()).await;
    for key in 0..10 {
        assert_propagates(&eu, &us, key).await;
    }
    assert_eq!(counts(traffic(&first, "eu")), [0, 10, 0, 0, 0]);
    let _state = us.meshes[1].regions().await.expect("open regions");
    drop(first);
    eventually("the link is down", || eu_gateway[0].status().regions[0].connections == 0).await;
    eu.users.invalidate("missed").await.expect("published");
    let token = eu.meshes[2].token().await.expect("a token");
    let at_gateway = eu.meshes[0].cache::<u64>("users").expect("a cache");
    at_gateway.get_at_least("any", &token, TIMEOUT).await.expect("the token is reached");

    let second = dialing_gateway(&us.meshes[1], "eu", &eu_gateway).await;
    eventually("the successor catches up", || second.status().regions[0].age.is_some()).await;
    let [_, replayed, _, _, repeats] = counts(traffic(&second, "eu"));
    assert!((1..=11).contains(&replayed) && repeats == replayed, "{replayed}, {repeats}");
    assert_propagates(&eu, &us, 10).await;
    assert_eq!(counts(traffic(&second, "eu")), [0, replayed + 1, 0, 0, replayed]);
}

async fn push_older_than_its_ttl_crosses_as_an_invalidation() {
    const TTL: Duration = Duration::from_millis(200);
    let after_outage = async |ttl| {
        let (eu, us) = tokio::join!(site("eu"), site("us"));
        let gateways = connect(&[&eu, &us], &[(0, 1)], |gateway| gateway.push_ttl(ttl)).await;
        let open = |mesh: &Mesh| mesh.cache_builder::<Versioned<u64>>("users").push(Raw).build();
        let [in_eu, in_us] = [&eu, &us].map(|mesh| open(mesh).expect("a cache"));
        wait_applied(&eu, &["us"]).await;
        let regions = pause(&us, &gateways[1], "eu").await;
        assert!(in_us.reserve("ann").fill(Versioned::new(1, 1)));
        let _ = in_eu.begin_write("ann").await.expect("published").insert(Versioned::new(2, 2));
        let written_at = now();
        eventually("the value has aged", || now() - written_at > 2 * TTL).await;
        regions.pause("eu", false).await.expect("resume");
        eventually("the old value is gone", || in_us.get("ann") != Some(Versioned::new(1, 1)))
            .await;
        let [_, invalidations, _, values, _] = counts(traffic(&gateways[1], "eu"));
        (invalidations, values)
    };
    let (expired, recent) = tokio::join!(after_outage(TTL), after_outage(Duration::MAX));
    assert_eq!((expired, recent), ((1, 0), (0, 1)));
}

async fn compare_every_restores_silently_lost_values_but_not_deleted_ones() {
    let (eu, us) = tokio::join!(site("eu"), site("us"));
    let result = Gateway::builder(&eu).compare_every(Duration::ZERO).start().await;
    assert!(matches!(result, Err(GatewayError::CompareInterval(_))));
    let (in_eu, mut in_us) = tokio::join!(open_carts(&eu), open_carts(&us));
    let often = |gateway: GatewayBuilder| gateway.compare_every(Duration::from_millis(300));
    let _gateways = connect(&[&eu, &us], &[(0, 1)], often).await;
    set(&in_eu, "kept").await;
    set(&in_eu, "deleted").await;
    wait_applied(&eu, &["us"]).await;
    in_us.delete("deleted").await.expect("published");
    wait_applied(&us, &["eu"]).await;
    // By default, only the first of these losses would be repaired before the test's deadline.
    for _ in 0..2 {
        // Closing the region's only replica loses its values, and the link does not notice.
        drop(in_us);
        eventually("the replica is closed", || {
            us.metrics().held.iter().all(|replica| replica.namespace != "carts")
        })
        .await;
        in_us = open_carts(&us).await;
        eventually("the value returns", || has(&in_us, "kept")).await;
        assert!(!has(&in_us, "deleted") && !has(&in_eu, "deleted"));
    }
}

async fn gateway_below_min_members_reports_neither_applied_nor_lag() {
    let eu = site("eu").await;
    let us = site("us").await;
    let join = |name| {
        let builder = peer("shop", name).region("us").separate_regions();
        start(builder.seed(us.status().addr.to_string()))
    };
    let _second = join("us-1").await;
    let gateways = connect(&[&eu, &us], &[(0, 1)], |gateway| gateway.min_members(3)).await;
    let is_warned = || us.status().warnings.iter().any(|text| text.contains("only 2 of the 3"));
    eventually("the gateway warns", is_warned).await;
    let regions = eu.regions().await.expect("open regions");
    let wait = |stage| eu.invalidate("users", "ann").wait(&regions, stage);
    wait(Stage::Imported).await.expect("records are still forwarded");
    let result = wait(Stage::Applied).timeout(Duration::from_secs(2)).await;
    assert!(matches!(result, Err(OperationError::TimedOut(_))), "{result:?}");
    assert_eq!(gateways[0].status().regions[0].age, None);

    let _third = join("us-2").await;
    wait(Stage::Applied).await.expect("enough members are live");
    eventually("the lag is reported", || gateways[0].status().regions[0].age.is_some()).await;
}

simulated!(
    traffic_counters_match_a_scripted_workload,
    takeover_counts_replayed_records_as_possible_repeats,
    push_older_than_its_ttl_crosses_as_an_invalidation,
    compare_every_restores_silently_lost_values_but_not_deleted_ones,
    gateway_below_min_members_reports_neither_applied_nor_lag,
);
