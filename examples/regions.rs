//! Three regions, and four things that people do with them.
//!
//! Run it with `cargo run --features regions --example regions`.

use std::time::Duration;

use weft::{
    Cache, EntryOptions, Gateway, Key, Mesh, Priority, Raw, Replicated, Stage, WatchEvent,
    WatchFilter,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PATIENCE: Duration = Duration::from_secs(10);
const CARRIED: [&str; 4] = ["profiles", "shop", "sessions", "reports"];

/// A region with one peer, which is its gateway too.
struct Region {
    mesh: Mesh,
    gateway: Gateway,
}

async fn region(name: &str, key: &Key, links: &[&str], dial: Option<&str>) -> Result<Region> {
    let any_port = "127.0.0.1:0".parse()?;
    let mesh = Mesh::builder("shop").name(name).region(name).separate_regions().bind(any_port);
    let mesh = mesh.start().await?;
    let mut gateway = Gateway::builder(&mesh).carry(CARRIED).listen(any_port);
    for other in links {
        gateway = gateway.link(*other, key.clone());
    }
    if let Some(addr) = dial {
        gateway = gateway.dial("eu", addr);
    }
    Ok(Region { gateway: gateway.start().await?, mesh })
}

/// Waits until something holds.
async fn until(mut holds: impl FnMut() -> bool) -> Result<()> {
    let done = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    Ok(tokio::time::timeout(PATIENCE, done).await?)
}

/// A cache in which a key has a value.
fn with_value(mesh: &Mesh, name: &str, key: &str, options: &EntryOptions) -> Result<Cache<String>> {
    let cache = mesh.cache::<String>(name)?;
    assert!(cache.reserve(key).fill_with_options("old".to_owned(), options));
    Ok(cache)
}

/// Who pays for it changes her profile, and is told so when the region that she travels to knows. Nobody waits for the others.
async fn profiles(eu: &Mesh, us: &Mesh, ap: &Mesh) -> Result<()> {
    let plain = EntryOptions::new();
    let there = with_value(us, "profiles", "ann", &plain)?;
    let elsewhere = with_value(ap, "profiles", "ann", &plain)?;
    let (regions, change) =
        (eu.regions().await?, eu.invalidate("profiles", "ann").reason("a new address"));
    change.wait(&regions, Stage::Applied).in_regions(["us"]).await?;
    assert_eq!(there.get("ann"), None);
    println!("profiles: us has dropped the old one");
    until(|| elsewhere.get("ann").is_none()).await?;
    println!("profiles: so has ap, for which nobody waited");
    Ok(())
}

/// A price changes, and then a flood of stock figures. The other region drops them in this order, and first what was made of the price.
async fn prices(eu: &Mesh, us: &Mesh) -> Result<()> {
    let shop = with_value(us, "shop", "price/7", &EntryOptions::new())?;
    let page = EntryOptions::new().depends_on("price/7");
    assert!(shop.reserve("page/7").fill_with_options("12.00".to_owned(), &page));
    let mut watch = us.watch(WatchFilter::namespace("shop")).await;
    eu.invalidate("shop", "price/7")
        .cascade()
        .priority(Priority::High)
        .reason("a sale begins")
        .await?;
    let stock: Vec<String> = (0..20_000).map(|article| format!("stock/{article}")).collect();
    eu.cache::<String>("shop")?.invalidate_keys(&stock).await?;
    let mut dropped = 0;
    while dropped <= stock.len() {
        let Some(WatchEvent::Applied(record)) = watch.next().await else { continue };
        if record.reason.as_deref() == Some("a sale begins") {
            assert_eq!((shop.get("price/7"), shop.get("page/7")), (None, None));
            println!("prices: {dropped} stock figures came before the price");
        }
        dropped += 1;
    }
    Ok(())
}

/// Sessions live in the mesh, and a second region has them too. Who logs out does so in both.
async fn sessions(main: &Replicated<String>, backup: &Replicated<String>) -> Result<()> {
    for id in ["phone", "laptop"] {
        main.set(id, &"ann".to_owned()).tag("user:ann").await?;
    }
    main.set("desk", &"bob".to_owned()).tag("user:bob").await?;
    until(|| backup.len() == 3).await?;
    println!("sessions: the backup has all three");
    main.delete_tag("user:ann").await?;
    until(|| backup.get("phone").is_ok_and(|found| found.is_none()) && backup.len() == 1).await?;
    assert_eq!(backup.get("desk")?.as_deref(), Some("bob"));
    println!("sessions: ann is logged out there as well, and bob is not");
    Ok(())
}

/// A figure that takes long to work out is worked out once, and every dashboard has it.
async fn reports(us: &Mesh, here: &Replicated<String>, there: &Replicated<String>) -> Result<()> {
    let mut watch = us.watch(WatchFilter::namespace("reports").key("revenue")).await;
    here.set("revenue", &"1,234,567".to_owned()).await?;
    while there.get("revenue")?.is_none() {
        watch.next().await; // a dashboard draws what has changed
    }
    println!("reports: the dashboard in us shows {}", there.get("revenue")?.unwrap_or_default());
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // `weft keys new` makes one that nobody else has.
    let key = Key::from_bytes([7; 32]);
    let eu = region("eu", &key, &["us", "ap"], None).await?;
    let addr = eu.gateway.addr().ok_or("it listens")?.to_string();
    let us = region("us", &key, &["eu"], Some(&addr)).await?;
    let ap = region("ap", &key, &["eu"], Some(&addr)).await?;
    eu.mesh.regions().await?.wait(Stage::Applied).in_regions(["us", "ap"]).await?;
    let held = |region: &Region, name| region.mesh.replicated::<String>(name, Raw).open();
    let [here, there] = [held(&eu, "sessions").await?, held(&us, "sessions").await?];
    profiles(&eu.mesh, &us.mesh, &ap.mesh).await?;
    prices(&eu.mesh, &us.mesh).await?;
    sessions(&here, &there).await?;
    let [here, there] = [held(&eu, "reports").await?, held(&us, "reports").await?];
    reports(&us.mesh, &here, &there).await?;
    Ok(())
}
