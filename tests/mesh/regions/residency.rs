//! Replicated namespaces that are limited to named regions.

use weft::region::OperationError;
use weft::replicated::ReplicatedError;
use weft::{Raw, Replicated};

use super::sites::{connect, has, open_carts, set, site, traffic, wait_applied};
use super::*;

async fn open(mesh: &Mesh, regions: &[&str]) -> Result<Replicated<String>, ReplicatedError> {
    mesh.replicated("carts", Raw).regions(regions.iter().copied()).open().await
}

async fn limited(mesh: &Mesh) -> Replicated<String> {
    open(mesh, &["eu", "us"]).await.expect("open succeeds")
}

async fn assert_not_imported_in_us(mesh: &Mesh) {
    let regions = mesh.regions().await.expect("open regions");
    let wait = regions.wait(Stage::Imported).in_regions(["us"]).namespace("carts");
    let result = wait.timeout(Duration::from_secs(2)).await;
    assert!(matches!(result, Err(OperationError::TimedOut(_))), "{result:?}");
}

async fn limited_namespace_rejects_invalid_lists_and_peers_outside_them() {
    let (eu, mixed) = tokio::join!(site("eu"), start(peer("shop", "mixed").region("eu")));
    assert!(matches!(open(&eu, &[]).await, Err(ReplicatedError::NoRegions)));
    for name in ["", "us east", "é", &"x".repeat(28)] {
        let result = open(&eu, &["eu", name]).await;
        assert!(matches!(result, Err(ReplicatedError::InvalidRegion { .. })), "{name:?}");
    }
    let many: Vec<_> = (0..33).map(|number| format!("region-{number}")).collect();
    let result = open(&eu, &Vec::from_iter(many.iter().map(String::as_str))).await;
    assert!(matches!(result, Err(ReplicatedError::TooManyRegions { len: 33, max: 32 })));
    assert!(matches!(open(&eu, &["us"]).await, Err(ReplicatedError::OutsideRegions { .. })));
    assert!(matches!(open(&mixed, &["eu"]).await, Err(ReplicatedError::RegionsNotSeparate)));

    let _carts = limited(&eu).await;
    let other = peer("shop", "eu-2").region("eu").separate_regions();
    let other = start(other.seed(eu.status().addr.to_string())).await;
    assert!(matches!(open(&other, &["eu"]).await, Err(ReplicatedError::Terms { .. })));
    let unlimited = other.replicated::<String>("carts", Raw).open().await;
    assert!(matches!(unlimited, Err(ReplicatedError::Terms { .. })));
    open(&other, &["us", "eu"]).await.expect("the order does not matter");
}

async fn limited_causal_values_cross_a_named_hub_and_skip_the_unnamed_region() {
    let (hub, eu, us, ap) = tokio::join!(site("hub"), site("eu"), site("us"), site("ap"));
    let causal = async |mesh: &Mesh| {
        let builder = mesh.replicated::<String>("carts", Raw).regions(["eu", "hub", "us"]);
        builder.causal().open().await.expect("open succeeds")
    };
    // `ap` opens the namespace without the list, and is linked to two of the named regions.
    let (_in_hub, in_eu, in_us, in_ap) =
        tokio::join!(causal(&hub), causal(&eu), causal(&us), open_carts(&ap));
    for carts in [&in_eu, &in_us, &in_ap] {
        set(carts, "early").await;
    }
    let links = [(0, 1), (0, 2), (0, 3), (1, 3)];
    let often = |gateway: GatewayBuilder| gateway.compare_every(Duration::from_millis(200));
    let gateways = connect(&[&hub, &eu, &us, &ap], &links, often).await;
    in_eu.set("large", &"x".repeat(200_000)).await.expect("set the value");
    set(&in_eu, "late").await;
    set(&in_ap, "foreign").await;
    eventually("the named regions converge", || {
        let siblings = |carts: &Replicated<String>| carts.siblings("early").expect("causal").len();
        has(&in_us, "late") && has(&in_us, "large") && [&in_eu, &in_us].map(siblings) == [2, 2]
    })
    .await;
    wait_for_warning(&ap, "names other regions").await;
    wait_applied(&ap, &["eu", "hub"]).await;
    assert!(!has(&in_eu, "foreign") && !has(&in_us, "foreign"));
    assert_eq!(in_ap.len(), 2, "only its own values");
    assert_eq!(["eu", "hub"].map(|from| traffic(&gateways[3], from).values_received), [0, 0]);
}

async fn limited_values_stop_at_an_unnamed_hub_with_a_warning() {
    let (hub, eu, us) = tokio::join!(site("hub"), site("eu"), site("us"));
    let (in_eu, in_us) = tokio::join!(limited(&eu), limited(&us));
    let gateways = connect(&[&hub, &eu, &us], &[(0, 1), (0, 2)], |gateway| gateway).await;
    set(&in_eu, "ann").await;
    wait_for_warning(&us, "from region eu are not forwarded here").await;
    wait_applied(&eu, &["hub"]).await;
    let regions = eu.regions().await.expect("open regions");
    let invalidation = eu.invalidate("users", "ann").wait(&regions, Stage::Applied);
    invalidation.in_regions(["us"]).await.expect("other namespaces use the route");
    assert_not_imported_in_us(&eu).await;
    assert!(!has(&in_us, "ann"));
    assert_eq!(traffic(&gateways[0], "eu").values_received, 0);
    assert!(!hub.status().warnings.iter().any(|warning| warning.contains("carts")));
}

async fn limited_values_are_refused_by_a_named_region_that_omits_the_list() {
    let (eu, us) = tokio::join!(site("eu"), site("us"));
    let (in_eu, unlimited) = tokio::join!(limited(&eu), open_carts(&us));
    let gateways = connect(&[&eu, &us], &[(0, 1)], |gateway| gateway).await;
    set(&in_eu, "ann").await;
    eventually("the value arrives", || traffic(&gateways[1], "eu").values_received == 1).await;
    assert_not_imported_in_us(&eu).await;
    assert!(!has(&unlimited, "ann"), "this replica would pass it on to any region");

    drop(unlimited);
    let mut reopened = open(&us, &["eu", "us"]).await;
    let deadline = now() + TIMEOUT;
    // A round of anti-entropy keeps the old replica open until it ends.
    while reopened.is_err() && now() < deadline {
        sleep(POLL_INTERVAL).await;
        reopened = open(&us, &["eu", "us"]).await;
    }
    wait_applied(&eu, &["us"]).await;
    assert!(has(&reopened.expect("open succeeds"), "ann"));
}

async fn gateway_that_meets_a_list_is_unhealthy_and_confirms_no_values() {
    let in_eu = |name| peer("shop", name).region("eu").separate_regions();
    let (eu, writer, us) = tokio::join!(site("eu"), start(in_eu("writer")), site("us"));
    let (unlimited, in_writer, in_us) =
        tokio::join!(open_carts(&eu), open(&writer, &["eu"]), open_carts(&us));
    let _gateways = connect(&[&eu, &us], &[(0, 1)], |gateway| gateway).await;
    set(&unlimited, "early").await;
    wait_applied(&eu, &["us"]).await;

    // This peer joins the two meshes of `eu`.
    let seeds = [&eu, &writer].map(|mesh| mesh.status().addr.to_string());
    let _bridge = start(seeds.into_iter().fold(in_eu("bridge"), MeshBuilder::seed)).await;
    let is_reported = || eu.health().findings.iter().any(|it| it.code == "regions_mismatch");
    eventually("the gateway meets the list", is_reported).await;
    assert_eq!(eu.health().status, weft::Health::Unhealthy);
    let in_writer = in_writer.expect("open succeeds");
    set(&in_writer, "limited").await;
    set(&unlimited, "late").await;
    assert_not_imported_in_us(&eu).await;
    assert_eq!((has(&in_us, "early"), in_us.len()), (true, 1));

    // Nor do records without the list reach the limited replica.
    set(&in_us, "foreign").await;
    in_us.clear().await.expect("clear succeeds");
    wait_applied(&us, &["eu"]).await;
    assert_eq!((has(&in_writer, "limited"), in_writer.len()), (true, 1));
}

simulated!(
    limited_namespace_rejects_invalid_lists_and_peers_outside_them,
    limited_causal_values_cross_a_named_hub_and_skip_the_unnamed_region,
    limited_values_stop_at_an_unnamed_hub_with_a_warning,
    limited_values_are_refused_by_a_named_region_that_omits_the_list,
    gateway_that_meets_a_list_is_unhealthy_and_confirms_no_values,
);
