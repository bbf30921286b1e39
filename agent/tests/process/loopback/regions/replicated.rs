//! Replicated values across two regions that each keep a full copy.

use futures_util::future::join_all;
use weft::{Raw, Replicated};

use super::*;

/// One replica per peer of a region.
type Carts = Vec<Replicated<String>>;

async fn carts(region: &Region) -> Carts {
    let open =
        region.meshes.iter().map(|mesh| async { mesh.replicated("carts", Raw).open().await });
    join_all(open).await.into_iter().map(|held| held.expect("open succeeds")).collect()
}

fn carries(mesh: &Mesh, other: &str) -> GatewayBuilder {
    Gateway::builder(mesh).carry(["carts"]).link(other, key())
}

/// Waits until all replicas have the same entries, and returns them.
async fn same(carts: &[&Carts]) -> Vec<(Vec<u8>, String)> {
    let all = |held: &Replicated<String>| {
        let mut all: Vec<_> =
            held.scan("").map(|(key, value)| (key, value.expect("valid UTF-8"))).collect();
        all.sort_unstable();
        all
    };
    let mut first = Vec::new();
    eventually("all replicas converge", || {
        first = all(&carts[0][0]);
        carts.iter().copied().flatten().all(|held| all(held) == first)
    })
    .await;
    first
}

#[tokio::test]
async fn values_that_the_mesh_holds_are_the_same_in_all_regions_also_after_a_long_cut() {
    let (eu, us) = (region("eu").await, region("us").await);
    let (eu_carts, us_carts) = tokio::join!(carts(&eu), carts(&us));
    // Values written before the regions are linked.
    for number in 0..500 {
        eu_carts[2].set(format!("eu {number}"), &"old".to_owned()).await.expect("set the value");
    }
    us_carts[2].set("us", &"old".to_owned()).await.expect("set the value");
    let there =
        carries(&us.meshes[0], "eu").listen(ANY_PORT).start().await.expect("start the gateway");
    let addr = there.addr().expect("gateway is listening").to_string();
    let here =
        carries(&eu.meshes[0], "us").dial("us", &addr).start().await.expect("start the gateway");
    assert_eq!(same(&[&eu_carts, &us_carts]).await.len(), 501);

    // Live writes and deletions cross the link.
    let long = "x".repeat(300_000);
    us_carts[1].set("long", &long).await.expect("set the value");
    us_carts[2].delete("eu 1").await.expect("published");
    eu_carts[1].set("eu 2", &"new".to_owned()).await.expect("set the value");
    eventually("the value crosses", || eu_carts[2].get("long").is_ok_and(|found| found.is_some()))
        .await;
    let all = same(&[&eu_carts, &us_carts]).await;
    assert_eq!(all.len(), 501);
    assert!(all.contains(&(b"eu 2".to_vec(), "new".to_owned())));

    // An outage, after which new gateways start without any state.
    drop((here, there));
    us_carts[2].delete("eu 3").await.expect("published");
    eu_carts[2].delete("us").await.expect("published");
    us_carts[2].set("eu 4", &"us".to_owned()).await.expect("set the value");
    let there =
        carries(&us.meshes[1], "eu").listen(ANY_PORT).start().await.expect("start the gateway");
    let addr = there.addr().expect("gateway is listening").to_string();
    let _here =
        carries(&eu.meshes[1], "us").dial("us", &addr).start().await.expect("start the gateway");
    eventually("the deletion crosses", || {
        eu_carts[2].get("eu 3").is_ok_and(|found| found.is_none())
    })
    .await;
    let all = same(&[&eu_carts, &us_carts]).await;
    assert_eq!(all.len(), 499, "{:?}", us_carts[0].get("us"));
    assert!(all.contains(&(b"eu 4".to_vec(), "us".to_owned())));
}

#[tokio::test]
async fn value_that_crosses_late_keeps_its_deadline() {
    const TTL: Duration = Duration::from_secs(600);
    const WAITED: Duration = Duration::from_secs(3);
    let (eu, us) = (region("eu").await, region("us").await);
    let (here, there) = tokio::join!(carts(&eu), carts(&us));
    let gate =
        carries(&us.meshes[0], "eu").listen(ANY_PORT).start().await.expect("start the gateway");
    let addr = gate.addr().expect("gateway is listening").to_string();
    let _other =
        carries(&eu.meshes[0], "us").dial("us", &addr).start().await.expect("start the gateway");
    here[1].set("first", &String::new()).await.expect("set the value");
    same(&[&here, &there]).await;
    let regions = us.meshes[2].regions().await.expect("open succeeds");
    regions.pause("eu", true).await.expect("pause");
    eventually("the import is paused", || !gate.status().regions[0].imports).await;

    let left = |carts: &Replicated<String>| carts.meta("ann").expect("replica is open")?.ends_in;
    here[1].set("ann", &String::new()).ttl(TTL).await.expect("set the value");
    let has_aged = |carts| left(carts).is_some_and(|left| left < TTL - WAITED);
    eventually("the value has aged", || here.iter().all(has_aged)).await;
    regions.pause("eu", false).await.expect("resume");
    eventually("the value crosses", || left(&there[1]).is_some()).await;
    assert!(has_aged(&there[1]), "{:?} are left", left(&there[1]));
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

#[tokio::test]
async fn what_a_log_has_lost_of_values_crosses_all_the_same_and_none_is_gone_meanwhile() {
    let small = |builder: MeshBuilder| builder.log_bytes(LOG_BYTES_MIN);
    let (eu, us) = (region_of("eu", small).await, region_of("us", small).await);
    let gate =
        carries(&us.meshes[0], "eu").listen(ANY_PORT).start().await.expect("start the gateway");
    let addr = gate.addr().expect("gateway is listening").to_string();
    let _other =
        carries(&eu.meshes[0], "us").dial("us", &addr).start().await.expect("start the gateway");
    linked(&[&gate]).await;
    // Open the replicas only after the link is up.
    let open = |region: &Region| {
        let meshes = [0, 2].map(|at| region.meshes[at].clone());
        join_all(meshes.map(|mesh| async move { mesh.replicated("carts", Raw).open().await }))
    };
    let (here, there) = tokio::join!(open(&eu), open(&us));
    let [here, there] = [here, there].map(|all: Vec<Result<Replicated<Vec<u8>>, _>>| {
        all.into_iter().map(|held| held.expect("open succeeds")).collect::<Vec<_>>()
    });
    for number in 0..400 {
        here[1].set(format!("{number}"), &vec![0]).await.expect("set the value");
    }
    eventually("all values cross", || there[1].len() == 400).await;

    let regions = us.meshes[2].regions().await.expect("open regions");
    regions.pause("eu", true).await.expect("pause");
    eventually("the import stops", || !gate.status().regions[0].imports).await;
    for number in 0..400 {
        let value = noise(number, if number % 40 == 0 { 300_000 } else { 3_000 });
        here[1].set(format!("{number}"), &value).await.expect("set the value");
    }
    regions.pause("eu", false).await.expect("resume");
    eventually("all new values cross", || {
        let found = (0..400).map(|number| there[1].get(format!("{number}")).expect("any bytes"));
        let lengths: Vec<usize> = found.map(|value| value.map_or(0, |value| value.len())).collect();
        assert!(!lengths.contains(&0), "a value vanished without a deletion");
        lengths.iter().all(|&length| length > 1)
    })
    .await;
    for number in 0..400 {
        let [ours, theirs] = [&here, &there].map(|held| held[1].get(format!("{number}")));
        assert!(ours.expect("any bytes") == theirs.expect("any bytes"), "{number}");
    }
}

#[tokio::test]
async fn a_counter_counts_once_also_where_two_regions_have_peers_of_one_name() {
    let same_name = |region: &str, seed: Option<&Mesh>, name: &str| {
        let builder = peer("shop", name).region(region).separate_regions();
        start(seed.into_iter().fold(builder, |one, seed| one.seed(seed.status().addr.to_string())))
    };
    let sum = async |mesh: &Mesh| {
        let visits = mesh.replicated("visits", Raw).fold("sum", |old: u64, new| old + new);
        visits.open().await.expect("open succeeds")
    };
    let (eu, us) = (same_name("eu", None, "gate").await, same_name("us", None, "gate").await);
    let eu_web = same_name("eu", Some(&eu), "web").await;
    let (here, there) = (sum(&eu_web).await, sum(&us).await);
    let _held = sum(&eu).await;
    here.set("home", &10).await.expect("set the value");
    let link = |mesh: &Mesh, other| Gateway::builder(mesh).carry(["visits"]).link(other, key());
    let mut gateways = Vec::new();
    let connect = async |gateways: &mut Vec<Gateway>| {
        gateways.push(link(&us, "eu").listen(ANY_PORT).start().await.expect("start the gateway"));
        let addr = gateways[0].addr().expect("gateway is listening").to_string();
        gateways.push(link(&eu, "us").dial("us", &addr).start().await.expect("start the gateway"));
    };
    connect(&mut gateways).await;
    eventually("the value crosses", || there.get("home").is_ok_and(|sum| sum == Some(10))).await;
    // Make the next joiner copy the replica's state instead of replaying records.
    let keys: Vec<_> = (0..6_000_u64).map(u64::to_le_bytes).collect();
    us.cache::<u64>("other").expect("a cache").invalidate_keys(&keys).await.expect("published");
    let us_web = same_name("us", Some(&us), "web").await;
    let there = sum(&us_web).await;
    assert_eq!(there.get("home").expect("a number"), Some(10));
    gateways.clear();
    // Write slowly, so that in the meantime a peer checks whose per-writer state it can take over.
    for _ in 0..25 {
        for visits in [&here, &there] {
            visits.set("home", &1).await.expect("set the value");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    connect(&mut gateways).await;
    eventually("both regions have the total", || {
        [&here, &there].iter().all(|visits| visits.get("home").is_ok_and(|sum| sum == Some(60)))
    })
    .await;
}

#[tokio::test]
async fn an_older_write_that_comes_later_is_ignored_and_counted() {
    let (eu, us) = (region("eu").await, region("us").await);
    let (eu_carts, us_carts) = tokio::join!(carts(&eu), carts(&us));
    let there =
        carries(&us.meshes[0], "eu").listen(ANY_PORT).start().await.expect("start the gateway");
    let addr = there.addr().expect("gateway is listening").to_string();
    let _here =
        carries(&eu.meshes[0], "us").dial("us", &addr).start().await.expect("start the gateway");
    has_all(&eu, &us).await;
    let regions = us.meshes[2].regions().await.expect("open regions");
    regions.pause("eu", true).await.expect("open regions");
    eventually("the import stops", || !there.status().regions[0].imports).await;
    eu_carts[2].set("ann", &"older".to_owned()).await.expect("set the value");
    let written =
        eu_carts[2].meta("ann").expect("replica is open").expect("the value exists").written_at;
    eventually("the wall clock advances", || written.elapsed().is_ok_and(|since| since > POLL))
        .await;
    us_carts[2].set("ann", &"newer".to_owned()).await.expect("set the value");
    regions.pause("eu", false).await.expect("open regions");
    has_all(&eu, &us).await;
    assert_eq!(same(&[&eu_carts, &us_carts]).await, [(b"ann".to_vec(), "newer".to_owned())]);
    let counts = |held: &Replicated<String>| (held.state().ignored, held.state().conflicts);
    assert_eq!([&eu_carts[2], &us_carts[2]].map(counts), [(0, 0), (1, 1)]);
}
