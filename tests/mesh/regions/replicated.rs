//! Replicated values across two regions that each keep a full copy.

use futures_util::future::join_all;
use weft::{Raw, Replicated};

use super::sites::pause;
use super::*;

/// One replica per peer of a region.
type Carts = Vec<Replicated<String>>;

async fn carts(region: &Region) -> Carts {
    let open =
        region.meshes.iter().map(|mesh| async { mesh.replicated("carts", Raw).open().await });
    join_all(open).await.into_iter().map(|replica| replica.expect("open succeeds")).collect()
}

/// Waits until all replicas have the same entries, and returns them.
async fn converged(carts: &[&Carts]) -> Vec<(Vec<u8>, String)> {
    let entries = |replica: &Replicated<String>| {
        let mut sorted: Vec<_> =
            replica.scan("").map(|(key, value)| (key, value.expect("valid UTF-8"))).collect();
        sorted.sort_unstable();
        sorted
    };
    let mut first = Vec::new();
    eventually("all replicas converge", || {
        first = entries(&carts[0][0]);
        carts.iter().copied().flatten().all(|replica| entries(replica) == first)
    })
    .await;
    first
}

async fn replicas_converge_across_regions_including_after_an_outage() {
    let (eu, us) = (region("eu").await, region("us").await);
    let (eu_carts, us_carts) = tokio::join!(carts(&eu), carts(&us));
    // Values written before the regions are linked.
    for number in 0..500 {
        eu_carts[2].set(format!("eu {number}"), &"old".to_owned()).await.expect("set the value");
    }
    us_carts[2].set("us", &"old".to_owned()).await.expect("set the value");
    let [eu_gateway, us_gateway] = link(&eu.meshes[0], &us.meshes[0], &["carts"]).await;
    assert_eq!(converged(&[&eu_carts, &us_carts]).await.len(), 501);

    // Live writes and deletions cross the link.
    let long = "x".repeat(300_000);
    us_carts[1].set("long", &long).await.expect("set the value");
    us_carts[2].delete("eu 1").await.expect("published");
    eu_carts[1].set("eu 2", &"new".to_owned()).await.expect("set the value");
    eventually("the value crosses", || eu_carts[2].get("long").is_ok_and(|found| found.is_some()))
        .await;
    let entries = converged(&[&eu_carts, &us_carts]).await;
    assert_eq!(entries.len(), 501);
    assert!(entries.contains(&(b"eu 2".to_vec(), "new".to_owned())));

    // An outage, after which new gateways start without any state.
    drop((eu_gateway, us_gateway));
    us_carts[2].delete("eu 3").await.expect("published");
    eu_carts[2].delete("us").await.expect("published");
    us_carts[2].set("eu 4", &"us".to_owned()).await.expect("set the value");
    let _gateways = link(&eu.meshes[1], &us.meshes[1], &["carts"]).await;
    eventually("the deletion crosses", || {
        eu_carts[2].get("eu 3").is_ok_and(|found| found.is_none())
    })
    .await;
    let entries = converged(&[&eu_carts, &us_carts]).await;
    assert_eq!(entries.len(), 499, "{:?}", us_carts[0].get("us"));
    assert!(entries.contains(&(b"eu 4".to_vec(), "us".to_owned())));
}

async fn value_that_crosses_late_keeps_its_deadline() {
    const TTL: Duration = Duration::from_secs(600);
    const AGE: Duration = Duration::from_secs(3);
    let (eu, us) = (region("eu").await, region("us").await);
    let (in_eu, in_us) = tokio::join!(carts(&eu), carts(&us));
    let [_eu_gateway, us_gateway] = link(&eu.meshes[0], &us.meshes[0], &["carts"]).await;
    in_eu[1].set("first", &String::new()).await.expect("set the value");
    converged(&[&in_eu, &in_us]).await;
    let regions = pause(&us.meshes[2], &us_gateway, "eu").await;

    let remaining =
        |carts: &Replicated<String>| carts.meta("ann").expect("replica is open")?.ends_in;
    in_eu[1].set("ann", &String::new()).ttl(TTL).await.expect("set the value");
    let has_aged = |carts| remaining(carts).is_some_and(|remaining| remaining < TTL - AGE);
    eventually("the value has aged", || in_eu.iter().all(has_aged)).await;
    regions.pause("eu", false).await.expect("resume");
    eventually("the value crosses", || remaining(&in_us[1]).is_some()).await;
    assert!(has_aged(&in_us[1]), "{:?} are left", remaining(&in_us[1]));
}

/// Returns incompressible bytes.
pub(super) fn noise(seed: usize, len: usize) -> Vec<u8> {
    let mut word = seed as u64 + 1;
    let next = || {
        word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (word >> 56) as u8
    };
    std::iter::repeat_with(next).take(len).collect()
}

async fn values_evicted_from_the_log_still_cross_without_going_missing() {
    let small = |builder: MeshBuilder| builder.log_bytes(LOG_BYTES_MIN);
    let (eu, us) = (region_with("eu", small).await, region_with("us", small).await);
    let [_eu_gateway, us_gateway] = link(&eu.meshes[0], &us.meshes[0], &["carts"]).await;
    wait_for_import(&[&us_gateway]).await;
    // Open the replicas only after the link is up.
    let open = |region: &Region| {
        let meshes = [0, 2].map(|index| region.meshes[index].clone());
        join_all(meshes.map(|mesh| async move { mesh.replicated("carts", Raw).open().await }))
    };
    let (in_eu, in_us) = tokio::join!(open(&eu), open(&us));
    let [in_eu, in_us] = [in_eu, in_us].map(|opened: Vec<Result<Replicated<Vec<u8>>, _>>| {
        opened.into_iter().map(|replica| replica.expect("open succeeds")).collect::<Vec<_>>()
    });
    for number in 0..400 {
        in_eu[1].set(format!("{number}"), &vec![0]).await.expect("set the value");
    }
    eventually("all values cross", || in_us[1].len() == 400).await;

    let regions = pause(&us.meshes[2], &us_gateway, "eu").await;
    for number in 0..400 {
        let value = noise(number, if number % 40 == 0 { 300_000 } else { 3_000 });
        in_eu[1].set(format!("{number}"), &value).await.expect("set the value");
    }
    regions.pause("eu", false).await.expect("resume");
    eventually("all new values cross", || {
        let found = (0..400).map(|number| in_us[1].get(format!("{number}")).expect("any bytes"));
        let lengths: Vec<usize> = found.map(|value| value.map_or(0, |value| value.len())).collect();
        assert!(!lengths.contains(&0), "a value vanished without a deletion");
        lengths.iter().all(|&length| length > 1)
    })
    .await;
    for number in 0..400 {
        let [eu_value, us_value] =
            [&in_eu, &in_us].map(|replica| replica[1].get(format!("{number}")));
        assert!(eu_value.expect("any bytes") == us_value.expect("any bytes"), "{number}");
    }
}

async fn counter_is_exact_when_peers_in_two_regions_share_a_name() {
    let same_name = |region: &str, seed: Option<&Mesh>, name: &str| {
        let builder = peer("shop", name).region(region).separate_regions();
        start(
            seed.into_iter()
                .fold(builder, |builder, seed| builder.seed(seed.status().addr.to_string())),
        )
    };
    let sum = async |mesh: &Mesh| {
        let visits = mesh.replicated("visits", Raw).fold("sum", |old: u64, new| old + new);
        visits.open().await.expect("open succeeds")
    };
    let (eu, us) = (same_name("eu", None, "gate").await, same_name("us", None, "gate").await);
    let eu_web = same_name("eu", Some(&eu), "web").await;
    let (in_eu, in_us) = (sum(&eu_web).await, sum(&us).await);
    let _replica = sum(&eu).await;
    in_eu.set("home", &10).await.expect("set the value");
    let gateways = link(&eu, &us, &["visits"]).await;
    eventually("the value crosses", || in_us.get("home").is_ok_and(|sum| sum == Some(10))).await;
    // Make the next joiner copy the replica's state instead of replaying records.
    let keys: Vec<_> = (0..6_000_u64).map(u64::to_le_bytes).collect();
    us.cache::<u64>("other").expect("a cache").invalidate_keys(&keys).await.expect("published");
    let us_web = same_name("us", Some(&us), "web").await;
    let in_us = sum(&us_web).await;
    assert_eq!(in_us.get("home").expect("a number"), Some(10));
    drop(gateways);
    // Write slowly, so that in the meantime a peer checks whose per-writer state it can take over.
    for _ in 0..25 {
        for visits in [&in_eu, &in_us] {
            visits.set("home", &1).await.expect("set the value");
        }
        sleep(Duration::from_millis(100)).await;
    }
    let _gateways = link(&eu, &us, &["visits"]).await;
    eventually("both regions have the total", || {
        [&in_eu, &in_us].iter().all(|visits| visits.get("home").is_ok_and(|sum| sum == Some(60)))
    })
    .await;
}

async fn older_write_arriving_late_is_ignored_and_counted() {
    let (eu, us) = (region("eu").await, region("us").await);
    let (eu_carts, us_carts) = tokio::join!(carts(&eu), carts(&us));
    let [_eu_gateway, us_gateway] = link(&eu.meshes[0], &us.meshes[0], &["carts"]).await;
    wait_for_catch_up(&eu, &us).await;
    let regions = pause(&us.meshes[2], &us_gateway, "eu").await;
    eu_carts[2].set("ann", &"older".to_owned()).await.expect("set the value");
    sleep(POLL_INTERVAL).await;
    us_carts[2].set("ann", &"newer".to_owned()).await.expect("set the value");
    regions.pause("eu", false).await.expect("open regions");
    wait_for_catch_up(&eu, &us).await;
    assert_eq!(converged(&[&eu_carts, &us_carts]).await, [(b"ann".to_vec(), "newer".to_owned())]);
    let counts =
        |replica: &Replicated<String>| (replica.state().ignored, replica.state().conflicts);
    assert_eq!([&eu_carts[2], &us_carts[2]].map(counts), [(0, 0), (1, 1)]);
}

async fn federation_hits_count_replicated_values_from_the_other_region() {
    let (eu, us) = (region("eu").await, region("us").await);
    let (eu_carts, us_carts) = tokio::join!(carts(&eu), carts(&us));
    let _gateways = link(&eu.meshes[0], &us.meshes[0], &["carts"]).await;
    eu_carts[2].set("ann", &"eu".to_owned()).await.expect("set the value");
    us_carts[2].set("bob", &"us".to_owned()).await.expect("set the value");
    assert_eq!(converged(&[&eu_carts, &us_carts]).await.len(), 2);

    // The gateway and an ordinary peer, neither of which wrote a value.
    for peer in [0, 1] {
        for (key, reads) in [("ann", 5), ("bob", 3)] {
            let counts = || {
                let caches = us.meshes[peer].metrics().caches;
                let (_, stats) = caches.iter().find(|(name, _)| name == "carts").expect("a cache");
                (stats.hits, stats.federation_hits)
            };
            let before = counts();
            // A read that has to decode the value is a miss.
            eventually("the reads are hits", || {
                assert!(us_carts[peer].get(key).expect("valid UTF-8").is_some());
                counts().0 == before.0 + reads
            })
            .await;
            assert_eq!(counts().1 - before.1, if key == "ann" { reads } else { 0 }, "{key}");
        }
    }
}

simulated!(
    replicas_converge_across_regions_including_after_an_outage,
    value_that_crosses_late_keeps_its_deadline,
    values_evicted_from_the_log_still_cross_without_going_missing,
    counter_is_exact_when_peers_in_two_regions_share_a_name,
    older_write_arriving_late_is_ignored_and_counted,
    federation_hits_count_replicated_values_from_the_other_region,
);
