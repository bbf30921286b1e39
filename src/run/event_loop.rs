//! The event loop: drives the peer, and passes on changes of the seeds and network interfaces.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::note::Priority;

use super::gathering::{Gathering, Iteration};
use super::interfaces::Interfaces;
use super::io::Io;
use super::saved_sources::Saver;
use super::transport::Transport;
use super::{Settings, now};
use crate::directory::Directory;
use crate::log;
use crate::net::{self, Waker};
use crate::seeds::{Resolver, Seeds};
use crate::station::sources::SAVE_STATE_KEY;
use crate::station::{ShutdownGuard, Station};

/// Minimum interval between checks of the cache housekeeping threads, and for a missing route. The
/// loop does not wake up just for these.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of members and seeds whose route is looked up when the host's addresses change.
const ROUTE_LOOKUPS_MAX: usize = 16;

/// The state owned by the event loop thread.
pub(crate) struct EventLoop {
    /// Declared first, so that a panic is reported before any other field is dropped.
    _shutdown: ShutdownGuard,
    pub(super) settings: Settings,
    pub(super) station: Station,
    pub(super) io: Io,
    waker: Arc<Waker>,
    resolver: Resolver,
    seeds: watch::Receiver<Seeds>,
    interfaces: Interfaces,
    /// The host's addresses, from their change until one of them has a route to other peers.
    new_addresses: Option<Vec<SocketAddr>>,
    gathering: Gathering,
    saver: Option<Saver>,
    next_check: Instant,
}

/// Returns whether either clock has jumped between two iterations, as it does when a memory snapshot
/// is restored. An idle loop runs at least every 1.1 seconds.
fn may_be_restored(before: Now, after: Now) -> bool {
    after.at.saturating_since(before.at).as_secs() >= 2
        || after.wall.as_millis().abs_diff(before.wall.as_millis()) >= 2_000
}

impl EventLoop {
    pub(super) fn new(
        settings: Settings,
        station: Station,
        (io, waker): (Io, Arc<Waker>),
        resolver: Resolver,
        interfaces: Interfaces,
    ) -> Self {
        let mut event_loop = Self {
            _shutdown: ShutdownGuard(Arc::clone(&station.shared)),
            gathering: Gathering::new(station.shared.queue.capacity()),
            settings,
            station,
            io,
            waker,
            seeds: resolver.watch(),
            resolver,
            interfaces,
            new_addresses: None,
            saver: None,
            next_check: Instant::ZERO,
        };
        event_loop.poll_interfaces(now());
        event_loop.update_seeds(now());
        event_loop.publish_view(now());
        event_loop
    }

    /// Runs until the peer has left the mesh. Returns the background tasks for the caller to stop.
    pub(super) fn run(mut self) -> (Directory, Resolver) {
        let registry = Arc::clone(&self.station.shared.registry);
        registry.resumption().wait_for_caches(|| self.station.is_asked_to_leave());
        let mut previous = now();
        loop {
            let time = now();
            if may_be_restored(std::mem::replace(&mut previous, time), time) {
                // The clock also tells copies apart if their kernels have not been reseeded.
                let random = super::random_bytes().map_or(0, u64::from_le_bytes);
                self.station
                    .peer
                    .node
                    .skip_counters(random ^ weft_proto::rng::mix(time.wall.as_micros()));
            }
            self.poll_interfaces(time);
            // This cannot fail, because the resolver lives as long as the loop.
            if self.seeds.has_changed().unwrap_or(false) {
                self.update_seeds(time);
            }
            self.poll_directory();
            self.step();
            if self.station.must_stop(now().at) {
                break;
            }
            if self.station.is_view_due(time.at) {
                self.publish_view(time);
            }
            if self.next_check <= time.at {
                self.next_check = time.at + CHECK_INTERVAL;
                registry.restart_threads();
                self.update_addresses(time);
            }
            self.sleep();
        }
        self.publish_view(now());
        self.station.stop();
        // The callers that wait for the loop to stop may rebind the port or exit at once, so close
        // the sockets first.
        drop(self.io.transport);
        if let Some(saver) = self.saver {
            saver.finish();
        }
        self.station.release();
        (self.io.directory, self.resolver)
    }

    /// Runs one iteration of the peer, and passes on what only its transport can observe.
    fn step(&mut self) {
        if let Transport::Broker(port) = &mut self.io.transport {
            let was_connected = port.is_connected();
            self.station.view_stale |= port.poll(&mut self.station.peer.node);
            self.station.set_awaits_broker(!port.has_connected(), now().at);
            if was_connected != port.is_connected() {
                self.station.expedite_view();
            }
            self.station.peer.is_gathering = self.gathering.begin_iteration(now().at);
        }
        self.station.step(&mut self.io);
        match &mut self.io.transport {
            Transport::Udp(sockets) => {
                if let Some(specs) = self.station.new_seeds.take() {
                    self.resolver.set_specs(specs);
                }
                for (to, bytes) in sockets.take_too_large() {
                    self.station.peer.node.handle_refused(now(), to, bytes);
                }
            }
            Transport::Broker(port) => {
                let iteration = Iteration {
                    dequeued: self.station.peer.dequeued,
                    still_queued: self.station.shared.queue.len(),
                    is_connected: port.is_connected(),
                };
                self.gathering.end_iteration(now().at, iteration);
            }
        }
    }

    fn poll_directory(&mut self) {
        while let Some((to, bytes)) = self.io.directory.poll_transmit() {
            if !self.station.peer.node.send_directory(to, &bytes) {
                break;
            }
        }
    }

    fn poll_interfaces(&mut self, time: Now) {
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
    fn update_addresses(&mut self, time: Now) {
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

    fn update_seeds(&mut self, time: Now) {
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
            Ok(port) => sockets.port = port,
            Err(error) => return log::warn!("the seeds have only IPv6 addresses, but {error}"),
        }
        self.station.peer.node.reach_all();
        let (bound, waker) = (sockets.port.local_addr(), Arc::clone(&self.waker));
        self.interfaces.follow(bound, move || waker.wake());
        self.poll_interfaces(time);
    }

    fn publish_view(&mut self, time: Now) {
        self.announce_replicated();
        // Every change of the members causes a view.
        self.resolver.set_alone(self.station.is_searching());
        self.station.publish_view(time, &self.io);
        self.save_sources();
    }

    /// Passes the roster of sources to its thread, and tells the other peers whether it is saved.
    fn save_sources(&mut self) {
        let (entries, files) = (self.station.sources.entries(), &self.settings.source_files);
        if self.saver.is_none() && !entries.is_empty() && !files.is_empty() {
            // If the thread cannot start, the next view tries again.
            self.saver = Saver::start(files.clone()).ok();
        }
        if let Some(saver) = &self.saver {
            // Fails only if every entry is in use. Followers then do not count on this peer.
            let _ = self.io.directory.set(SAVE_STATE_KEY, saver.submit(entries));
        }
    }

    /// Sleeps until a datagram arrives, another thread wakes the loop or a timer expires.
    fn sleep(&mut self) {
        // Records that are gathering, or do not fit in the send window, must not keep the loop
        // awake.
        let pause_end = self.gathering.deadline();
        let can_send = |priority| {
            self.station.peer.node.has_room_for(priority)
                && (priority == Priority::High || pause_end.is_none())
        };
        let timeout = if !self.station.shared.queue.prepare_sleep(can_send) {
            // More records are ready to publish, so poll the sockets without blocking.
            Some(Duration::ZERO)
        } else {
            let deadlines = [self.station.deadline(), self.station.view_deadline(), pause_end];
            let deadline = deadlines.into_iter().flatten().min();
            deadline.map(|deadline| deadline.saturating_since(now().at))
        };
        self.io.transport.sleep(&self.waker, timeout);
        self.station.shared.queue.cancel_sleep();
    }
}
