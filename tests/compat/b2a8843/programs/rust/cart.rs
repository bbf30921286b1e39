//! Two regions edit one shopping cart during a partition, and no item is lost.
//!
//! A causal namespace keeps both carts as siblings, and the resolver [`union`] merges them on each
//! read. With last-writer-wins, one region's additions would disappear.
//!
//! The resolver favours additions. It sees the carts but not the edits, so it cannot tell an item
//! that one region removed from an item that the other added. A removal or a lower quantity is
//! therefore undone by any concurrent edit of the cart, and two concurrent increases of a quantity
//! count as the larger one. A removal lasts if no edit is concurrent with it. If concurrent removals
//! must last too, store each item as a field with `open_maps`.
//!
//! Run it with `cargo run --features regions,json --example cart`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use weft::{Gateway, Json, Key, Mesh, Replicated, Sibling};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The quantity of each item.
type Cart = BTreeMap<String, u32>;

const TIMEOUT: Duration = Duration::from_secs(60);
const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const CUSTOMER: &str = "ann";

/// Merges concurrent carts, keeping every item with its highest quantity.
fn union(siblings: Vec<Sibling<Cart>>) -> Cart {
    let mut merged = Cart::new();
    for (item, quantity) in siblings.into_iter().flat_map(|sibling| sibling.value) {
        let highest = merged.entry(item).or_default();
        *highest = quantity.max(*highest);
    }
    merged
}

/// A region with a single peer.
struct Region {
    mesh: Mesh,
    carts: Replicated<Cart>,
}

impl Region {
    async fn start(name: &str) -> Result<Self> {
        let mesh = Mesh::builder("shop").name(name).region(name).separate_regions().bind(ANY_PORT);
        let mesh = mesh.start().await?;
        let carts = mesh.replicated("carts", Json).resolve("union", union).open().await?;
        Ok(Self { mesh, carts })
    }

    /// Sets the quantity of an item. A quantity of zero removes it.
    async fn put(&self, item: &str, quantity: u32) -> Result<()> {
        let (mut cart, clock) = self.carts.get_with_clock(CUSTOMER)?.unwrap_or_default();
        cart.insert(item.to_owned(), quantity);
        cart.retain(|_, quantity| *quantity > 0);
        // `after` replaces only the carts that were read. One that arrived since stays a sibling.
        Ok(self.carts.set(CUSTOMER, &cart).after(&clock).await?)
    }
}

/// Links the regions until the gateways are dropped.
async fn link(eu: &Region, us: &Region) -> Result<[Gateway; 2]> {
    // A fixed key is fine for an example. Generate a real one with `weft keys new`.
    let key = Key::from_bytes([7; 32]);
    let gateway = |region: &Region, other: &str| {
        Gateway::builder(&region.mesh).carry(["carts"]).link(other, key.clone())
    };
    let in_eu = gateway(eu, "us").listen(ANY_PORT).start().await?;
    let addr = in_eu.addr().ok_or("the gateway is not listening")?.to_string();
    Ok([in_eu, gateway(us, "eu").dial("eu", addr).start().await?])
}

/// Waits until each region has `siblings` siblings that resolve to exactly `items`.
async fn expect(regions: &[&Region], siblings: usize, items: &[(&str, u32)]) -> Result<Cart> {
    let cart: Cart = items.iter().map(|&(item, quantity)| (item.to_owned(), quantity)).collect();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    for Region { mesh, carts } in regions {
        loop {
            let found = (carts.siblings(CUSTOMER)?.len(), carts.get(CUSTOMER)?.unwrap_or_default());
            if found == (siblings, cart.clone()) {
                break;
            }
            let (name, is_in_time) = (mesh.name(), tokio::time::Instant::now() < deadline);
            assert!(is_in_time, "{name} has {found:?} instead of {:?}", (siblings, &cart));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    Ok(cart)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let (eu, us) = tokio::try_join!(Region::start("eu"), Region::start("us"))?;
    let gateways = link(&eu, &us).await?;
    eu.put("tea", 1).await?;
    eu.put("milk", 1).await?;
    println!("linked: {:?}", expect(&[&eu, &us], 1, &[("milk", 1), ("tea", 1)]).await?);

    drop(gateways);
    eu.put("cake", 2).await?;
    eu.put("milk", 0).await?;
    us.put("jam", 1).await?;
    us.put("tea", 3).await?;
    println!("partitioned, eu: {:?}", expect(&[&eu], 1, &[("cake", 2), ("tea", 1)]).await?);
    let in_us = expect(&[&us], 1, &[("jam", 1), ("milk", 1), ("tea", 3)]).await?;
    println!("partitioned, us: {in_us:?}");

    let _gateways = link(&eu, &us).await?;
    let merged =
        expect(&[&eu, &us], 2, &[("cake", 2), ("jam", 1), ("milk", 1), ("tea", 3)]).await?;
    let siblings = us.carts.siblings(CUSTOMER)?;
    assert!(siblings[0].clock.is_concurrent(&siblings[1].clock));
    println!("healed, two siblings: {merged:?}");
    println!("no item is lost, but the milk that eu removed is back, because us still had it");

    // This edit has read both siblings, so it replaces them and the removal lasts.
    us.put("milk", 0).await?;
    let settled = expect(&[&eu, &us], 1, &[("cake", 2), ("jam", 1), ("tea", 3)]).await?;
    println!("milk removed again, one sibling: {settled:?}");
    Ok(())
}
