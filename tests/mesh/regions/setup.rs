//! Starts regions and gateways. The agent's tests include this file, to run it on real sockets.

use std::net::SocketAddr;

use weft::region::{GatewayBuilder, KnownRegion};
use weft::{Cache, Gateway, Key, Mesh, MeshBuilder};

use super::{POLL_INTERVAL, TIMEOUT, eventually, peer, start_cluster};

pub(super) const ANY_PORT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// A region of three peers. The first two can be gateways, and the last is an ordinary peer.
pub(super) struct Region {
    pub(super) meshes: Vec<Mesh>,
    /// Caches of the last peer.
    pub(super) users: Cache<u64>,
    pub(super) local: Cache<u64>,
}

pub(super) async fn region(name: &str) -> Region {
    region_with(name, |builder| builder).await
}

pub(super) async fn region_with(
    name: &str,
    configure: impl Fn(MeshBuilder) -> MeshBuilder,
) -> Region {
    let builder =
        |number| peer("shop", &format!("{name}-{number}")).region(name).separate_regions();
    let meshes = Vec::from(start_cluster([0, 1, 2].map(builder).map(configure)).await);
    let [users, local] = ["users", "local"].map(|name| meshes[2].cache(name).expect("a cache"));
    Region { meshes, users, local }
}

pub(super) fn key() -> Key {
    Key::from_bytes([7; 32])
}

pub(super) async fn listening_gateway(mesh: &Mesh, other: &str) -> Gateway {
    let gateway = Gateway::builder(mesh).carry(["users"]).link(other, key());
    gateway.listen(ANY_PORT).start().await.expect("a free port")
}

pub(super) async fn dialing_gateway(mesh: &Mesh, other: &str, gateways: &[Gateway]) -> Gateway {
    let gateway = Gateway::builder(mesh).carry(["users"]).link(other, key());
    let addrs = gateways.iter().filter_map(Gateway::addr);
    let gateway = addrs.fold(gateway, |gateway, addr| gateway.dial(other, addr.to_string()));
    gateway.start().await.expect("start the gateway")
}

/// Starts a gateway with a link to each region in `links`, dialing those that have an address.
pub(super) async fn gateway(mesh: &Mesh, links: &[(&str, Option<SocketAddr>)]) -> Gateway {
    let gateway = Gateway::builder(mesh).carry(["users", "prices"]).listen(ANY_PORT);
    let link = |gateway: GatewayBuilder, &(other, addr): &(&str, Option<SocketAddr>)| {
        let gateway = gateway.link(other, key());
        addr.into_iter().fold(gateway, |gateway, addr| gateway.dial(other, addr.to_string()))
    };
    links.iter().fold(gateway, link).start().await.expect("a free port")
}

/// Waits until one of `gateways` imports.
pub(super) async fn wait_for_import(gateways: &[&Gateway]) {
    eventually("a gateway imports", || {
        gateways.iter().any(|gateway| gateway.status().regions.iter().any(|region| region.imports))
    })
    .await;
}

/// Waits until `region`'s view of `other` satisfies `condition`.
pub(super) async fn wait_for_region(
    region: &Region,
    other: &str,
    condition: impl Fn(&KnownRegion) -> bool,
) {
    let regions = region.meshes[2].regions().await.expect("open regions");
    let runtime = region.meshes[2].runtime();
    let deadline = runtime.now() + TIMEOUT;
    loop {
        let known = regions.list().await;
        if known.iter().any(|known| known.region == other && condition(known)) {
            return;
        }
        assert!(runtime.now() < deadline, "{known:?}");
        runtime.sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the last peer of `to` has applied everything that `from` has published. The regions
/// must be linked.
pub(super) async fn wait_for_catch_up(from: &Region, to: &Region) {
    let token = from.meshes[2].token().await.expect("a token");
    let regions = to.meshes[2].regions().await.expect("open regions");
    let token = regions.arrived_here(&token, TIMEOUT).await.expect("the token arrives");
    to.users.get_at_least("any", &token, TIMEOUT).await.expect("the token is reached");
}

/// Caches `key` in `to`, invalidates it in `from` and waits until it is removed.
pub(super) async fn assert_propagates(from: &Region, to: &Region, key: u64) {
    assert!(to.users.reserve(key.to_le_bytes()).fill(key));
    from.users.invalidate(key.to_le_bytes()).await.expect("published");
    eventually("the key is invalidated remotely", || to.users.get(key.to_le_bytes()).is_none())
        .await;
}
