//! The event loop: drives the peer, and sleeps between its iterations.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use weft_proto::time::{Instant, Now};

use super::interfaces::Interfaces;
use super::io::Io;
use super::transport::Transport;
use super::{Settings, now};
use crate::directory::Directory;
use crate::net::Waker;
use crate::peer::Carrier;
use crate::seeds::{Resolver, Seeds};
use crate::services::ServiceFiles;
use crate::station::{ShutdownGuard, Station};

/// Minimum interval between checks of the cache housekeeping threads, and of routes and ports. The
/// loop does not wake up just for these.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The state owned by the event loop thread.
pub(crate) struct EventLoop {
    /// Declared first, so that a panic is reported before any other field is dropped.
    _shutdown: ShutdownGuard,
    pub(super) settings: Settings,
    pub(super) station: Station,
    pub(super) io: Io,
    pub(super) waker: Arc<Waker>,
    resolver: Resolver,
    pub(super) seeds: watch::Receiver<Seeds>,
    pub(super) interfaces: Interfaces,
    /// The host's addresses, from their change until one of them has a route to other peers.
    pub(super) new_addresses: Option<Vec<SocketAddr>>,
    /// The consecutive checks at which this peer was cut off and its first port was free.
    pub(super) free_checks: u8,
    files: ServiceFiles,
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
        files: ServiceFiles,
    ) -> Self {
        let mut event_loop = Self {
            _shutdown: ShutdownGuard(Arc::clone(&station.shared)),
            settings,
            station,
            io,
            waker,
            seeds: resolver.watch(),
            resolver,
            interfaces,
            new_addresses: None,
            free_checks: 0,
            files,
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
                self.return_to_first_port(time);
            }
            self.sleep();
        }
        self.publish_view(now());
        self.station.stop();
        // The callers that wait for the loop to stop may rebind the port or exit at once, so close
        // the sockets first.
        drop(self.io.transport);
        self.files.finish();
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
            self.station.peer.gathering.carrier =
                Carrier::Broker { is_connected: port.is_connected() };
        }
        self.station.step(&mut self.io);
        if let Transport::Udp(sockets) = &mut self.io.transport {
            if let Some(specs) = self.station.new_seeds.take() {
                self.resolver.set_specs(specs);
            }
            for (to, bytes) in sockets.take_too_large() {
                self.station.peer.node.handle_refused(now(), to, bytes);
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

    fn publish_view(&mut self, time: Now) {
        self.announce_replicated();
        // Every change of the members causes a view.
        self.resolver.set_alone(self.station.is_searching());
        self.station.publish_view(time, &self.io);
        if let Some((key, state)) = self.files.save(&self.station.peer.services) {
            // Fails only if every entry is in use. Other peers then do not count on these files.
            let _ = self.io.directory.set(key, state);
        }
    }

    /// Sleeps until a datagram arrives, another thread wakes the loop or a timer expires.
    fn sleep(&mut self) {
        let timeout = if !self.station.peer.prepare_sleep() {
            // More records are ready to publish, so poll the sockets without blocking.
            Some(Duration::ZERO)
        } else {
            let deadlines = [self.station.deadline(), self.station.view_deadline()];
            let deadline = deadlines.into_iter().flatten().min();
            deadline.map(|deadline| deadline.saturating_since(now().at))
        };
        self.io.transport.sleep(&self.waker, timeout);
        self.station.shared.queue.cancel_sleep();
    }
}
