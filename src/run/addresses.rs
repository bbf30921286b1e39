//! Adapts the peer's socket and advertised address to its seeds and its host's interfaces.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_proto::time::Now;

use super::event_loop::EventLoop;
use super::transport::Transport;
use crate::log;
use crate::net::{self, UdpPort};
use crate::seeds::DEFAULT_PORT;

/// Maximum number of members and seeds whose route is looked up when the host's addresses change.
const ROUTE_LOOKUPS_MAX: usize = 16;
/// The checks, a second apart, at which the default port must be free. Its owner may be restarting.
const FREE_CHECKS: u8 = 3;

impl EventLoop {
    pub(super) fn poll_interfaces(&mut self, time: Now) {
        if let Some(addresses) = self.interfaces.changed_addresses() {
            self.new_addresses = Some(addresses);
            self.update_addresses(time);
        }
        if let Some(chosen) = self.interfaces.changed_multicast()
            && let Transport::Udp(sockets) = &mut self.io.transport
            && let Some(port) = &mut sockets.multicast
        {
            // Failures are already logged, and the status warns if multicast reaches no other host.
            let _ = port.rejoin(chosen);
            let on: Vec<_> =
                port.group().interfaces().iter().map(|interface| &*interface.name).collect();
            let on = on.join(" ");
            log::info!(%on, "network interfaces changed; rejoined the multicast group");
            self.station.view_stale = true;
        }
    }

    /// Passes the host's addresses to the node, ordered by how many members and seeds are routed
    /// from each.
    pub(super) fn update_addresses(&mut self, time: Now) {
        let Some(mut addresses) = self.new_addresses.take() else { return };
        let own = &self.station.peer.node.config().name;
        let others = self.station.peer.node.members().filter(|(identity, _)| identity.name != *own);
        let others = others.map(|(identity, _)| identity.addr.ip());
        let seeds = self.seeds.borrow().addrs.clone().into_iter().map(|seed| seed.first.ip());
        let sources: Vec<IpAddr> =
            others.chain(seeds).take(ROUTE_LOOKUPS_MAX).filter_map(net::source_ip_for).collect();
        let has_others =
            self.station.peer.node.members().count() > 1 || !self.seeds.borrow().addrs.is_empty();
        if has_others && sources.is_empty() {
            // No address has a route to any peer. A route can appear long after its address.
            self.new_addresses = Some(addresses);
            return;
        }
        if self.settings.follows_seeds && self.io.transport.local_addr().is_ipv6() {
            // Other hosts cannot reach the IPv4 address that was advertised at the start.
            addresses.retain(SocketAddr::is_ipv6);
        }
        let route_count = |addr: &SocketAddr| sources.iter().filter(|ip| **ip == addr.ip()).count();
        addresses.sort_by_key(|addr| Reverse(route_count(addr)));
        self.station.peer.node.set_addresses(time, addresses);
        self.station.view_stale = true;
    }

    pub(super) fn update_seeds(&mut self, time: Now) {
        let seeds = self.seeds.borrow_and_update().clone();
        let remote = seeds.addrs.iter().map(|seed| seed.first.ip()).filter(|ip| !ip.is_loopback());
        if remote.map(|ip| ip.is_ipv6()).min() == Some(true) {
            self.add_ipv6(time);
        }
        let (bound, reach) =
            (self.io.transport.local_addr(), self.station.peer.node.config().reach);
        self.station.set_seeds(time, seeds, |seed| {
            let is_here = || match (bound.ip(), seed.first.ip()) {
                (own, ip) if own.is_unspecified() => net::is_local_ip(ip),
                // A host's own name often resolves to loopback.
                (own, ip) => own == ip || ip.is_loopback() && !own.is_loopback(),
            };
            seed.has_port(bound.port()) && reach.includes(seed.first) && is_here()
        });
    }

    /// Moves a peer from its default address to `[::]`. Listening there from the start would expose
    /// meshes on private IPv4 networks, whose hosts can have public IPv6 addresses.
    fn add_ipv6(&mut self, time: Now) {
        let Transport::Udp(sockets) = &mut self.io.transport else { return };
        if !self.settings.follows_seeds || sockets.port.local_addr().is_ipv6() {
            return;
        }
        match sockets.port.dual_stack(&self.settings.port_options()) {
            Ok(port) => {
                self.station.peer.node.reach_all();
                self.replace_socket(port, time);
            }
            Err(error) => log::warn!("the seeds have only IPv6 addresses, but {error}"),
        }
    }

    /// Moves a peer that is cut off to the default port, once that is free. A firewall may allow no
    /// other, and earlier releases look for no other.
    pub(super) fn return_to_first_port(&mut self, time: Now) {
        let mut first = self.io.transport.local_addr();
        let may_move = self.settings.prefers_first_port && first.port() != DEFAULT_PORT;
        first.set_port(DEFAULT_PORT);
        let port =
            (may_move && self.station.is_cut_off()).then(|| self.settings.bind_unicast(first));
        let Some(Ok(port)) = port else {
            self.free_checks = 0;
            return;
        };
        self.free_checks += 1;
        if self.free_checks == FREE_CHECKS {
            self.replace_socket(port, time);
            self.update_seeds(time);
        }
    }

    fn replace_socket(&mut self, port: UdpPort, time: Now) {
        let Transport::Udp(sockets) = &mut self.io.transport else { return };
        let waker = Arc::clone(&self.waker);
        self.interfaces.follow(port.local_addr(), move || waker.wake());
        sockets.port = port;
        self.poll_interfaces(time);
    }
}
