//! State shared by the gateways of one region, stored in a replicated namespace.
//!
//! Each gateway publishes its links and the routes its neighbours advertise. From these, any peer
//! can derive the live gateways, their election order and the route to each region. The namespace
//! also stores import cursors and paused links.

use std::array::from_fn;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_proto::id::{Label, PeerId, PeerName};
use weft_proto::rng::mix;

use super::routes::{Path, routes};
use crate::mesh::Mesh;
use crate::replicated::{Replicated, ReplicatedError};
use crate::types::{Figure, Raw};
use crate::view::MemberState;

/// The replicated namespace that stores the state.
pub(super) const NAMESPACE: &str = "weft.regions";
/// The time to live of a gateway's links, which it must refresh periodically.
pub(super) const LINKS_TTL: Duration = Duration::from_secs(30);

/// A handle to the state that the gateways of a region share.
#[derive(Clone)]
pub(crate) struct SharedState(Replicated<Vec<u8>>);

/// The links and namespaces that a gateway advertises to its region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Links {
    pub(super) connected: BTreeSet<String>,
    /// Regions that are configured or were recently reachable, but have no connection now.
    pub(super) disconnected: BTreeSet<String>,
    /// The namespaces that the gateway carries.
    pub(super) carried: BTreeSet<String>,
}

impl Links {
    fn has_any(&self) -> bool {
        !(self.connected.is_empty() && self.disconnected.is_empty())
    }
}

/// A live gateway of this region.
pub(super) struct LiveGateway {
    pub(super) name: String,
    pub(super) peer: PeerId,
    pub(super) is_self: bool,
    pub(super) links: Links,
}

fn names(text: &str) -> BTreeSet<String> {
    text.split_whitespace().map(ToOwned::to_owned).collect()
}

fn joined(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

impl SharedState {
    pub(super) async fn open(mesh: &Mesh) -> Result<Self, ReplicatedError> {
        mesh.replicated(NAMESPACE, Raw).open().await.map(Self)
    }

    pub(super) fn register_metrics(
        &self,
        metrics: impl Fn() -> Vec<Figure> + Send + Sync + 'static,
    ) {
        self.0.show_figures(metrics);
    }

    fn get_text(&self, key: String) -> String {
        let text = self.0.get(key).ok().flatten().unwrap_or_default();
        String::from_utf8(text).unwrap_or_default()
    }

    /// Publishes a gateway's links. They expire after [`LINKS_TTL`].
    pub(super) async fn set_links(
        &self,
        gateway: &str,
        links: &Links,
    ) -> Result<(), ReplicatedError> {
        let lines = [&links.connected, &links.disconnected, &links.carried].map(joined);
        let text = lines.join("\n");
        self.0.set(links_key(gateway), &text.into_bytes()).ttl(LINKS_TTL).await
    }

    /// Removes a gateway's links, so that its peer stops counting as a gateway.
    pub(super) async fn remove_links(&self, gateway: &str) -> Result<(), ReplicatedError> {
        self.0.delete(links_key(gateway)).await
    }

    fn links(&self, gateway: &str) -> Links {
        let text = self.get_text(links_key(gateway));
        let mut lines = text.lines().map(names);
        let [connected, disconnected, carried] = from_fn(|_| lines.next().unwrap_or_default());
        Links { connected, disconnected, carried }
    }

    /// Returns the live gateways of this region. Those connected to `region` come first, in
    /// election order.
    pub(super) fn gateways(&self, mesh: &Mesh, region: &str) -> Vec<LiveGateway> {
        let hasher = mesh.parts().1.hasher();
        let mut gateways = Vec::new();
        let view = mesh.view();
        let members = view.iter().flat_map(|view| &view.members);
        for member in members.filter(|it| it.is_self || it.state == MemberState::Alive) {
            let links = self.links(&member.name);
            let Some(name) = PeerName::new(&member.name).ok().filter(|_| links.has_any()) else {
                continue;
            };
            let hashes = [region, &member.name].map(|name| hasher.hash(name.as_bytes()).0);
            let rank = (links.connected.contains(region), mix(hashes[0] ^ hashes[1]));
            let (peer, is_self) = (name.id(), member.is_self);
            gateways.push((rank, LiveGateway { name: member.name.clone(), peer, is_self, links }));
        }
        gateways.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
        gateways.into_iter().map(|(_, gateway)| gateway).collect()
    }

    /// Stores the paths that a neighbour has advertised.
    pub(super) async fn set_paths(&self, neighbour: &Label, paths: &[Vec<&str>]) {
        let paths: Vec<String> = paths.iter().map(|path| path.join(" ")).collect();
        let (key, text) = (paths_key(neighbour.as_str()), paths.join("\n"));
        if self.get_text(key.clone()) != text {
            // Errors can be ignored, because the neighbour repeats its advertisement.
            let _ = self.0.set(key, &text.into_bytes()).await;
        }
    }

    pub(super) fn paths(&self, neighbour: &str) -> Vec<Path> {
        let parse_path = |row: &str| row.split(' ').map(ToOwned::to_owned).collect();
        self.get_text(paths_key(neighbour)).lines().map(parse_path).collect()
    }

    /// Returns this region's route to each reachable region.
    pub(super) fn routes(&self, mesh: &Mesh) -> BTreeMap<String, Path> {
        let gateways = self.gateways(mesh, "").into_iter();
        let connected: BTreeSet<String> =
            gateways.flat_map(|gateway| gateway.links.connected).collect();
        let advertised =
            connected.iter().map(|neighbour| (neighbour.clone(), self.paths(neighbour)));
        let local_region = mesh.parts().0.mailbox().region().unwrap_or_default();
        routes(local_region, &connected, &advertised.collect())
    }

    /// Returns `true` if importing from `region` is paused.
    pub(super) fn is_paused(&self, region: &str) -> bool {
        !self.get_text(paused_key(region)).is_empty()
    }

    pub(super) async fn set_paused(
        &self,
        region: &str,
        paused: bool,
    ) -> Result<(), ReplicatedError> {
        if paused {
            self.0.set(paused_key(region), &b"paused".to_vec()).await
        } else {
            self.0.delete(paused_key(region)).await
        }
    }

    /// Returns the encoded checkpoint for `region`, or an empty string if there is none.
    pub(super) fn checkpoint(&self, region: &Label) -> String {
        self.get_text(checkpoint_key(region))
    }

    pub(super) async fn set_checkpoint(
        &self,
        region: &Label,
        text: String,
    ) -> Result<(), ReplicatedError> {
        self.0.set(checkpoint_key(region), &text.into_bytes()).await
    }
}

fn links_key(gateway: &str) -> String {
    format!("gateway {gateway}")
}

fn paths_key(neighbour: &str) -> String {
    format!("paths {neighbour}")
}

fn paused_key(region: &str) -> String {
    format!("paused {region}")
}

fn checkpoint_key(region: &Label) -> String {
    format!("position {region}")
}
