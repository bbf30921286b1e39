//! Records that are routed through an intermediate region.

use super::*;

#[tokio::test]
async fn regions_without_a_link_hear_of_each_other_through_a_third_one() {
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let middle = gateway(&hub.meshes[0], &[("eu", None), ("us", None)]).await;
    let _eu = gateway(&eu.meshes[0], &[("hub", middle.addr())]).await;
    let _us = gateway(&us.meshes[0], &[("hub", middle.addr())]).await;
    comes_via(&eu, "us", "hub").await;
    comes_via(&us, "eu", "hub").await;
    for key in 0..20 {
        reaches(&eu, &us, key).await;
        reaches(&us, &eu, key).await;
    }
    assert!(hub.users.reserve("ann").fill(1));
    eu.users.invalidate("ann").await.expect("published");
    eventually("the hub also applies it", || hub.users.get("ann").is_none()).await;
}

#[tokio::test]
async fn when_a_link_is_cut_records_go_another_way_and_nothing_is_flushed() {
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let here = gateway(&eu.meshes[0], &[("us", None), ("hub", None)]).await;
    let there = gateway(&us.meshes[0], &[("eu", None), ("hub", None)]).await;
    // A second gateway provides the direct link until it is dropped.
    let direct = gateway(&eu.meshes[1], &[("us", there.addr())]).await;
    for (side, other) in [(&us, "eu"), (&eu, "us")] {
        knows(side, other, |known| known.gateways == 1 && known.age.is_some()).await;
    }
    let middle = gateway(&hub.meshes[0], &[("eu", here.addr()), ("us", there.addr())]).await;
    for side in [&us, &eu] {
        knows(side, "hub", |known| known.age.is_some()).await;
        // Barrier: the flush at first contact has been applied.
        reaches(&hub, side, 1).await;
        assert!(side.users.reserve("kept").fill(1));
    }
    // A younger gateway cannot account for records from before its start.
    tokio::time::sleep(YOUNG).await;
    let cleared = [&middle, &there].map(|gateway| gateway.status().cleared);
    drop(direct);
    for key in 100..200_u64 {
        assert!(us.users.reserve(key.to_le_bytes()).fill(key));
        eu.users.invalidate(key.to_le_bytes()).await.expect("published");
    }
    eventually("all invalidations arrive through the hub", || {
        (100..200_u64).all(|key| us.users.get(key.to_le_bytes()).is_none())
    })
    .await;
    assert_eq!([&eu, &us].map(|side| side.users.get("kept")), [Some(1); 2]);
    assert_eq!([&middle, &there].map(|gateway| gateway.status().cleared), cleared);
}

#[tokio::test]
async fn a_gateway_that_takes_over_while_the_way_changes_flushes_nothing() {
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let there = gateway(&us.meshes[2], &[("eu", None)]).await;
    let direct = gateway(&eu.meshes[1], &[("us", there.addr())]).await;
    let middle = gateway(&hub.meshes[0], &[("eu", None), ("us", None)]).await;
    let with_hub = [("hub", middle.addr())];
    let (_here, one, other) = tokio::join!(
        gateway(&eu.meshes[0], &with_hub),
        gateway(&us.meshes[0], &with_hub),
        gateway(&us.meshes[1], &with_hub),
    );
    knows(&us, "hub", |known| known.gateways == 2 && known.age.is_some()).await;
    tokio::time::sleep(YOUNG).await;
    assert!(us.users.reserve("kept").fill(1));

    let mut both = vec![one, other];
    both.retain(|gateway| !gateway.status().regions[0].imports);
    assert_eq!(both.len(), 1);
    drop(direct);
    eventually("the link is down", || there.status().regions[0].connections == 0).await;
    reaches(&eu, &us, 1).await;
    assert_eq!(us.users.get("kept"), Some(1));
}
