//! Replication tiers in one cache, with a custom strategy and a write guard.
//!
//! Run it with `cargo run --example tiers`.

use std::convert::Infallible;
use std::time::Duration;

use weft::{
    Cache, CoherenceState, Mesh, Plan, Policy, Priority, PublishError, Raw, ReplicationStrategy,
    Tier, Versioned, WriteFacts,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
type Shop = Cache<Versioned<u64>>;

/// Makes a recall take effect on every peer before the call returns, whatever the key's policy.
struct RecallsFirst;

impl ReplicationStrategy for RecallsFirst {
    fn plan(&self, key: &[u8], facts: &WriteFacts) -> Plan {
        if key.ends_with(b"/recalled") {
            Plan::new(Tier::Immediate, "a recalled product must not sell").priority(Priority::High)
        } else {
            Plan::new(facts.tier, "as configured")
        }
    }
}

/// Refuses to change the tax rates, which another service owns.
fn owned_keys_only(key: &[u8], _: CoherenceState) -> std::result::Result<(), String> {
    if key.starts_with(b"tax/") { Err("the billing service owns tax rates".into()) } else { Ok(()) }
}

fn open(mesh: &Mesh) -> Result<Shop> {
    Ok(mesh
        .cache_builder::<Versioned<u64>>("shop")
        .push(Raw)
        .tier(Tier::Auto)
        .policy("price/*", Policy::new().tier(Tier::Async))
        .policy("views/*", Policy::new().tier(Tier::Lazy))
        .strategy(RecallsFirst)
        .write_guard(owned_keys_only)
        .build()?)
}

async fn write(shop: &Shop, key: &str, version: u64, value: u64) -> Result<()> {
    println!("{key}: {}", shop.explain(key));
    // A real application would update its database here, and return the row's new version.
    shop.write_through(key, async || Ok::<_, Infallible>(Versioned::new(version, value))).await?;
    Ok(())
}

async fn wait_until(condition: impl Fn() -> bool) -> Result<()> {
    let done = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    Ok(tokio::time::timeout(Duration::from_secs(30), done).await?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let any_port = "127.0.0.1:0".parse()?;
    let one = Mesh::builder("shop").bind(any_port).start().await?;
    let seed = one.status().addr.to_string();
    let other = Mesh::builder("shop").bind(any_port).seed(seed).start().await?;
    for mesh in [&one, &other] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let (writer, reader) = (open(&one)?, open(&other)?);
    for key in ["product/7/recalled", "price/7", "views/7", "stock/7"] {
        reader.reserve(key).fill(Versioned::new(1, 0));
    }
    let read = |key| reader.get(key).map(|found| found.value);

    // Immediate: the old value is gone from the other peer when the write returns.
    write(&writer, "product/7/recalled", 2, 1).await?;
    assert_ne!(read("product/7/recalled"), Some(0));

    // Async: the other peer gets the new value without loading it.
    write(&writer, "price/7", 2, 120).await?;
    wait_until(|| read("price/7") == Some(120)).await?;

    // Lazy: the other peer only drops its copy.
    write(&writer, "views/7", 2, 5_000).await?;
    wait_until(|| read("views/7").is_none()).await?;

    // Auto: the value is pushed once it is read much more often than it is written.
    println!("stock/7: {}", writer.explain("stock/7"));
    for _ in 0..25 {
        let _ = writer.get("stock/7");
    }
    write(&writer, "stock/7", 2, 41).await?;
    wait_until(|| read("stock/7") == Some(41)).await?;

    let Err(error @ PublishError::Refused { .. }) = writer.begin_write("tax/eu").await else {
        return Err("the guard should have refused the write".into());
    };
    println!("tax/eu: {error}");
    one.leave().await;
    other.leave().await;
    Ok(())
}
