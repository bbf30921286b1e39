//! Regions of one peer each, which is also the gateway, for tests that need several regions.

use weft::region::Regions;
use weft::status::RegionTraffic;
use weft::{Raw, Replicated};

use super::*;

pub(super) async fn site(name: &str) -> Mesh {
    start(peer("shop", name).region(name).separate_regions()).await
}

/// Starts a gateway on each mesh, with a link for each pair of indices. The second index of a pair
/// must be the greater. Returns once every import has started.
pub(super) async fn connect(
    meshes: &[&Mesh],
    links: &[(usize, usize)],
    configure: impl Fn(GatewayBuilder) -> GatewayBuilder,
) -> Vec<Gateway> {
    let mut gateways: Vec<Gateway> = Vec::new();
    for (index, mesh) in meshes.iter().enumerate() {
        let mut builder = Gateway::builder(mesh).carry(["users", "carts"]).listen(ANY_PORT);
        for &(listener, dialer) in links {
            if index == listener {
                builder = builder.link(meshes[dialer].status().region, key());
            } else if index == dialer {
                let (region, addr) = (meshes[listener].status().region, gateways[listener].addr());
                builder = builder.link(&region, key());
                builder = builder.dial(region, addr.expect("a listening gateway").to_string());
            }
        }
        gateways.push(configure(builder).start().await.expect("start the gateway"));
    }
    for gateway in &gateways {
        eventually("every link has had its first flush", || {
            let status = gateway.status();
            status.cleared >= status.regions.len() as u64
        })
        .await;
    }
    gateways
}

pub(super) async fn open_carts(mesh: &Mesh) -> Replicated<String> {
    mesh.replicated("carts", Raw).open().await.expect("open succeeds")
}

pub(super) async fn set(carts: &Replicated<String>, key: &str) {
    carts.set(key, &"apples".to_owned()).await.expect("set the value");
}

pub(super) fn has(carts: &Replicated<String>, key: &str) -> bool {
    carts.get(key).expect("valid UTF-8").is_some()
}

/// Waits until everything that `mesh` has published is applied in the regions `to`.
pub(super) async fn wait_applied(mesh: &Mesh, to: &[&str]) {
    let regions = mesh.regions().await.expect("open regions");
    let wait = regions.wait(Stage::Applied).in_regions(to.iter().copied());
    wait.timeout(TIMEOUT).await.expect("applied in time");
}

/// Pauses the import from `region`, and returns the handle with which to resume it.
pub(super) async fn pause(mesh: &Mesh, gateway: &Gateway, region: &str) -> Regions {
    let regions = mesh.regions().await.expect("open regions");
    regions.pause(region, true).await.expect("pause");
    eventually("the import stops", || {
        !gateway.status().regions.iter().any(|link| link.region == region && link.imports)
    })
    .await;
    regions
}

pub(super) fn traffic(gateway: &Gateway, region: &str) -> RegionTraffic {
    let link = gateway.status().regions.into_iter().find(|link| link.region == region);
    link.expect("a linked region").traffic
}
