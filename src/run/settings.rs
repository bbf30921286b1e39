//! Validated settings for starting a peer.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use weft_proto::event::NodeConfig;
use weft_proto::node::Node;
use weft_proto::time::Now;

use crate::broker::DynBroker;
use crate::net::{BindError, MulticastPort, PortOptions, UdpPort};
use crate::peer::Carrier;
use crate::registry::Registry;
use crate::seeds::Seed;
use crate::station::{Capacities, Running, Shared, Station};

/// Settings for peer discovery and record delivery by IP multicast.
///
/// See [`MeshBuilder::multicast`](crate::MeshBuilder::multicast).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Multicast {
    /// The group's address and port, such as `239.255.7.9:7946`. An IPv6 group of link-local
    /// scope needs a port other than the one that the peer binds.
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
    /// Whether `bind` is a default, which gives way to `[::]` if the seeds have only IPv6
    /// addresses.
    pub(crate) follows_seeds: bool,
    /// Whether `bind` is a default, and has a further port only if the default one was taken.
    pub(crate) prefers_first_port: bool,
    pub(crate) advertise: Option<SocketAddr>,
    pub(crate) seeds: Vec<Seed>,
    pub(crate) multicast: Option<Multicast>,
    /// Replaces the sockets. `advertise`, `seeds` and `multicast` are then unset.
    pub(crate) broker: Option<DynBroker>,
    pub(crate) starts_during_outage: bool,
    pub(crate) min_members: usize,
    pub(crate) send_interval: Duration,
    pub(crate) capacities: Capacities,
    pub(crate) socket_buffer: usize,
    pub(crate) portable: bool,
    pub(crate) metadata: Vec<(String, String)>,
    pub(crate) source_dirs: Vec<PathBuf>,
}

impl Settings {
    /// Returns whether seeds, a multicast group or a broker are configured.
    pub(crate) const fn expects_peers(&self) -> bool {
        !self.seeds.is_empty() || self.multicast.is_some() || self.broker.is_some()
    }

    pub(super) fn port_options(&self) -> PortOptions {
        PortOptions {
            recv_buffer: self.socket_buffer,
            send_buffer: self.socket_buffer,
            portable: self.portable,
            ..PortOptions::default()
        }
    }

    pub(super) fn bind_unicast(&self, addr: SocketAddr) -> Result<UdpPort, BindError> {
        match &self.multicast {
            Some(it) => MulticastPort::bind_unicast(addr, it.group, &self.port_options()),
            None => UdpPort::bind(addr, self.port_options()),
        }
    }

    /// Assembles a peer with these settings. `waker` makes its driver run an iteration.
    pub(crate) fn assemble(
        &self,
        node: Node,
        registry: Arc<Registry>,
        waker: Waker,
        now: Now,
    ) -> (Station, Running) {
        let needs_seed = self.broker.is_none() && self.multicast.is_none();
        if self.expects_peers() {
            registry.key_requests.await_join();
        }
        let shared = Shared::new(registry, self.capacities, waker);
        let (mut station, running) = Station::new(node, shared, needs_seed, now);
        station.peer.services.set_min_members(self.min_members);
        // The event loop of a peer with a broker reports that carrier in each iteration.
        station.peer.gathering.carrier = Carrier::Udp;
        station.peer.gathering.send_interval = self.send_interval;
        (station, running)
    }
}
