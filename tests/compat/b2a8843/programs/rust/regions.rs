//! Cross-region invalidation and replication, with `eu` as the hub for `us` and `ap`.
//!
//! Shows four scenarios: waiting for one region, cascading a high-priority invalidation,
//! replicating sessions, and sharing a computed result.
//!
//! Run it with `cargo run --features regions --example regions`.

use std::time::Duration;

use weft::{
    Cache, EntryOptions, Gateway, Key, Mesh, Priority, Raw, Replicated, Stage, WatchEvent,
    WatchFilter,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const TIMEOUT: Duration = Duration::from_secs(10);
const FORWARDED_NAMESPACES: [&str; 4] = ["profiles", "shop", "sessions", "reports"];

/// A region with a single peer, which is also its gateway.
struct Region {
    mesh: Mesh,
    gateway: Gateway,
}

/// Starts a region that is linked to `links`. If `hub` is given, it dials `eu` at that address.
async fn region(name: &str, key: &Key, links: &[&str], hub: Option<&str>) -> Result<Region> {
    let any_port = "127.0.0.1:0".parse()?;
    let mesh = Mesh::builder("shop").name(name).region(name).separate_regions().bind(any_port);
    let mesh = mesh.start().await?;
    let mut gateway = Gateway::builder(&mesh).carry(FORWARDED_NAMESPACES).listen(any_port);
    for other in links {
        gateway = gateway.link(*other, key.clone());
    }
    if let Some(addr) = hub {
        gateway = gateway.dial("eu", addr);
    }
    Ok(Region { gateway: gateway.start().await?, mesh })
}

/// Polls `condition` until it is true, for up to `TIMEOUT`.
async fn wait_until(mut condition: impl FnMut() -> bool) -> Result<()> {
    let done = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    Ok(tokio::time::timeout(TIMEOUT, done).await?)
}

/// Opens a cache and stores a placeholder value under `key`.
fn with_value(mesh: &Mesh, name: &str, key: &str, options: &EntryOptions) -> Result<Cache<String>> {
    let cache = mesh.cache::<String>(name)?;
    assert!(cache.reserve(key).fill_with_options("old".to_owned(), options));
    Ok(cache)
}

/// Invalidates a profile and waits only for `us`. The invalidation reaches `ap` asynchronously.
async fn profiles(eu: &Mesh, us: &Mesh, ap: &Mesh) -> Result<()> {
    let plain = EntryOptions::new();
    let in_us = with_value(us, "profiles", "ann", &plain)?;
    let in_ap = with_value(ap, "profiles", "ann", &plain)?;
    let (regions, change) =
        (eu.regions().await?, eu.invalidate("profiles", "ann").reason("address changed"));
    change.wait(&regions, Stage::Applied).in_regions(["us"]).await?;
    assert_eq!(in_us.get("ann"), None);
    println!("profiles: us applied the invalidation");
    wait_until(|| in_ap.get("ann").is_none()).await?;
    println!("profiles: ap applied it asynchronously");
    Ok(())
}

/// Invalidates many stock levels, then a price. The price overtakes those that are still queued, and
/// the cascade also removes the page that depends on it.
async fn prices(eu: &Mesh, us: &Mesh) -> Result<()> {
    let shop = with_value(us, "shop", "price/7", &EntryOptions::new())?;
    let page = EntryOptions::new().depends_on("price/7");
    assert!(shop.reserve("page/7").fill_with_options("12.00".to_owned(), &page));
    let mut watch = us.watch(WatchFilter::namespace("shop")).await;
    let stock: Vec<String> = (0..20_000).map(|product| format!("stock/{product}")).collect();
    eu.cache::<String>("shop")?.invalidate_keys(&stock).await?;
    eu.invalidate("shop", "price/7")
        .cascade()
        .priority(Priority::High)
        .reason("sale started")
        .await?;
    let mut applied = 0;
    loop {
        let Some(WatchEvent::Applied(record)) = watch.next().await else { continue };
        if record.reason.as_deref() == Some("sale started") {
            assert_eq!((shop.get("price/7"), shop.get("page/7")), (None, None));
            println!("prices: the price overtook {} stock invalidations", stock.len() - applied);
            return Ok(());
        }
        applied += 1;
    }
}

/// Stores sessions in a replicated namespace. Writes and deletions reach the backup region.
async fn sessions(main: &Replicated<String>, backup: &Replicated<String>) -> Result<()> {
    for id in ["phone", "laptop"] {
        main.set(id, &"ann".to_owned()).tag("user:ann").await?;
    }
    main.set("desk", &"bob".to_owned()).tag("user:bob").await?;
    wait_until(|| backup.len() == 3).await?;
    println!("sessions: the backup region has all three sessions");
    main.delete_tag("user:ann").await?;
    wait_until(|| backup.get("phone").is_ok_and(|found| found.is_none()) && backup.len() == 1)
        .await?;
    assert_eq!(backup.get("desk")?.as_deref(), Some("bob"));
    println!("sessions: ann is logged out in both regions; bob's session remains");
    Ok(())
}

/// Computes an expensive result once in `eu` and displays it in `us`.
async fn reports(us: &Mesh, in_eu: &Replicated<String>, in_us: &Replicated<String>) -> Result<()> {
    let mut watch = us.watch(WatchFilter::namespace("reports").key("revenue")).await;
    in_eu.set("revenue", &"1,234,567".to_owned()).await?;
    while in_us.get("revenue")?.is_none() {
        watch.next().await; // A dashboard would redraw on each event.
    }
    println!("reports: the dashboard in us shows {}", in_us.get("revenue")?.unwrap_or_default());
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // A fixed key is fine for an example. Generate a real one with `weft keys new`.
    let key = Key::from_bytes([7; 32]);
    let eu = region("eu", &key, &["us", "ap"], None).await?;
    let addr = eu.gateway.addr().ok_or("the gateway is not listening")?.to_string();
    let us = region("us", &key, &["eu"], Some(&addr)).await?;
    let ap = region("ap", &key, &["eu"], Some(&addr)).await?;
    // Wait for the links to come up before running the scenarios.
    eu.mesh.regions().await?.wait(Stage::Applied).in_regions(["us", "ap"]).await?;
    let open = |region: &Region, name| region.mesh.replicated::<String>(name, Raw).open();
    let [in_eu, in_us] = [open(&eu, "sessions").await?, open(&us, "sessions").await?];
    profiles(&eu.mesh, &us.mesh, &ap.mesh).await?;
    prices(&eu.mesh, &us.mesh).await?;
    sessions(&in_eu, &in_us).await?;
    let [in_eu, in_us] = [open(&eu, "reports").await?, open(&us, "reports").await?];
    reports(&us.mesh, &in_eu, &in_us).await?;
    Ok(())
}
