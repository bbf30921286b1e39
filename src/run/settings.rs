//! Validated settings for starting a peer.

use std::net::SocketAddr;

use weft_proto::event::NodeConfig;

use super::seeds::SeedSpec;
use crate::broker::DynBroker;

/// Settings for peer discovery and record delivery by IP multicast.
///
/// See [`MeshBuilder::multicast`](crate::MeshBuilder::multicast).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Multicast {
    /// The group's address and port, such as `239.255.87.70:7947`. The port must differ from the
    /// one that the peer binds.
    pub group: SocketAddr,
    /// The interfaces on which to join the group, by name or IP address. If empty, all
    /// multicast-capable interfaces are used, including those that appear later; a peer bound to a
    /// loopback address uses only loopback.
    pub interfaces: Vec<String>,
}

/// The validated configuration of an event loop.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The node's configuration. `EventLoop::open` fills in the values that are known only at
    /// startup, such as the address and generation.
    pub(crate) node: NodeConfig,
    pub(crate) bind: SocketAddr,
    pub(crate) advertise: Option<SocketAddr>,
    pub(crate) seeds: Vec<SeedSpec>,
    pub(crate) multicast: Option<Multicast>,
    /// Replaces the sockets. `advertise`, `seeds` and `multicast` are then unset.
    pub(crate) broker: Option<DynBroker>,
    pub(crate) min_members: usize,
    pub(crate) queue_capacity: usize,
    pub(crate) watch_batches: usize,
    pub(crate) socket_buffer: usize,
    pub(crate) portable: bool,
    pub(crate) metadata: Vec<(String, String)>,
}
