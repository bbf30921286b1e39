//! Records that are routed through an intermediate region.

use super::*;

async fn unlinked_regions_exchange_records_through_a_hub() {
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let hub_gateway = gateway(&hub.meshes[0], &[("eu", None), ("us", None)]).await;
    let _eu = gateway(&eu.meshes[0], &[("hub", hub_gateway.addr())]).await;
    let _us = gateway(&us.meshes[0], &[("hub", hub_gateway.addr())]).await;
    wait_for_route(&eu, "us", "hub").await;
    wait_for_route(&us, "eu", "hub").await;
    for key in 0..20 {
        assert_propagates(&eu, &us, key).await;
        assert_propagates(&us, &eu, key).await;
    }
    assert!(hub.users.reserve("ann").fill(1));
    eu.users.invalidate("ann").await.expect("published");
    eventually("the hub also applies it", || hub.users.get("ann").is_none()).await;
}

async fn link_failure_reroutes_without_a_flush() {
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let eu_gateway = gateway(&eu.meshes[0], &[("us", None), ("hub", None)]).await;
    let us_gateway = gateway(&us.meshes[0], &[("eu", None), ("hub", None)]).await;
    // A second gateway provides the direct link, which later fails.
    let _direct = gateway(&eu.meshes[1], &[("us", us_gateway.addr())]).await;
    for (side, other) in [(&us, "eu"), (&eu, "us")] {
        wait_for_region(side, other, |known| known.gateways == 1 && known.age.is_some()).await;
    }
    let hub_gateway =
        gateway(&hub.meshes[0], &[("eu", eu_gateway.addr()), ("us", us_gateway.addr())]).await;
    for side in [&us, &eu] {
        wait_for_region(side, "hub", |known| known.age.is_some()).await;
        // Barrier: the flush at first contact has been applied.
        assert_propagates(&hub, side, 1).await;
    }
    // A younger gateway cannot account for records from before its start. Its first flush is repeated.
    sleep(GATEWAY_WARMUP).await;
    assert!([&us, &eu].iter().all(|side| side.users.reserve("kept").fill(1)));
    let cleared =
        || [&eu_gateway, &hub_gateway, &us_gateway].map(|gateway| gateway.status().cleared);
    let cleared_before = cleared();
    cut([&eu.meshes[1], &us.meshes[0]]);
    for key in 100..200_u64 {
        assert!(us.users.reserve(key.to_le_bytes()).fill(key));
        eu.users.invalidate(key.to_le_bytes()).await.expect("published");
    }
    eventually("all invalidations arrive through the hub", || {
        (100..200_u64).all(|key| us.users.get(key.to_le_bytes()).is_none())
    })
    .await;
    // Barrier: the opposite direction has changed its route too.
    assert_propagates(&us, &eu, 2).await;
    assert_eq!([&eu, &us].map(|side| side.users.get("kept")), [Some(1); 2]);
    assert_eq!(cleared(), cleared_before);
}

async fn gateway_failover_during_a_route_change_causes_no_flush() {
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let us_gateway = gateway(&us.meshes[2], &[("eu", None)]).await;
    let direct = gateway(&eu.meshes[1], &[("us", us_gateway.addr())]).await;
    let hub_gateway = gateway(&hub.meshes[0], &[("eu", None), ("us", None)]).await;
    let with_hub = [("hub", hub_gateway.addr())];
    let (_eu_gateway, one, other) = tokio::join!(
        gateway(&eu.meshes[0], &with_hub),
        gateway(&us.meshes[0], &with_hub),
        gateway(&us.meshes[1], &with_hub),
    );
    wait_for_region(&us, "hub", |known| known.gateways == 2 && known.age.is_some()).await;
    sleep(GATEWAY_WARMUP).await;
    assert!(us.users.reserve("kept").fill(1));

    let mut standby = vec![one, other];
    standby.retain(|gateway| !gateway.status().regions[0].imports);
    assert_eq!(standby.len(), 1);
    drop(direct);
    eventually("the link is down", || us_gateway.status().regions[0].connections == 0).await;
    assert_propagates(&eu, &us, 1).await;
    assert_eq!(us.users.get("kept"), Some(1));
}

simulated!(
    unlinked_regions_exchange_records_through_a_hub,
    link_failure_reroutes_without_a_flush,
    gateway_failover_during_a_route_change_causes_no_flush,
);
