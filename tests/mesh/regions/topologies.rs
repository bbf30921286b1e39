//! Invalidations and replicated values in a chain and in a ring of four regions.

use futures_util::future::join_all;

use super::sites::{connect, has, open_carts, pause, set, site, wait_applied};
use super::*;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

async fn records_cross_a_chain_of_four_regions() {
    let meshes = join_all(NAMES.map(site)).await;
    let links = [(0, 1), (1, 2), (2, 3)];
    let _gateways = connect(&Vec::from_iter(&meshes), &links, |gateway| gateway).await;
    for (own, other) in [(0, "d"), (3, "a")] {
        let regions = meshes[own].regions().await.expect("open regions");
        let horizon = regions.horizon([other]).expect("a name");
        eventually("the far end's horizon is known", || horizon.age().is_some()).await;
    }
    let [head, tail] = [0, 3].map(|index| {
        let mesh: &Mesh = &meshes[index];
        let [users, local] = ["users", "local"].map(|name| mesh.cache(name).expect("a cache"));
        Region { meshes: vec![mesh.clone()], users, local }
    });
    for key in 0..20 {
        assert_propagates(&head, &tail, key).await;
        assert_propagates(&tail, &head, key).await;
    }
}

async fn chain_delivers_a_value_hop_by_hop_to_the_tail() {
    let meshes = join_all(NAMES.map(site)).await;
    let carts = join_all(meshes.iter().map(open_carts)).await;
    let links = [(0, 1), (1, 2), (2, 3)];
    let gateways = connect(&Vec::from_iter(&meshes), &links, |gateway| gateway).await;
    wait_applied(&meshes[0], &["d"]).await;
    let holders = || carts.iter().map(|carts| has(carts, "ann")).collect::<Vec<_>>();
    let in_c = pause(&meshes[2], &gateways[2], "b").await;
    let in_d = pause(&meshes[3], &gateways[3], "c").await;

    set(&carts[0], "ann").await;
    wait_applied(&meshes[0], &["b"]).await;
    assert_eq!(holders(), [true, true, false, false]);
    in_c.pause("b", false).await.expect("resume");
    wait_applied(&meshes[0], &["c"]).await;
    assert_eq!(holders(), [true, true, true, false]);
    in_d.pause("c", false).await.expect("resume");
    wait_applied(&meshes[0], &["d"]).await;
    assert_eq!(carts[3].get("ann").expect("valid UTF-8").as_deref(), Some("apples"));
}

async fn calm_ring_carries_each_record_once_per_region() {
    const KEYS: u64 = 20;
    let meshes = join_all(NAMES.map(site)).await;
    let carts = join_all(meshes.iter().map(open_carts)).await;
    let links = [(0, 1), (1, 2), (2, 3), (0, 3)];
    let gateways = connect(&Vec::from_iter(&meshes), &links, |gateway| gateway).await;
    let settle = async || {
        let others = |own: usize| [1, 2, 3].map(|offset| NAMES[(own + offset) % 4]);
        let waits = meshes.iter().enumerate();
        join_all(waits.map(async |(own, mesh)| wait_applied(mesh, &others(own)).await)).await;
    };
    let received = |gateway: &Gateway| {
        let links = gateway.status().regions.into_iter().map(|link| link.traffic);
        links.fold([0, 0], |[keys, values], link| {
            [keys + link.invalidations_received, values + link.values_received]
        })
    };
    let expected = vec![[0, 0], [KEYS, 1], [KEYS, 1], [KEYS, 1]];
    // Links come up in any order, so a route may still change once, which replays records. A ring
    // that always duplicated them would never pass.
    let deadline = now() + TIMEOUT;
    for round in 0.. {
        settle().await;
        let before: Vec<_> = gateways.iter().map(received).collect();
        for key in 0..KEYS {
            meshes[0].invalidate("users", key.to_le_bytes()).await.expect("published");
        }
        set(&carts[0], &round.to_string()).await;
        settle().await;
        settle().await;
        assert!(carts.iter().all(|carts| has(carts, &round.to_string())));
        let growth = |(now, before): ([u64; 2], [u64; 2])| [now[0] - before[0], now[1] - before[1]];
        let found: Vec<_> = gateways.iter().map(received).zip(before).map(growth).collect();
        if found == expected {
            break;
        }
        assert!(now() < deadline, "{found:?}");
    }
}

simulated!(
    records_cross_a_chain_of_four_regions,
    chain_delivers_a_value_hop_by_hop_to_the_tail,
    calm_ring_carries_each_record_once_per_region,
);
