//! A simulated process: a production [`Station`] with simulated clocks, socket buffer and driver.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::time::Duration;

use weft_proto::event::Via;
use weft_proto::limits::{PACKET_BYTES_MAX, SUMMARY_BYTES_MAX};
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::clock::SharedClock;
#[cfg(feature = "strong")]
use super::disk::Disk;
use super::executor::Executor;
#[cfg(feature = "planted")]
use super::injected_bugs::Plant;
use super::network::{Datagram, Transport};
use super::options::{Note, PeerAt};
#[cfg(feature = "strong")]
use super::strong_thread::{Launched, StrongThread};
use crate::bugs::Bug;
use crate::inspect::Service;
use crate::mesh::{Mesh, MeshBuilder};
use crate::peer::{Driver, Event};
use crate::publish::PublishQueue;
use crate::registry::Registry;
use crate::run::Settings;
use crate::runtime::{Runtime, Scheduler as _};
use crate::seeds::Seed;
use crate::station::{Attachment, Station, Surroundings};
use weft_cache::{BootTime, Horizon, TimeSource};

/// The datagrams read per iteration, matching one receive call of the real event loop.
const DATAGRAMS_PER_ITERATION: usize = 32;
/// The socket buffer overhead that the kernel charges per datagram, in bytes.
const DATAGRAM_OVERHEAD_BYTES: usize = 512;
/// How far [`Bug::HorizonOptimistic`] moves the horizon ahead.
const HORIZON_ERROR: Duration = Duration::from_secs(2);
/// The longest time between two runs of housekeeping.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// The number of iterations between full invariant checks, or the member count if that is larger,
/// because their cost grows with it. The cheap checks run on every iteration.
const FULL_CHECK_INTERVAL: u64 = 256;

/// A socket receive buffer.
pub(super) struct SocketBuffer {
    datagrams: VecDeque<Datagram>,
    bytes: usize,
    pub(super) bytes_max: usize,
}

/// One lifetime of a simulated peer.
pub(super) struct Process {
    pub(super) station: Station,
    pub(super) mesh: Mesh,
    pub(super) executor: Arc<Executor>,
    pub(super) host: usize,
    /// The hosts that it contacts to join the mesh.
    pub(super) seeds: Vec<usize>,
    /// Further seeds, in the form that a mesh takes.
    pub(super) seed_specs: Vec<Seed>,
    pub(super) clock: Arc<SharedClock>,
    pub(super) alive: bool,
    pub(super) paused: bool,
    /// The true time of its next scheduled iteration, if any.
    pub(super) next_iteration: Option<u64>,
    /// The true time before which no iteration runs.
    pub(super) busy_until: u64,
    /// The processing time per datagram. Zero except for slow consumers.
    pub(super) per_datagram: Duration,
    pub(super) registry: Arc<Registry>,
    pub(super) queue: Arc<PublishQueue>,
    pub(super) socket: SocketBuffer,
    /// Present once the process uses strong mode.
    #[cfg(feature = "strong")]
    pub(super) strong: Option<Box<StrongThread>>,
    #[cfg(feature = "strong")]
    launched: Launched,
    iterations: u64,
    /// The number of times that watchers were notified of changes made by anti-entropy.
    pub(super) repairs: u64,
    /// The true time of the next cache housekeeping pass.
    housekeep_at: u64,
}

/// Drives a simulated peer through one event loop iteration.
struct SimDriver<'a> {
    handle: PeerAt,
    host: usize,
    /// Constant, because an iteration takes no virtual time.
    now: Now,
    socket: &'a mut SocketBuffer,
    transport: &'a mut Transport,
    notes: &'a mut Vec<Note>,
    received: usize,
    repairs: &'a mut u64,
}

impl Driver for SimDriver<'_> {
    fn now(&self) -> Now {
        self.now
    }

    /// Reads unicast and multicast datagrams from a single buffer, in arrival order.
    fn receive(&mut self, via: Via, on_packet: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        let before = self.received;
        while via == Via::Unicast
            && self.received < DATAGRAMS_PER_ITERATION
            && let Some(datagram) = self.socket.pop()
        {
            on_packet(datagram.from, datagram.via, &datagram.bytes);
            self.received += 1;
        }
        self.received > before
    }

    fn send(&mut self, to: Destination, packet: &[u8]) {
        assert!(
            packet.len() <= PACKET_BYTES_MAX,
            "sent an oversized packet of {} bytes",
            packet.len()
        );
        self.transport.send(self.host, &to, packet);
    }

    fn on_event(&mut self, _node: &Node, event: Event<'_>) {
        let handle = self.handle;
        match event {
            Event::Applied(arrivals) => {
                self.notes
                    .extend(arrivals.iter().map(|arrival| Note::Applied(handle, arrival.clone())));
            }
            Event::Issued(arrival) => self.notes.push(Note::Issued(handle, arrival)),
            Event::Flushed(flush) => self.notes.push(Note::Flushed(handle, flush)),
            Event::Member(event) => self.notes.push(Note::Member(handle, event)),
            Event::Left(confirmed) => self.notes.push(Note::Left(handle, confirmed)),
            Event::Repaired(_) => *self.repairs += 1,
            Event::Directory(..) => {}
        }
    }
}

/// The surroundings of a peer with this address.
struct Host(SocketAddr);

impl Surroundings for Host {
    fn attachment(&self) -> Attachment {
        Attachment::Udp { bound: self.0, has_local_multicast: false, is_local_ip: |_| true }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Tasks refer to their executor, and handles may outlive the simulation.
        self.terminate();
    }
}

impl SocketBuffer {
    /// Queues a datagram. Returns false if the buffer is full.
    pub(super) fn push(&mut self, datagram: Datagram) -> bool {
        let cost = datagram.bytes.len() + DATAGRAM_OVERHEAD_BYTES;
        if self.bytes + cost > self.bytes_max {
            return false;
        }
        self.bytes += cost;
        self.datagrams.push_back(datagram);
        true
    }

    fn pop(&mut self) -> Option<Datagram> {
        let datagram = self.datagrams.pop_front()?;
        self.bytes -= datagram.bytes.len() + DATAGRAM_OVERHEAD_BYTES;
        Some(datagram)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.datagrams.is_empty()
    }
}

impl Process {
    /// Assembles a peer. `configure` completes the settings, and `waker` schedules an iteration.
    pub(super) fn new(
        builder: MeshBuilder,
        (host, seed): (usize, u64),
        clock: Arc<SharedClock>,
        waker: Waker,
        configure: impl FnOnce(&mut Settings),
    ) -> Self {
        let executor = Arc::new(Executor::new(Arc::clone(&clock), waker.clone(), !seed));
        let cache_clock = Arc::clone(&clock);
        let time = TimeSource::new(move || cache_clock.now().at.as_nanos());
        let mut registry = Registry::simulated(Horizon::unproven(), time);
        registry.runtime = Runtime::simulated(Arc::<Executor>::clone(&executor));
        let mut plan = builder.plan_simulated(registry);
        let settings = &mut plan.settings;
        settings.node.seed = seed;
        settings.node.socket_buffer = u32::try_from(settings.socket_buffer).unwrap_or(u32::MAX);
        configure(settings);
        let (config, registry) = (settings.node.clone(), Arc::clone(&plan.registry));
        let bytes_max = config.socket_buffer as usize;
        if let Some(positions) = &config.resume {
            registry.resumption().resume(positions.clone());
        }
        let (node, now) = (Node::new(config, clock.now()), clock.now());
        let (station, running) = settings.assemble(node, Arc::clone(&registry), waker, now);
        let (queue, seed_specs) = (Arc::clone(&station.shared.queue), settings.seeds.clone());
        let process = Self {
            station,
            mesh: plan.into_mesh(running),
            executor,
            host,
            seeds: Vec::new(),
            seed_specs,
            clock,
            alive: true,
            paused: false,
            next_iteration: None,
            busy_until: 0,
            per_datagram: Duration::ZERO,
            registry,
            queue,
            socket: SocketBuffer { datagrams: VecDeque::new(), bytes: 0, bytes_max },
            #[cfg(feature = "strong")]
            strong: None,
            #[cfg(feature = "strong")]
            launched: Launched::default(),
            iterations: 0,
            repairs: 0,
            housekeep_at: 0,
        };
        #[cfg(feature = "strong")]
        process
            .mesh
            .strong_host()
            .launcher
            .get_or_init(|| process.launched.launcher(process.station.shared.waker.clone()));
        process
    }

    /// Starts to publish views, run tasks and answer diagnostic requests.
    pub(super) fn start_services(&mut self) {
        self.executor.is_started.store(true, Relaxed);
        self.publish_view();
        self.mesh.serve_diagnostics(Service::register(&self.registry), self.mesh.runtime());
    }

    fn publish_view(&mut self) {
        let host = Host(self.station.peer.node.config().addr);
        self.station.publish_view(self.clock.now(), &host);
    }

    /// Takes over the strong-mode thread, if the mesh has just started it.
    #[cfg(feature = "strong")]
    pub(super) fn adopt_strong(&mut self, disk: Option<Disk>) {
        if let Some(mut thread) = self.launched.take() {
            thread.disk = disk;
            self.strong = Some(thread);
        }
    }

    /// Injects the bugs that live outside the protocol state machine.
    #[cfg(feature = "planted")]
    pub(super) fn inject_bug(&mut self, bug: Option<Plant>) {
        let bugs = &mut self.station.peer.bugs;
        bugs.add(Bug::HorizonOptimistic, bug == Some(Plant::HorizonOptimistic));
        bugs.add(Bug::AppliesLate, bug == Some(Plant::AppliesLate));
        bugs.add(Bug::IgnoresBroad, bug == Some(Plant::BroadIgnored));
        self.station.peer.services.replicas.bugs = Plant::replica_switches(bug);
    }

    /// Stops the peer if it has left the mesh. Returns whether the process exits.
    pub(super) fn stop_if_due(&mut self) -> bool {
        let must_stop = self.station.must_stop(self.clock.now().at);
        if must_stop {
            self.publish_view();
            self.station.stop();
            self.station.release();
            // A task that was waiting for this gets to finish.
            self.executor.run();
        }
        must_stop
    }

    /// Terminates the process, which fails every call that is waiting for its event loop.
    pub(super) fn terminate(&mut self) {
        self.alive = false;
        self.station.peer.terminate();
        self.station.shared.close();
        self.station.release();
        self.executor.stop();
    }

    /// Starts a graceful shutdown. Strong mode hands over its work before the peer leaves the mesh.
    pub(super) fn leave(&mut self) {
        self.mesh.begin_leaving();
        #[cfg(feature = "strong")]
        if let Some(strong) = &mut self.strong {
            return strong.leave();
        }
        self.station.begin_leaving(self.clock.now());
    }

    /// Returns whether the application has queued work since the last iteration.
    pub(super) fn has_input(&self) -> bool {
        #[cfg(feature = "strong")]
        if self.strong.as_ref().is_some_and(|strong| strong.is_woken()) {
            return true;
        }
        self.queue.len() > 0 || self.station.peer.services.extensions.table().has_input()
    }

    /// Returns the true time at which a timer, or a message from strong mode, needs an iteration.
    pub(super) fn deadline(&self) -> Option<u64> {
        let mut due = self.station.deadline();
        if self.executor.runs_tasks() {
            let deadlines = [due, self.station.view_deadline(), self.executor.deadline()];
            due = deadlines.into_iter().flatten().min();
        }
        let due = due.map(|due| self.clock.true_time_of(due));
        #[cfg(feature = "strong")]
        if let Some(strong) = &self.strong {
            if strong.is_woken() || self.station.peer.services.extensions.table().has_input() {
                return Some(self.clock.true_now());
            }
            return due.into_iter().chain(strong.deadline(&self.clock)).min();
        }
        due
    }

    /// Runs one event loop iteration, then strong mode and cache housekeeping if they are due, then
    /// invariant checks.
    pub(super) fn run_iteration(
        &mut self,
        handle: PeerAt,
        transport: &mut Transport,
        notes: &mut Vec<Note>,
    ) {
        self.registry.decode();
        self.queue.cancel_sleep();
        let Self { station, clock, socket, host, repairs, .. } = self;
        let (host, now) = (*host, clock.now());
        let mut driver =
            SimDriver { handle, host, now, socket, transport, notes, received: 0, repairs };
        station.step(&mut driver);
        let received = driver.received;
        if self.executor.runs_tasks() {
            if self.station.is_view_due(now.at) {
                self.publish_view();
            }
            self.executor.run();
            #[cfg(feature = "strong")]
            self.adopt_strong(None);
        }
        #[cfg(feature = "strong")]
        if self.strong.as_mut().is_some_and(|strong| strong.step(now, transport.now)) {
            self.station.begin_leaving(now);
        }
        if Bug::HorizonOptimistic.is(self.station.peer.bugs)
            && let Some(proven) = self.station.peer.node.horizon()
        {
            let horizon = (proven + HORIZON_ERROR).min(self.clock.now().at);
            self.registry.horizon().advance(BootTime::from_nanos(horizon.as_nanos()));
        }
        let busy = self.per_datagram * u32::try_from(received).unwrap_or(u32::MAX);
        self.busy_until = transport.now + super::links::nanos(busy);
        if transport.now >= self.housekeep_at {
            let next_doubt = self.registry.housekeep_simulated().unwrap_or(Duration::MAX);
            self.housekeep_at =
                transport.now + super::links::nanos(next_doubt.min(HOUSEKEEPING_INTERVAL));
        }
        self.iterations += 1;
        let interval = FULL_CHECK_INTERVAL.max(self.station.peer.node.live_members() as u64);
        if self.iterations.is_multiple_of(interval) {
            self.station.peer.node.check_invariants();
            self.station.peer.services.replicas.check_invariants();
            self.check_limits();
        } else {
            self.station.peer.node.check_cheap_invariants();
        }
    }

    /// Panics if a log, queue, buffer or cache exceeds its limit.
    pub(super) fn check_limits(&self) {
        let (log, log_max) = self.station.peer.node.log_bytes();
        assert!(log <= log_max, "log has {log} bytes; the limit is {log_max}");
        assert!(self.station.peer.node.summary_bytes() <= SUMMARY_BYTES_MAX, "too many summaries");
        let ([queued, _], capacity) = (self.queue.queued(), self.queue.limit());
        assert!(queued <= capacity, "queue has {queued} records; the limit is {capacity}");
        assert!(self.socket.bytes <= self.socket.bytes_max, "the socket buffer exceeds its limit");
        for (name, stats) in self.registry.stats() {
            assert!(stats.entries <= stats.capacity, "{name} has {} entries", stats.entries);
        }
    }
}
