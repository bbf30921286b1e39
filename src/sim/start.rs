//! Starts simulated peers, and gives them access to names, tasks and streams.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::Boot;
use weft_proto::key::Key;

use super::clock::{Clock, SharedClock};
#[cfg(feature = "planted")]
use super::injected_bugs::Plant;
use super::network::PORT;
use super::options::{PeerAt, StartOptions};
use super::process::Process;
use super::world::{CLUSTER, Sim};
use crate::mesh::{HorizonPolicy, Mesh, MeshBuilder};
use crate::run::Settings;
use crate::seeds::{SeedAddr, SeedSpec, Seeds};

/// The host number has to fit in two bytes of an IPv4 address.
const HOSTS_MAX: usize = 1 << 16;
/// The largest initial offset of a process's monotonic clock: one hour.
const CLOCK_ORIGIN_MAX: u64 = 3_600_000_000_000;
/// Lower than a mesh's default, because a simulation can have thousands of peers.
const WATCH_BATCHES: usize = 256;

impl Sim {
    /// Starts a peer on a new host, with default [`StartOptions`].
    ///
    /// Hosts are numbered from 0 in the order they are created. Hosts 0 to 2 are the seed nodes.
    ///
    /// # Panics
    /// Panics if `name` is not a valid peer name.
    pub fn start(&mut self, name: &str) -> PeerAt {
        self.start_with(StartOptions::new(name))
    }

    /// Starts a peer with the given options.
    ///
    /// # Panics
    /// Panics if the name or zone is invalid, a process is already running on the host, or the host
    /// number is 65,536 or more.
    pub fn start_with(&mut self, options: StartOptions) -> PeerAt {
        self.start_from(Mesh::builder(CLUSTER), options)
    }

    /// Like [`start_with`](Self::start_with), with further settings in `builder`.
    pub(super) fn start_from(&mut self, builder: MeshBuilder, options: StartOptions) -> PeerAt {
        let policy = if options.strict { HorizonPolicy::Strict } else { HorizonPolicy::Available };
        let builder = builder.name(&options.name).zone(&options.zone);
        let builder = builder.horizon_policy(policy).watch_capacity(WATCH_BATCHES);
        let builder = options.key.map(Key::from_bytes).into_iter().fold(builder, MeshBuilder::key);
        let host = options.host.unwrap_or_else(|| self.hosts());
        let hosts = options.seeds.unwrap_or_else(|| vec![0, 1, 2]);
        let seeds = hosts.iter().map(|&host| SeedSpec::Addr(self.transport.addr(host)).into());
        let seeds = seeds.collect();
        let member = self.member_config.clone();
        // These may be below the builder's limits, so that a short run can reach them.
        let peer = self.launch(builder, (host, options.calendar_wrong), |settings| {
            (settings.seeds, settings.capacities.queue_records) = (seeds, options.queue_records);
            let node = &mut settings.node;
            (node.member, node.socket_buffer) = (member, options.socket_buffer);
            node.log_bytes = options.log_bytes;
            node.log_age = options.log_age.unwrap_or(node.log_age);
            #[cfg(feature = "planted")]
            {
                node.planted = Plant::node_switches(options.plant);
                node.resume = options.resume;
            }
        });
        let process = &mut self.processes[peer.0];
        (process.seeds, process.seed_specs) = (hosts, Vec::new());
        #[cfg(feature = "planted")]
        process.inject_bug(options.plant);
        self.finish_start(peer);
        peer
    }

    /// Starts a peer from a [`MeshBuilder`], in place of [`MeshBuilder::start`]. Get its handle with
    /// [`mesh`](Self::mesh).
    ///
    /// The peer's name is also the name of its host, for use in seeds and
    /// `GatewayBuilder::dial`. A peer restarts on the host of its name, unless that is in use. Peers
    /// with different cluster names or separate regions form separate meshes on one network.
    ///
    /// The simulator ignores the builder's addresses, ports, multicast group and metadata. A voter
    /// uses the host's simulated disk.
    ///
    /// A task from `mesh.runtime().spawn` stops while its process is paused, and ends when it
    /// crashes. A panic in it fails the test. Two runs were identical if their `totals().trace` is
    /// equal.
    ///
    /// Get new handles after a restart. Those of a crashed peer reject writes, but still read what
    /// it had in memory. The new process has a correct clock.
    ///
    /// # Panics
    /// Panics if the builder has no name, is invalid or standalone, has a broker or resumes from
    /// saved caches, if a peer of that name is still leaving, or within a tokio runtime.
    pub fn start_mesh(&mut self, builder: MeshBuilder) -> PeerAt {
        let name = builder.configured_name().expect("a simulated peer needs a name; set `name`");
        let host = self.names.get(name).copied();
        let previous = host.and_then(|host| self.transport.hosts[host]);
        assert!(
            previous.is_none_or(|index| !self.processes[index].mesh.is_leaving()),
            "{name} is still leaving; run until `is_alive` is false before restarting it"
        );
        let host = host.filter(|_| previous.is_none());
        let host = host.or_else(|| self.recycled_host()).unwrap_or_else(|| self.hosts());
        #[cfg(feature = "strong")]
        let voters = builder.configured_voters();
        self.run_services();
        let peer = self.launch(builder, (host, (Duration::ZERO, false)), |_| {});
        self.finish_start(peer);
        #[cfg(feature = "strong")]
        if !voters.is_empty() {
            self.start_strong(peer, super::StrongOptions { voters, ..Default::default() });
        }
        peer
    }

    /// Returns a handle to a peer, for code that takes a [`Mesh`].
    ///
    /// Its futures complete only while virtual time advances, so pass them to
    /// [`block_on`](Self::block_on) or spawn them on its [`runtime`](Mesh::runtime). Dropping the
    /// handle does not stop the peer.
    ///
    /// From the first call on, all peers also publish their status and run tasks, which makes the
    /// simulation slower.
    ///
    /// # Panics
    /// Panics within a tokio runtime, where a service's direct use of tokio would wait unnoticed.
    pub fn mesh(&mut self, peer: PeerAt) -> Mesh {
        self.run_services();
        self.processes[peer.0].mesh.clone()
    }

    /// Lets a later process replace one that has ended, which bounds the memory of a long run.
    /// `peer` then refers to that process.
    ///
    /// # Panics
    /// Panics if the process is running.
    #[doc(hidden)]
    pub fn recycle(&mut self, peer: PeerAt) {
        assert!(!self.is_alive(peer), "a running process cannot be recycled");
        self.recycled.push(peer);
    }

    /// Returns the host of the next recycled process, with a new address, unless it is in use.
    fn recycled_host(&mut self) -> Option<usize> {
        let host = self.host(*self.recycled.last()?);
        self.transport.hosts[host].is_none().then(|| {
            self.names.retain(|_, named| *named != host);
            let epoch = &mut self.transport.address_epochs[host];
            *epoch = epoch.wrapping_add(1);
            host
        })
    }

    fn run_services(&mut self) {
        if !std::mem::replace(&mut self.runs_services, true) {
            assert!(
                !crate::runtime::is_within_tokio(),
                "a simulated mesh cannot run within a tokio runtime; use `#[test]`"
            );
            self.live().collect::<Vec<_>>().into_iter().for_each(|peer| self.start_services(peer));
        }
    }

    fn start_services(&mut self, peer: PeerAt) {
        let process = &mut self.processes[peer.0];
        #[cfg(feature = "regions")]
        process.executor.streams.0.get_or_init(|| {
            (Arc::clone(&self.streams), process.host, self.transport.addr(process.host))
        });
        process.start_services();
        self.schedule_now(peer);
    }

    fn launch(
        &mut self,
        builder: MeshBuilder,
        (host, (skew, is_behind)): (usize, (Duration, bool)),
        configure: impl FnOnce(&mut Settings),
    ) -> PeerAt {
        assert!(host < HOSTS_MAX, "host {host} is out of range: the limit is {HOSTS_MAX} hosts");
        while self.transport.hosts.len() <= host {
            self.transport.hosts.push(None);
            self.transport.address_epochs.push(1);
            self.transport.sent_by.push(0);
            self.transport.bytes_of.push(0);
        }
        assert!(
            self.transport.hosts[host].is_none(),
            "a process is already running on host {host}"
        );
        let mut clock = Clock::new(self.transport.now, self.rng.within(0..CLOCK_ORIGIN_MAX));
        clock.set_skew(skew, is_behind);
        let clock = SharedClock::new(Arc::clone(&self.transport.shared_now), clock);
        let (now, addr) = (clock.now(), self.transport.addr(host));
        let peer = self.recycled.pop().unwrap_or(PeerAt(self.processes.len()));
        let (seed, sender) = (self.rng.bits(), [self.rng.bits(), self.rng.bits()]);
        let waker = self.woken.waker(peer);
        let mut process = Process::new(builder, (host, seed), clock, waker, |settings| {
            let node = &mut settings.node;
            (node.addr, node.boot) = (addr, Boot(now.wall.as_micros()));
            node.sender.copy_from_slice(sender.map(u64::to_le_bytes).as_flattened());
            node.multicast = self.transport.network.links.multicast;
            configure(settings);
        });
        process.station.peer.node.set_retirement(self.retirement);
        process.station.peer.node.set_addresses(now, vec![addr]);
        self.transport.hosts[host] = Some(peer.0);
        match self.processes.get_mut(peer.0) {
            Some(slot) => *slot = process,
            None => self.processes.push(process),
        }
        peer
    }

    fn finish_start(&mut self, peer: PeerAt) {
        let (name, host) = (self.processes[peer.0].mesh.name().to_owned(), self.host(peer));
        self.names.insert(name, host);
        self.processes[peer.0].station.peer.services.replicas.retention = self.writer_retention;
        self.resolve_seeds(peer);
        if self.runs_services {
            let has_names = |it: &PeerAt| !self.processes[it.0].seed_specs.is_empty();
            self.resolve_names(self.live().filter(has_names).collect());
            self.start_services(peer);
        }
    }

    /// Makes the current addresses of all hosts known to dialling gateways and to `peers`.
    pub(super) fn resolve_names(&mut self, peers: Vec<PeerAt>) {
        #[cfg(feature = "regions")]
        {
            let addrs =
                self.names.iter().map(|(name, &host)| (name.clone(), self.transport.addr(host)));
            super::wake_flag::lock(&self.streams).names = addrs.collect();
        }
        peers.into_iter().for_each(|peer| self.resolve_seeds(peer));
    }

    /// Resolves a peer's seeds to their current addresses.
    pub(super) fn resolve_seeds(&mut self, peer: PeerAt) {
        let (process, transport) = (&mut self.processes[peer.0], &self.transport);
        let addrs = process.seeds.iter().map(|&host| SeedAddr::exact(transport.addr(host)));
        let mut seeds = Seeds { addrs: addrs.collect(), ..Seeds::default() };
        for seed in &process.seed_specs {
            match &seed.spec {
                SeedSpec::Addr(addr) => seeds.addrs.push(seed.at(*addr)),
                SeedSpec::Host { host, .. } if self.names.contains_key(host) => {
                    seeds.addrs.push(seed.at((transport.addr(self.names[host]).ip(), PORT).into()));
                }
                _ => seeds.unresolved.push(seed.to_string()),
            }
        }
        let is_own = |seed: SeedAddr| seed.contains(transport.addr(process.host));
        process.station.set_seeds(process.clock.now(), seeds, is_own);
        self.schedule_now(peer);
    }
}
