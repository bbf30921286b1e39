//! Immediate writes of a loading cache across real regions, and the mesh's tier settings.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::timeout;
use weft_test_support::wait_until_async;

use super::*;
use crate::{Gateway, Load, Policy, PublishError, Raw, Stage, Tier, Versioned, WriteError};

/// Starts `eu` and `us`, each with one peer. Keys that start with `eu/` stay in their region.
async fn linked_regions() -> ([Mesh; 2], [Gateway; 2]) {
    let key = Key::from_bytes([7; 32]);
    let start = async |name: &str| {
        let builder = peer().name(name).region(name).separate_regions();
        builder.scope("prices eu/* =".parse().unwrap()).start().await.unwrap()
    };
    let (eu, us) = (start("eu").await, start("us").await);
    let gateway = |mesh, other| {
        let builder = Gateway::builder(mesh).carry(["prices"]).link(other, key.clone());
        builder.listen(([127, 0, 0, 1], 0).into())
    };
    let in_eu = gateway(&eu, "us").start().await.unwrap();
    let in_us = gateway(&us, "eu").dial("eu", in_eu.addr().unwrap().to_string());
    let in_us = in_us.start().await.unwrap();
    eu.regions().await.unwrap().wait(Stage::Applied).in_regions(["us"]).await.unwrap();
    ([eu, us], [in_eu, in_us])
}

#[tokio::test]
async fn tier_immediate_alone_waits_for_a_paused_region_link() {
    let ([eu, us], gateways) = linked_regions().await;
    let (from_eu, from_us) = (eu.regions().await.unwrap(), us.regions().await.unwrap());
    let loads = Arc::new(AtomicU64::new(0));
    let open = |mesh: &Mesh, regions, limit| {
        let loads = Arc::clone(&loads);
        let prices = mesh.cache_builder::<Versioned<u64>>("prices").push(Raw).tier(Tier::Immediate);
        let prices = prices.policy("async", Policy::new().tier(Tier::Async));
        let prices = prices.policy("lazy", Policy::new().tier(Tier::Lazy));
        let prices = prices.immediate_across(regions).immediate_timeout(limit);
        let loader = move |_: Load<_>| {
            loads.fetch_add(1, Relaxed);
            async { Ok::<_, Infallible>(Versioned::new(0, 0)) }
        };
        prices.loader(loader).build().unwrap()
    };
    let writer = open(&eu, &from_eu, DEADLINE);
    let reader = open(&us, &from_us, Duration::from_millis(300));
    let change = async || Ok::<_, Infallible>(Versioned::new(1, 1));
    assert!(reader.fetch_many(["now", "async", "lazy"]).await.iter().all(Result::is_ok));

    from_us.pause("eu", true).await.unwrap();
    from_eu.pause("us", true).await.unwrap();
    let is_importing = |gateway: &Gateway| gateway.status().regions.iter().any(|it| it.imports);
    wait_until_async("both links pause", DEADLINE, async || !gateways.iter().any(is_importing))
        .await;
    for key in ["async", "lazy"] {
        assert!(writer.write_through(key, change).now_or_never().unwrap().is_ok());
    }
    timeout(DEADLINE, writer.write_through("eu/now", change)).await.unwrap().unwrap();
    let mut immediate = pin!(writer.write_through("now", change));
    let timed_out = tokio::select! {
        biased;
        result = &mut immediate => panic!("confirmed over a paused link: {result:?}"),
        result = reader.write_through("other", change) => result,
    };
    let Err(WriteError::Unconfirmed(error)) = timed_out else { panic!("{timed_out:?}") };
    assert_eq!((error.regions, error.peers), (vec!["eu".to_owned()], vec![]));
    assert_eq!(reader.get("now"), Some(Versioned::new(0, 0)));

    from_us.pause("eu", false).await.unwrap();
    from_eu.pause("us", false).await.unwrap();
    immediate.await.unwrap();
    assert_ne!(reader.get("now"), Some(Versioned::new(0, 0)));
    let are_pushed = async || reader.get_many(["now", "async"]) == [Some(Versioned::new(1, 1)); 2];
    wait_until_async("the pushed values are decoded", DEADLINE, are_pushed).await;
    assert!(reader.fetch_many(["now", "async", "lazy"]).await.iter().all(Result::is_ok));
    assert_eq!(loads.load(Relaxed), 4, "only the lazy key is loaded again");
}

#[tokio::test]
async fn tier_settings_of_the_mesh_reach_its_caches() {
    let write = async |builder: MeshBuilder| {
        let mesh = builder.start().await.unwrap();
        let prices = mesh.cache_builder::<Versioned<u64>>("prices").push(Raw).build().unwrap();
        prices.write_through("a", async || Ok::<_, Infallible>(Versioned::new(1, 1))).await.err()
    };
    let disabled = |tier| Some(WriteError::Publish(PublishError::TierDisabled { tier }));
    let immediate = || peer().default_tier(Tier::Immediate);
    assert_eq!(write(immediate().allow_async(false)).await, None, "a lone peer need not wait");
    assert_eq!(write(immediate().allow_sync(false)).await, disabled(Tier::Immediate));
    assert_eq!(write(peer().allow_async(false)).await, disabled(Tier::Async));
}
