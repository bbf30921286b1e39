//! The `applied` stage and the reported lag are either accurate or withheld with a warning.

use weft::mesh::HorizonPolicy;
use weft::region::{OperationError, Progress};
use weft::{PublishError, Raw, Replicated};

use super::*;

const NAMESPACES: &[&str] = &["users", "carts"];

/// A gateway and an application peer.
async fn pair(name: &str, configure: impl Fn(MeshBuilder) -> MeshBuilder) -> [Mesh; 2] {
    let builder =
        |number| peer("shop", &format!("{name}-{number}")).region(name).separate_regions();
    start_cluster([0, 1].map(builder).map(configure)).await
}

async fn carts(meshes: &[Mesh; 2]) -> [Replicated<Vec<u8>>; 2] {
    let [first, second] = meshes.each_ref().map(|mesh| mesh.replicated("carts", Raw).open());
    <[_; 2]>::from(tokio::join!(first, second)).map(|opened| opened.expect("open succeeds"))
}

/// Waits for `applied` in `us`, and returns the progress there.
async fn wait(mesh: &Mesh, namespace: &str, timeout: Duration) -> Progress {
    let regions = mesh.regions().await.expect("open succeeds");
    let wait = regions.wait(Stage::Applied).in_regions(["us"]).namespace(namespace);
    match wait.timeout(timeout).await {
        Ok(operation) | Err(OperationError::TimedOut(operation)) => operation.regions["us"].clone(),
        Err(error) => panic!("{error}"),
    }
}

/// Long enough for a gateway that does not withhold `applied` to report it.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

async fn applied_is_withheld_until_the_importer_has_a_replica() {
    let (eu, us) = tokio::join!(pair("eu", |peer| peer), pair("us", |peer| peer));
    let eu_carts = carts(&eu).await;
    eu_carts[1].set("ann", &vec![1]).await.expect("published");
    let _gateways = link_and_flush(&eu[0], &us[0], NAMESPACES).await;
    assert!(wait(&eu[1], "carts", SHORT_TIMEOUT).await.stage < Stage::Imported);
    wait_for_warning(&us[0], "this gateway does not replicate").await;
    assert_eq!(wait(&eu[1], "users", TIMEOUT).await.stage, Stage::Applied, "other namespaces work");

    let us_carts = carts(&us).await;
    assert_eq!(wait(&eu[1], "carts", TIMEOUT).await.stage, Stage::Applied);
    assert_eq!(us_carts[1].get("ann").expect("any bytes"), Some(vec![1]));
    let is_quiet = || !us[0].status().warnings.iter().any(|warning| warning.contains("carts"));
    eventually("the warning ends", is_quiet).await;
}

async fn applied_is_withheld_if_regions_merge_differently() {
    let (eu, us) = tokio::join!(pair("eu", |peer| peer), pair("us", |peer| peer));
    let _gateways = link_and_flush(&eu[0], &us[0], NAMESPACES).await;
    let sums = us[0].replicated("carts", Raw).fold("sum", |old: u64, new| old + new).open();
    let (eu_carts, sums) = tokio::join!(carts(&eu), sums);
    let _sums = sums.expect("open succeeds");
    eu_carts[1].set("ann", &vec![1]).await.expect("published");
    assert!(wait(&eu[1], "carts", SHORT_TIMEOUT).await.stage < Stage::Imported);
    wait_for_warning(&us[0], "different codec or merge function").await;
}

async fn applied_waits_for_large_values_and_for_values_that_left_the_log() {
    let small_log = |peer: MeshBuilder| peer.log_bytes(LOG_BYTES_MIN);
    let (eu, us) = tokio::join!(pair("eu", small_log), pair("us", |peer| peer));
    let (eu_carts, us_carts) = tokio::join!(carts(&eu), carts(&us));
    let [_eu_gateway, us_gateway] = link_and_flush(&eu[0], &us[0], NAMESPACES).await;
    let importing = us[0].regions().await.expect("open succeeds");
    for (round, is_paused) in [false, true].into_iter().enumerate() {
        if is_paused {
            importing.pause("eu", true).await.expect("published");
            eventually("the import stops", || !us_gateway.status().regions[0].imports).await;
        }
        let value = |key| replicated::noise(4 * round + key, 1_000_000);
        for key in 0..4 {
            eu_carts[1].set(key.to_string(), &value(key)).await.expect("published");
        }
        importing.pause("eu", false).await.expect("published");
        assert_eq!(wait(&eu[1], "carts", TIMEOUT).await.stage, Stage::Applied);
        let found: Vec<_> = (0..4).map(|key| us_carts[1].get(format!("{key}"))).collect();
        for (key, found) in found.into_iter().enumerate() {
            assert!(found.expect("any bytes") == Some(value(key)), "key {key}, round {round}");
        }
    }
}

async fn silent_seed_is_awaited_if_strict_and_named_as_down_otherwise() {
    let seed = "192.0.2.1:7946".to_owned();
    let with_policy = async |policy| {
        let configure = |peer: MeshBuilder| peer.horizon_policy(policy).seed(&seed);
        let (eu, us) = tokio::join!(pair("eu", |peer| peer), pair("us", configure));
        let [eu_gateway, _us_gateway] = link_and_flush(&eu[0], &us[0], NAMESPACES).await;
        wait_for_warning(&us[0], &format!("seeds have never answered ({seed})")).await;
        let regions = eu[1].regions().await.expect("open succeeds");
        let (id, deadline) = (regions.id().await.expect("an ID"), now() + TIMEOUT);
        loop {
            let progress =
                regions.status(&id).await.expect("a local operation").regions.remove("us");
            if let Some(progress) = progress.filter(|progress| progress.stage >= Stage::Imported) {
                break (progress, eu_gateway.status().regions[0].age);
            }
            assert!(now() < deadline, "the other region does not respond");
            sleep(POLL_INTERVAL).await;
        }
    };
    let ((strict, lag), (available, _)) =
        tokio::join!(with_policy(HorizonPolicy::Strict), with_policy(HorizonPolicy::Available));
    assert_eq!((strict.stage, strict.laggards, lag), (Stage::Imported, vec![seed.clone()], None));
    assert_eq!(available.down, [seed]);
}

async fn restarted_gateway_without_seeds_withholds_lag_until_it_is_found() {
    let (eu, us) = tokio::join!(pair("eu", |peer| peer), pair("us", |peer| peer));
    let builder = Gateway::builder(&eu[0]).carry(["users"]).link("us", key()).listen(ANY_PORT);
    let eu_gateway = [builder.start().await.expect("a free port")];
    let before = dialing_gateway(&us[0], "eu", &eu_gateway).await;
    eventually("the lag is known", || eu_gateway[0].status().regions[0].age.is_some()).await;
    drop(before);

    let alone = start(peer("shop", "us-2").region("us").separate_regions()).await;
    let _after = dialing_gateway(&alone, "eu", &eu_gateway).await;
    let started = now();
    wait_for_warning(&alone, "waiting for its peers to find it").await;
    let elapsed = now() - started;
    assert!(
        eu_gateway[0].status().regions[0].age >= Some(elapsed),
        "the lag has grown since the start"
    );

    let finder = peer("shop", "us-3").region("us").separate_regions();
    let _finder = start(finder.seed(alone.status().addr.to_string())).await;
    let is_fresh = || eu_gateway[0].status().regions[0].age < Some(now() - started);
    eventually("the lag is reported again", is_fresh).await;
}

async fn region_names_asks_a_gateway_without_becoming_a_replica() {
    let eu = pair("eu", |peer| peer).await;
    assert_eq!(eu[1].region_names().await, None);
    let gateway = listening_gateway(&eu[0], "us").await;
    let deadline = now() + TIMEOUT;
    while eu[1].region_names().await != Some(["us".to_owned()].into()) {
        assert!(now() < deadline, "{:?}", gateway.status());
        sleep(POLL_INTERVAL).await;
    }
}

async fn only_regions_rejects_invalid_name_as_a_region() {
    let mesh = start(peer("shop", "alone")).await;
    for name in ["", "us east"] {
        let result = mesh.invalidate("users", "ann").only_regions([name]).await;
        assert_eq!(result, Err(PublishError::InvalidRegion { name: name.to_owned() }));
    }
}

simulated!(
    applied_is_withheld_until_the_importer_has_a_replica,
    applied_is_withheld_if_regions_merge_differently,
    applied_waits_for_large_values_and_for_values_that_left_the_log,
    silent_seed_is_awaited_if_strict_and_named_as_down_otherwise,
    restarted_gateway_without_seeds_withholds_lag_until_it_is_found,
    region_names_asks_a_gateway_without_becoming_a_replica,
    only_regions_rejects_invalid_name_as_a_region,
);
