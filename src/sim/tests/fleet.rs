//! A fleet whose processes come and go, and whose applications read a key that never changes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Cache;
use crate::sim::{PeerAt, Sim, StartOptions};

pub(super) const SECOND: Duration = Duration::from_secs(1);
const READ_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Fleet {
    pub(super) sim: Sim,
    /// The options of all peers, apart from names, hosts and seeds.
    pub(super) options: StartOptions,
    pub(super) caches: BTreeMap<PeerAt, Cache<u8>>,
    /// When and where the unchanged key was missing.
    pub(super) reloads: Vec<(Duration, PeerAt)>,
}

impl Fleet {
    /// Starts peers whose values are older than their staleness bound of five seconds.
    pub(super) fn new(seed: u64, size: usize, configure: impl Fn(&mut StartOptions)) -> Self {
        let mut options = StartOptions::new(format!("web-{seed}"));
        options.key = (seed % 2 == 1).then_some([7; 32]);
        configure(&mut options);
        let mut fleet =
            Self { sim: Sim::new(seed), options, caches: BTreeMap::new(), reloads: Vec::new() };
        for _ in 0..size {
            let peer = fleet.start(None, None);
            fleet.publish(peer, 1);
        }
        fleet.run_for(6 * SECOND);
        fleet
    }

    /// Starts a peer and lets it join. Its name and host are new, or those of the given processes.
    pub(super) fn start(&mut self, name_of: Option<PeerAt>, host_of: Option<PeerAt>) -> PeerAt {
        let sim = &mut self.sim;
        let name = name_of.map_or_else(
            || format!("{}-{}", self.options.name, sim.processes.len()),
            |peer| sim.node(peer).config().name.to_string(),
        );
        let seeds = Some(sim.live().map(|peer| sim.host(peer)).collect());
        let host = host_of.map(|peer| sim.host(peer));
        let peer = sim.start_with(StartOptions { name, host, seeds, ..self.options.clone() });
        self.wait(|sim| sim.node(peer).is_introduced() || sim.live().count() == 1);
        let cache = self.sim.cache_builder(peer, "users").max_staleness(5 * SECOND);
        let cache = cache.build().expect("a valid cache");
        assert!(cache.reserve("unchanged").fill(1));
        self.caches.insert(peer, cache);
        peer
    }

    /// Invalidates `count` keys, each made of the number of the peer and a counter.
    pub(super) fn publish(&mut self, peer: PeerAt, count: usize) {
        for number in 0..count {
            let key = format!("{} {number}", peer.0);
            self.caches[&peer].invalidate(key).try_now().expect("room in the queue");
        }
        self.sim.wake(peer);
        self.run_for(READ_INTERVAL);
    }

    #[cfg(feature = "planted")]
    pub(super) fn inject(&mut self, bug: Option<weft_proto::node::RetirementBug>) {
        self.sim.retirement.bug = bug;
        for process in &mut self.sim.processes {
            process.station.peer.node.set_retirement(self.sim.retirement);
        }
    }

    pub(super) fn leave(&mut self, peer: PeerAt) {
        self.caches.remove(&peer);
        self.sim.leave(peer);
        self.wait(|sim| !sim.is_alive(peer));
    }

    pub(super) fn crash(&mut self, peer: PeerAt) {
        self.caches.remove(&peer);
        self.sim.crash(peer);
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.sim.now() + time;
        self.wait(|sim| sim.now() >= end);
    }

    pub(super) fn wait(&mut self, is_done: impl Fn(&Sim) -> bool) {
        let deadline = self.sim.now() + 200 * SECOND;
        while !is_done(&self.sim) {
            assert!(self.sim.now() < deadline, "timed out");
            self.sim.run_for(READ_INTERVAL);
            for (&peer, cache) in &self.caches {
                if cache.get("unchanged").is_none() && cache.reserve("unchanged").fill(1) {
                    self.reloads.push((self.sim.now(), peer));
                }
            }
        }
    }
}
