//! The discrete-event loop: delivers packets, runs peers and advances virtual time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Poll;
use std::time::Duration;

use weft_proto::id::{Origin, PeerName};
use weft_proto::member::Acquaintance;
use weft_proto::member::MemberConfig;
use weft_proto::node::{Node, RetirementConfig};
use weft_proto::time::{Instant, Now};

#[cfg(feature = "strong")]
use super::disk::Disk;
use super::executor::poll;
use super::links::{Links, Network, nanos};
use super::network::{Event, InFlight, Transport};
use super::options::{Note, PeerAt, Totals};
use super::process::Process;
use super::rng::Draw;
#[cfg(feature = "regions")]
use super::streams::StreamNetwork;
use super::wake_flag::{WakeFlag, WokenProcesses};
use crate::cache::{Cache, CacheBuilder};
use crate::replicated::Retention;
use crate::types::FailureDetector;

/// The cluster name of all simulated peers.
pub(super) const CLUSTER: &str = "simulated";
/// The initial virtual time. It is nonzero so that earlier instants can be represented.
const START: u64 = 1_000_000_000;
/// The delay until a process notices that its host has a new address.
const ADDRESS_REFRESH_DELAY: Range<Duration> = Duration::from_millis(10)..Duration::from_secs(1);
/// The delay until seed names resolve to a host's new address.
const SEED_RESOLVE_DELAY: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(30);
/// How long [`Sim::block_on`] waits: twice the longest time to live of a lock.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(600);
/// How often [`Sim::block_on`] polls a future that wakes itself before it advances the time.
const POLLS_PER_STEP: usize = 256;
/// How often [`Sim::run_until`] checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A simulated mesh: peers, their caches and the network between them, in virtual time.
///
/// Peers make progress only while a method such as [`run_for`](Self::run_for) advances time.
/// Methods that act on a process take its [`PeerAt`] handle, and network faults take
/// [host numbers](Self::host). See the [module documentation](crate::sim) for an example.
pub struct Sim {
    pub(super) transport: Transport,
    pub(super) processes: Vec<Process>,
    /// The ended processes whose handles and hosts the next meshes take over.
    pub(super) recycled: Vec<PeerAt>,
    notes: Vec<Note>,
    records_notes: bool,
    pub(super) rng: Draw,
    /// The failure detector of the peers that start next.
    pub(super) member_config: MemberConfig,
    pub(super) retirement: RetirementConfig,
    /// The host on which a peer of each name was last started.
    pub(super) names: BTreeMap<String, usize>,
    /// Whether processes publish views, run tasks and wake up by themselves.
    pub(super) runs_services: bool,
    pub(super) woken: WokenProcesses,
    pub(super) writer_retention: Retention,
    #[cfg(feature = "regions")]
    pub(super) streams: Arc<std::sync::Mutex<StreamNetwork>>,
    /// The disks that no running voter owns, by host.
    #[cfg(feature = "strong")]
    pub(super) disks: BTreeMap<usize, Disk>,
}

impl std::fmt::Debug for Sim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sim")
            .field("now", &self.now())
            .field("processes", &self.processes.len())
            .finish_non_exhaustive()
    }
}

impl Sim {
    /// Creates a simulation with no peers. All of its randomness derives from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Draw::new(seed);
        Self {
            transport: Transport {
                now: START,
                shared_now: Arc::new(AtomicU64::new(START)),
                network: Network::default(),
                events: BinaryHeap::new(),
                event_seq: 0,
                in_flight: Vec::new(),
                free_slots: Vec::new(),
                rng: rng.fork(),
                totals: Totals::default(),
                hosts: Vec::new(),
                address_epochs: Vec::new(),
                ports: BTreeMap::new(),
                sent_by: Vec::new(),
                bytes_of: Vec::new(),
                #[cfg(all(test, feature = "planted"))]
                captured: None,
            },
            processes: Vec::new(),
            recycled: Vec::new(),
            notes: Vec::new(),
            records_notes: false,
            rng,
            member_config: MemberConfig::default(),
            retirement: RetirementConfig::default(),
            names: BTreeMap::new(),
            runs_services: false,
            woken: WokenProcesses::default(),
            writer_retention: Retention::default(),
            #[cfg(feature = "regions")]
            streams: Arc::default(),
            #[cfg(feature = "strong")]
            disks: BTreeMap::new(),
        }
    }

    // Peers.

    /// Sets the failure detector of the peers that are started after this call, like
    /// [`MeshBuilder::failure_detector`](crate::MeshBuilder::failure_detector) and
    /// [`probe_interval`](crate::MeshBuilder::probe_interval).
    ///
    /// # Panics
    /// Panics if the interval is not in [`FailureDetector::PROBE_INTERVALS`].
    pub fn set_failure_detector(
        &mut self,
        profile: FailureDetector,
        probe_interval: Option<Duration>,
    ) {
        let is_valid = |interval| FailureDetector::PROBE_INTERVALS.contains(&interval);
        assert!(probe_interval.is_none_or(is_valid), "the probe interval is out of range");
        self.member_config = profile.member_config(probe_interval);
    }

    /// Sets the limits of retirement for the peers that are started after this call.
    #[doc(hidden)]
    pub const fn set_retirement(&mut self, config: RetirementConfig) {
        self.retirement = config;
    }

    /// Kills a process immediately. It sends nothing more, and packets in flight to it are lost.
    pub fn crash(&mut self, peer: PeerAt) {
        let process = &mut self.processes[peer.0];
        if process.alive {
            process.terminate();
            self.transport.hosts[process.host] = None;
            #[cfg(feature = "strong")]
            if let Some(mut disk) = process.strong.take().and_then(|strong| strong.disk) {
                disk.close();
                self.disks.insert(process.host, disk);
            }
        }
    }

    /// Gives a host a new IP address, as a new DHCP lease would.
    ///
    /// Its process notices within 1 s. Seed names resolve to the new address within 30 s.
    pub fn readdress(&mut self, host: usize) {
        self.transport.address_epochs[host] = self.transport.address_epochs[host].wrapping_add(1);
        if let Some(index) = self.transport.hosts[host] {
            let refresh_at = self.transport.now + nanos(self.rng.time(ADDRESS_REFRESH_DELAY));
            self.transport.schedule(refresh_at, Event::RefreshAddresses(index_of(PeerAt(index))));
        }
        let resolve_at = self.transport.now + nanos(self.rng.time(SEED_RESOLVE_DELAY));
        self.transport.schedule(resolve_at, Event::ResolveSeeds);
    }

    /// Suspends a process, as `SIGSTOP` does, or resumes it if `paused` is false.
    ///
    /// While it is suspended, its clocks keep running and packets queue in its socket buffer.
    pub fn pause(&mut self, peer: PeerAt, paused: bool) {
        self.processes[peer.0].paused = paused;
        if !paused {
            self.schedule_now(peer);
        }
    }

    /// Starts a graceful shutdown of a peer. The process exits once it has left the mesh.
    pub fn leave(&mut self, peer: PeerAt) {
        self.processes[peer.0].leave();
        self.schedule_now(peer);
    }

    /// Sets the time a peer spends on each received datagram. Zero by default.
    pub fn slow_down(&mut self, peer: PeerAt, per_datagram: Duration) {
        self.processes[peer.0].per_datagram = per_datagram;
    }

    /// Sets the drift of a peer's monotonic clock, in parts per million. Negative values slow it.
    pub fn drift(&mut self, peer: PeerAt, ppm: i64) {
        let process = &mut self.processes[peer.0];
        process.clock.update(|clock| clock.set_drift(self.transport.now, ppm));
        process.next_iteration = None;
        self.schedule_now(peer);
    }

    /// Offsets a peer's wall clock from true time by `by`: backwards if `behind`, else forwards.
    #[doc(alias = "clock_skew")]
    pub fn set_calendar_wrong(&mut self, peer: PeerAt, by: Duration, behind: bool) {
        self.processes[peer.0].clock.update(|clock| clock.set_skew(by, behind));
    }

    /// Tells a peer that its broker has returned a test message. Once told, a peer declares members
    /// down only while such confirmations are at most `validity` apart.
    pub fn confirm_broker(&mut self, peer: PeerAt, validity: Duration) {
        let process = &mut self.processes[peer.0];
        process.station.peer.node.confirm_network(process.clock.now(), validity);
        self.wake(peer);
    }

    /// Makes a peer drop the channel packets that others send through it.
    pub fn stop_relaying(&mut self, peer: PeerAt) {
        self.processes[peer.0].station.peer.services.extensions.relays = false;
    }

    /// Sets [`min_members`](crate::MeshBuilder::min_members) for a peer that has just been started.
    pub fn set_min_members(&mut self, peer: PeerAt, members: usize) {
        self.processes[peer.0].station.peer.services.replicas.admission.min_members = members;
    }

    /// Gives a peer a list of members, as if it had read a list saved before a restart.
    pub fn teach(
        &mut self,
        peer: PeerAt,
        members: impl IntoIterator<Item = impl Into<Acquaintance>>,
    ) {
        let process = &mut self.processes[peer.0];
        let now = process.clock.now();
        process.station.peer.node.learn_members(now, members);
        self.schedule_now(peer);
    }

    /// Returns a peer's cache for the namespace `name`, by default with a capacity of 10,000.
    ///
    /// This is an ordinary [`Cache`]. Finish writes and invalidations with `try_now`, or pass them to
    /// [`block_on`](Self::block_on).
    ///
    /// # Panics
    /// Panics if the name is invalid, or the peer has that namespace with another value type.
    #[must_use]
    pub fn cache<V: Clone + Send + Sync + 'static>(&self, peer: PeerAt, name: &str) -> Cache<V> {
        self.cache_builder(peer, name).build().expect("invalid namespace or mismatched value type")
    }

    /// Returns a builder for a peer's cache, for settings that [`Sim::cache`] does not offer.
    pub fn cache_builder<V>(&self, peer: PeerAt, name: &str) -> CacheBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        self.processes[peer.0].mesh.cache_builder(name).default_capacity(10_000)
    }

    /// Like [`cache_builder`](Self::cache_builder), without the defaults that would hide a lost record
    /// from the checkers of the protocol.
    #[cfg(feature = "planted")]
    pub(super) fn unprotected_cache<V>(&self, peer: PeerAt, name: &str) -> CacheBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        let builder = self.cache_builder(peer, name).write_intents(false);
        builder.repeat_after(Duration::ZERO).time_to_live(Duration::MAX)
    }

    /// Returns a peer's publish queue.
    #[cfg(feature = "planted")]
    pub(super) fn queue(&self, peer: PeerAt) -> &crate::publish::PublishQueue {
        &self.processes[peer.0].queue
    }

    /// Tells a peer that the peer `name` is permanently gone, as `weft forget` does.
    ///
    /// Returns the number of record streams that this closed.
    ///
    /// # Panics
    /// Panics if `name` is not a valid peer name.
    pub fn forget(&mut self, peer: PeerAt, name: &str) -> usize {
        let process = &mut self.processes[peer.0];
        let name = PeerName::new(name).expect("invalid peer name");
        let forgotten = process.station.peer.node.forget_peer(process.clock.now(), &name);
        self.schedule_now(peer);
        forgotten
    }

    // The network.

    /// Returns the network conditions that apply to all links, for modification.
    pub fn links_mut(&mut self) -> &mut Links {
        &mut self.transport.network.links
    }

    /// Blocks packets from one host to another, in that direction only, or unblocks them if
    /// `is_cut` is false.
    pub fn cut(&mut self, from: usize, to: usize, is_cut: bool) {
        self.transport.network.set_blocked(from, to, is_cut);
    }

    /// Partitions two groups of hosts in both directions, or reconnects them if `is_cut` is false.
    #[doc(alias = "partition")]
    pub fn split(&mut self, a: &[usize], b: &[usize], is_cut: bool) {
        for &from in a {
            for &to in b {
                self.cut(from, to, is_cut);
                self.cut(to, from, is_cut);
            }
        }
    }

    /// Silently drops packets larger than `mtu` bytes from one host to another.
    pub fn narrow(&mut self, from: usize, to: usize, mtu: usize) {
        self.transport.network.set_path_mtu(from, to, mtu);
    }

    /// Sets the extra latency of packets from one host to another.
    pub fn delay(&mut self, from: usize, to: usize, by: Duration) {
        self.transport.network.set_extra_delay(from, to, by);
    }

    /// Heals the network: removes all partitions and restores the default [`Links`], except for
    /// [`Links::multicast`].
    #[doc(alias = "heal")]
    pub fn mend(&mut self) {
        self.transport.network.heal();
    }

    // Time.

    /// Returns the current virtual time. A new simulation starts at 1 s.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.transport.now)
    }

    /// Returns the virtual time of the next scheduled event, if there is one.
    #[must_use]
    pub fn next_at(&self) -> Option<Duration> {
        self.transport.events.peek().map(|Reverse((time, ..))| Duration::from_nanos(*time))
    }

    /// Advances virtual time by `time`, processing all events that become due.
    pub fn run_for(&mut self, time: Duration) {
        self.run_to(self.now() + time);
    }

    /// Advances virtual time to `until`, processing all events that become due.
    pub fn run_to(&mut self, until: Duration) {
        self.wake_publishers();
        while self.next_at().is_some_and(|time| time <= until) {
            self.step();
        }
        self.transport.advance(nanos(until));
    }

    /// Advances virtual time until `done` returns true, checking it every virtual millisecond.
    ///
    /// # Panics
    /// Panics if `done` is still false after the timeout `most`. The message includes `what`.
    pub fn run_until(&mut self, what: &str, most: Duration, done: impl Fn(&Self) -> bool) {
        let deadline = self.now() + most;
        while !done(self) {
            assert!(self.now() < deadline, "timed out after {most:?} of virtual time: {what}");
            self.run_for(POLL_INTERVAL);
        }
    }

    /// Advances virtual time until `future` completes, and returns its output.
    ///
    /// The future must wait only for simulated peers, not for real timers or I/O.
    ///
    /// # Panics
    /// Panics if it has not completed after ten minutes of virtual time.
    pub fn block_on<F: IntoFuture>(&mut self, future: F) -> F::Output {
        let (mut future, (woken, waker)) = (pin!(future.into_future()), WakeFlag::new());
        let deadline = self.now() + BLOCK_TIMEOUT;
        loop {
            // A future that keeps yielding must not stop the time.
            for _ in (0..POLLS_PER_STEP).take_while(|_| woken.is_set()) {
                woken.clear();
                if let Poll::Ready(output) = poll(&mut future, &waker) {
                    return output;
                }
                self.wake_publishers();
            }
            assert!(
                self.next_at().is_some_and(|next| next <= deadline),
                "the future did not complete within {BLOCK_TIMEOUT:?} of virtual time; it may be \
                 waiting for a peer that is stopped, paused or unreachable, or for real time or I/O"
            );
            self.step();
        }
    }

    /// Advances virtual time to the next scheduled event, if there is one, and processes it.
    pub fn step(&mut self) {
        let Some(Reverse((time, _, event))) = self.transport.events.pop() else { return };
        self.transport.advance(time);
        match event {
            Event::PacketArrival(slot) => self.deliver(slot),
            Event::Iteration(index) => {
                let process = &mut self.processes[index as usize];
                if process.next_iteration == Some(time) {
                    process.next_iteration = None;
                    if process.alive && !process.paused {
                        self.run_iteration(PeerAt(index as usize));
                    }
                }
            }
            // `wake_services` delivers the segments.
            #[cfg(feature = "regions")]
            Event::Streams => {}
            Event::RefreshAddresses(index) => {
                let process = &mut self.processes[index as usize];
                if process.alive {
                    let now = process.clock.now();
                    process
                        .station
                        .peer
                        .node
                        .set_addresses(now, vec![self.transport.addr(process.host)]);
                    self.schedule_now(PeerAt(index as usize));
                }
            }
            Event::ResolveSeeds => self.resolve_names(self.live().collect()),
        }
        self.wake_services();
    }

    /// Like [`step`](Self::step), but returns the packet that arrived, if any, and the packets that
    /// were sent.
    #[cfg(all(test, feature = "planted"))]
    pub(super) fn step_captured(&mut self) -> (Option<Vec<u8>>, Vec<super::network::Captured>) {
        let arrived = self.transport.events.peek().and_then(|Reverse((.., event))| {
            let Event::PacketArrival(slot) = *event else { return None };
            Some(self.transport.in_flight[slot as usize].as_ref()?.datagram.bytes.to_vec())
        });
        self.transport.captured = Some(Vec::new());
        self.step();
        (arrived, self.transport.captured.take().unwrap_or_default())
    }

    fn deliver(&mut self, slot: u32) {
        let packet = self.transport.in_flight[slot as usize].take();
        let InFlight { host, datagram } = packet.expect("packet is delivered only once");
        self.transport.free_slots.push(slot);
        self.transport.totals.steps += 1;
        let Some(index) = self.transport.hosts[host] else { return };
        let process = &mut self.processes[index];
        if !process.socket.push(datagram) {
            self.transport.totals.overflows += 1;
        } else if !process.paused {
            if process.busy_until <= self.transport.now {
                self.run_iteration(PeerAt(index));
            } else {
                self.schedule_now(PeerAt(index));
            }
        }
    }

    /// Schedules a peer's event loop to run, so that it sends what its application has published.
    ///
    /// [`run_for`](Self::run_for) and [`run_to`](Self::run_to) do this for queued records and
    /// for calls on extensions and strong-mode clients; [`step`](Self::step) does not.
    pub fn wake(&mut self, peer: PeerAt) {
        let process = &self.processes[peer.0];
        if process.alive && !process.paused {
            self.schedule_now(peer);
        }
    }

    pub(super) fn wake_publishers(&mut self) {
        for index in 0..self.processes.len() {
            if self.processes[index].has_input() {
                self.wake(PeerAt(index));
            }
        }
        self.wake_services();
    }

    /// Advances the streams, and schedules the processes that have been woken.
    fn wake_services(&mut self) {
        if self.runs_services {
            #[cfg(feature = "regions")]
            super::wake_flag::lock(&self.streams).advance(&mut self.transport);
            self.woken.take().into_iter().for_each(|peer| self.wake(peer));
        }
    }

    pub(super) fn schedule_now(&mut self, peer: PeerAt) {
        self.schedule(peer, self.transport.now);
    }

    /// Schedules an iteration at `when`, or as soon afterwards as the peer is idle, unless an
    /// earlier one is already scheduled.
    fn schedule(&mut self, peer: PeerAt, when: u64) {
        let process = &mut self.processes[peer.0];
        let when = when.max(process.busy_until).max(self.transport.now);
        if process.next_iteration.is_none_or(|scheduled| when < scheduled) {
            process.next_iteration = Some(when);
            self.transport.schedule(when, Event::Iteration(index_of(peer)));
        }
    }

    /// Runs one iteration of a peer's event loop and schedules the next.
    fn run_iteration(&mut self, peer: PeerAt) {
        self.transport.totals.steps += 1;
        let process = &mut self.processes[peer.0];
        process.run_iteration(peer, &mut self.transport, &mut self.notes);
        if !self.records_notes {
            self.notes.clear();
        }
        if process.stop_if_due() {
            return self.crash(peer);
        }
        let has_work = !process.socket.is_empty() || !process.station.peer.prepare_sleep();
        let next = if has_work { Some(self.transport.now) } else { process.deadline() };
        if let Some(next) = next {
            self.schedule(peer, next);
        }
        if let Some(specs) = self.processes[peer.0].station.new_seeds.take() {
            let process = &mut self.processes[peer.0];
            (process.seeds, process.seed_specs) = (Vec::new(), specs);
            self.resolve_seeds(peer);
        }
    }

    // Inspection.

    /// Starts recording peer events, which [`Sim::take_notes`] returns.
    pub fn watch(&mut self) {
        self.records_notes = true;
    }

    /// Replaces the contents of `into` with the events recorded since the previous call.
    pub fn take_notes(&mut self, into: &mut Vec<Note>) {
        into.clear();
        std::mem::swap(into, &mut self.notes);
    }

    /// Returns the protocol state machine of a process, for inspection.
    #[must_use]
    pub fn node(&self, peer: PeerAt) -> &Node {
        &self.processes[peer.0].station.peer.node
    }

    /// Returns the number of the host on which a process was started.
    #[must_use]
    pub fn host(&self, peer: PeerAt) -> usize {
        self.processes[peer.0].host
    }

    /// Returns the number of hosts, including those with no running process.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.transport.hosts.len()
    }

    /// Returns whether a process is running. A paused process counts as running.
    #[must_use]
    pub fn is_alive(&self, peer: PeerAt) -> bool {
        self.processes[peer.0].alive
    }

    /// Returns whether a process is [paused](Self::pause).
    #[must_use]
    pub fn is_paused(&self, peer: PeerAt) -> bool {
        self.processes[peer.0].paused
    }

    /// Returns the running processes, including paused ones.
    pub fn live(&self) -> impl Iterator<Item = PeerAt> + '_ {
        (0..self.processes.len()).filter(|&index| self.processes[index].alive).map(PeerAt)
    }

    /// Returns whether membership has converged: every running peer has joined and considers
    /// exactly the running peers of its mesh to be live.
    #[doc(alias = "converged")]
    #[must_use]
    pub fn agree(&self) -> bool {
        let mut meshes = BTreeMap::<&str, Vec<PeerAt>>::new();
        for peer in self.live() {
            meshes.entry(self.node(peer).config().cluster.as_str()).or_default().push(peer);
        }
        meshes.values().all(|peers| {
            let count_matches = |&peer: &PeerAt| {
                self.node(peer).joined() && self.node(peer).live_members() + 1 == peers.len()
            };
            // Counting is cheap, so it comes first.
            peers.len() == 1
                || peers.iter().all(count_matches) && {
                    let live = peers.iter().map(|&peer| self.node(peer).origin()).collect();
                    peers.iter().all(|&peer| self.live_view(peer) == live)
                }
        })
    }

    /// Returns a peer's view of the live members, including itself.
    pub(super) fn live_view(&self, peer: PeerAt) -> BTreeSet<Origin> {
        let members = self.node(peer).members().filter(|(_, state)| state.is_live());
        members.map(|(identity, _)| identity.origin()).collect()
    }

    /// Returns the current reading of a peer's monotonic clock.
    #[must_use]
    pub fn clock_at(&self, peer: PeerAt) -> Instant {
        self.time_at(peer).at
    }

    /// Returns the readings of a peer's monotonic and wall clocks.
    pub(super) fn time_at(&self, peer: PeerAt) -> Now {
        self.processes[peer.0].clock.now()
    }

    /// Returns the age of a peer's horizon (its freshness watermark), measured on its own clock.
    ///
    /// Returns `None` until the peer has established a horizon.
    #[must_use]
    pub fn horizon_lag(&self, peer: PeerAt) -> Option<Duration> {
        let now = self.clock_at(peer);
        self.node(peer).horizon().map(|proven| now.saturating_since(proven))
    }

    /// Returns the number of packets a host has sent. A unicast packet counts once per receiver,
    /// and a multicast packet counts once.
    #[must_use]
    pub fn sent_by(&self, host: usize) -> u64 {
        self.transport.sent_by[host]
    }

    /// Returns the bytes of UDP payload that were sent from and to a host.
    #[must_use]
    pub fn bytes_of(&self, host: usize) -> u64 {
        self.transport.bytes_of[host]
    }

    /// Returns counters for the whole simulation so far.
    #[must_use]
    pub fn totals(&self) -> Totals {
        self.transport.totals
    }

    /// Checks the internal invariants and resource limits of every running process.
    ///
    /// # Panics
    /// Panics if an invariant is violated or a limit is exceeded.
    pub fn check_invariants(&self) {
        for peer in self.live() {
            self.node(peer).check_invariants();
            self.processes[peer.0].station.peer.services.replicas.check_invariants();
            self.processes[peer.0].check_limits();
        }
    }
}

fn index_of(peer: PeerAt) -> u32 {
    u32::try_from(peer.0).expect("process count fits in u32")
}
