//! Measures how the cost of a mesh grows with its size, both idle and under load.
//!
//! Measurements use virtual time, so a seed gives the same results on every machine. Meshes of up
//! to 1,000 peers encrypt their packets. Every peer starts with the full member list, as if it had
//! been saved before a restart, so the cost of forming a mesh is not measured.

use std::time::Duration;

use weft_proto::event::{NodeStats, Purpose};
use weft_proto::member::{Acquaintance, Identity};

use super::options::{PeerAt, StartOptions};
use super::rng::Draw;
use super::world::Sim;
use crate::cache::Cache;

const KEY: [u8; 32] = *b"a key that everybody may know...";
/// The largest mesh that is encrypted. Each pair of peers keeps cipher state, which for 5,000 peers
/// would exceed the memory of a large machine.
const SEALED_MOST: usize = 1_000;
/// The publish queue capacity. It is small so that thousands of peers fit in memory, and the
/// workload never fills it.
const QUEUE_RECORDS: usize = 64;
/// The time allowed for all peers to join.
const JOIN_MOST: Duration = Duration::from_secs(120);
/// The time for startup traffic to subside. Path MTU probing happens within five seconds.
const CALM: Duration = Duration::from_secs(25);
/// The warm-up time per peer, which dominates in large meshes.
const CALM_EACH: Duration = Duration::from_millis(10);
const IDLE: Duration = Duration::from_secs(15);
/// The number of peers whose horizon lag is sampled.
const LOOKED_AT: usize = 100;
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The number of peers that crash, one after another.
const DEATHS: usize = 5;
/// The time allowed for all peers to detect a crash.
const DEATH_MOST: Duration = Duration::from_secs(60);
const DEATH_LOOK: Duration = Duration::from_millis(10);
/// The publishing rate under load.
const BATCHES_PER_SECOND: u64 = 1_000;
const LOADED: Duration = Duration::from_secs(3);
const LOSS: f64 = 0.01;
/// The time allowed for repairing lost batches.
const REPAIR_MOST: Duration = Duration::from_secs(10);
const CAPACITY: usize = 64;

/// One value for each kind of packet, in the order of [`Purpose::LABELS`].
pub type Kinds = [f64; Purpose::LABELS.len()];

/// The cost of an idle mesh, as measured by [`idle`].
#[derive(Clone, Debug, PartialEq)]
pub struct Idle {
    /// The number of peers.
    pub peers: usize,
    /// Whether packets were encrypted.
    pub sealed: bool,
    /// Packets sent per peer per second.
    pub packets: f64,
    /// `packets`, broken down by [`Purpose::LABELS`].
    pub kinds: Kinds,
    /// UDP payload bytes sent per peer per second.
    pub bytes: f64,
    /// Packet arrivals plus event loop iterations, per peer per second.
    pub steps: f64,
    /// The most memory any peer uses for replay-protection windows, in bytes.
    pub window_bytes: usize,
    /// The most memory any peer uses for its record log, in bytes.
    pub log_bytes: usize,
    /// The median and 99th percentile of the horizon lag.
    pub horizon_lag: [Duration; 2],
    /// The time from a crash until the first peer, and until all peers, detect it. Each is the
    /// maximum over up to five crashes.
    pub detection: [Duration; 2],
}

/// The cost of publishing 1,000 batches per second at 1% packet loss, as measured by [`loaded`].
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The number of peers.
    pub peers: usize,
    /// Whether packets were encrypted.
    pub sealed: bool,
    /// The number of batches published.
    pub batches: u64,
    /// The fraction of batch deliveries that needed no repair.
    pub first_try: f64,
    /// Packets containing batches, per batch and receiving peer.
    pub packets: f64,
    /// All other packets sent per peer per second, broken down by [`Purpose::LABELS`].
    pub others: Kinds,
    /// The median and 99th percentile of the horizon lag.
    pub horizon_lag: [Duration; 2],
    /// Whether every peer had applied every batch by the end.
    pub complete: bool,
}

/// A converged mesh under measurement.
struct Mesh {
    sim: Sim,
    peers: Vec<PeerAt>,
    lags: Vec<Duration>,
}

impl Mesh {
    fn new(n: usize, seed: u64) -> Self {
        let mut sim = Sim::new(seed);
        let mut peers = Vec::with_capacity(n);
        for index in 0..n {
            let mut options = StartOptions::new(format!("peer-{index}"));
            options.seeds = Some(Vec::new());
            options.queue_records = QUEUE_RECORDS;
            options.key = is_sealed(n).then_some(KEY);
            peers.push(sim.start_with(options));
            // Stagger the starts so that the peers do not all probe at once.
            sim.run_for(Duration::from_secs(1) / u32::try_from(n).unwrap_or(u32::MAX));
        }
        let all: Vec<Acquaintance> = peers.iter().map(|&at| identity(&sim, at).into()).collect();
        for (index, &at) in peers.iter().enumerate() {
            sim.teach(at, all[..index].iter().chain(&all[index + 1..]).cloned());
            // Run the peer now, so that the pending gossip about all members is not in memory for
            // every peer at once.
            sim.run_for(Duration::ZERO);
        }
        let mut mesh = Self { sim, peers, lags: Vec::new() };
        let everybody =
            |sim: &Sim, at| sim.node(at).joined() && sim.node(at).live_members() + 1 == n;
        let joined = |mesh: &Self| mesh.peers.iter().all(|&at| everybody(&mesh.sim, at));
        mesh.wait(JOIN_MOST, Duration::from_secs(1), joined);
        mesh.sim.run_for(CALM.max(CALM_EACH * u32::try_from(n).unwrap_or(u32::MAX)));
        mesh
    }

    /// Advances time until `done` holds, polling every `interval`. Returns false on timeout.
    fn wait(&mut self, most: Duration, every: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.sim.now() + most;
        while self.sim.now() < end {
            if done(self) {
                return true;
            }
            self.sim.run_for(every);
        }
        done(self)
    }

    fn look_at_horizons(&mut self) {
        let step = (self.peers.len() / LOOKED_AT).max(1);
        for &at in self.peers.iter().step_by(step).filter(|&&at| self.sim.is_alive(at)) {
            self.lags.push(self.sim.horizon_lag(at).unwrap_or(Duration::MAX));
        }
    }

    /// Returns the median and 99th percentile of the lag samples, and clears them.
    fn take_lags(&mut self) -> [Duration; 2] {
        let mut lags = std::mem::take(&mut self.lags);
        lags.sort_unstable();
        let at = |percent: usize| lags.get(lags.len() * percent / 100).copied();
        [at(50), at(99)].map(Option::unwrap_or_default)
    }

    fn sum(&self, of: impl Fn(&NodeStats) -> u64) -> u64 {
        self.peers.iter().map(|&at| of(&self.sim.node(at).stats())).sum()
    }

    /// Returns the number of packets without batches, by purpose.
    fn control(&self) -> [u64; Purpose::LABELS.len()] {
        std::array::from_fn(|kind| self.sum(|stats| stats.control_packets[kind]))
    }

    fn most(&self, of: impl Fn(PeerAt) -> usize) -> usize {
        self.peers.iter().map(|&at| of(at)).max().unwrap_or_default()
    }

    /// Crashes a peer and returns the times until the first and the last peer detect it.
    fn death(&mut self, victim: usize) -> [Duration; 2] {
        let at = self.peers.swap_remove(victim);
        self.sim.crash(at);
        let died = self.sim.now();
        let left = self.peers.len();
        let knows = |mesh: &Self, at: &PeerAt| mesh.sim.node(*at).live_members() < left;
        self.wait(DEATH_MOST, DEATH_LOOK, |mesh| mesh.peers.iter().any(|at| knows(mesh, at)));
        let first = self.sim.now() - died;
        self.wait(DEATH_MOST, DEATH_LOOK, |mesh| mesh.peers.iter().all(|at| knows(mesh, at)));
        let last = self.sim.now() - died;
        self.sim.run_for(Duration::from_secs(1));
        [first, last]
    }
}

const fn is_sealed(n: usize) -> bool {
    n <= SEALED_MOST
}

fn identity(sim: &Sim, at: PeerAt) -> Identity {
    let node = sim.node(at);
    let own = node.members().find(|(member, _)| member.origin() == node.origin());
    own.map(|(member, _)| member.clone()).expect("member list includes the local peer")
}

fn kinds(before: [u64; Purpose::LABELS.len()], mesh: &Mesh, time: Duration) -> Kinds {
    let after = mesh.control();
    std::array::from_fn(|kind| per_second(after[kind] - before[kind], mesh.peers.len(), time))
}

fn per_second(count: u64, peers: usize, time: Duration) -> f64 {
    count as f64 / peers as f64 / time.as_secs_f64()
}

/// Measures an idle mesh of `n` peers. `n` should be at least 3.
#[must_use]
pub fn idle(n: usize, seed: u64) -> Idle {
    let mut mesh = Mesh::new(n.max(3), seed);
    let (before, control) = (mesh.sim.totals(), mesh.control());
    let end = mesh.sim.now() + IDLE;
    while mesh.sim.now() < end {
        mesh.sim.run_for(LOOK_EVERY);
        mesh.look_at_horizons();
    }
    let after = mesh.sim.totals();
    let rate = |before: u64, after: u64| per_second(after - before, n, IDLE);
    let mut measured = Idle {
        peers: n,
        sealed: is_sealed(n),
        packets: rate(before.packets, after.packets),
        kinds: kinds(control, &mesh, IDLE),
        bytes: rate(before.bytes, after.bytes),
        steps: rate(before.steps, after.steps),
        window_bytes: mesh.most(|at| mesh.sim.node(at).window_bytes()),
        log_bytes: mesh.most(|at| mesh.sim.node(at).log_bytes().0),
        horizon_lag: mesh.take_lags(),
        detection: [Duration::ZERO; 2],
    };
    let mut draw = Draw::new(seed);
    for _ in 0..DEATHS.min(n / 2) {
        let victim = draw.below(mesh.peers.len());
        // Crash at a random point between two probes.
        mesh.sim.run_for(draw.time(Duration::from_millis(1)..Duration::from_secs(1)));
        let took = mesh.death(victim);
        measured.detection = [0, 1].map(|which| took[which].max(measured.detection[which]));
    }
    measured
}

/// Measures a mesh of `n` peers under load. `n` should be at least 3.
#[must_use]
pub fn loaded(n: usize, seed: u64) -> Loaded {
    let mut mesh = Mesh::new(n.max(3), seed);
    let mut draw = Draw::new(seed);
    let cache = |&at: &PeerAt| {
        let cache = mesh.sim.cache_builder::<u32>(at, "items").capacity(CAPACITY).build();
        cache.expect("valid namespace")
    };
    let caches: Vec<Cache<u32>> = mesh.peers.iter().map(cache).collect();
    mesh.sim.links_mut().loss = LOSS;
    let (control, sent) = (mesh.control(), mesh.sum(|stats| stats.batch_packets));
    let every = Duration::from_secs(1) / u32::try_from(BATCHES_PER_SECOND).unwrap_or(1);
    let (end, mut looked, mut batches) = (mesh.sim.now() + LOADED, mesh.sim.now(), 0_u64);
    while mesh.sim.now() < end {
        let from = draw.below(mesh.peers.len());
        // The queue is large enough for one peer's part of the load.
        if caches[from].invalidate(batches.to_le_bytes()).try_now().is_ok() {
            mesh.sim.wake(mesh.peers[from]);
        }
        batches += 1;
        mesh.sim.run_for(every);
        if mesh.sim.now() >= looked + LOOK_EVERY {
            looked = mesh.sim.now();
            mesh.look_at_horizons();
        }
    }
    let others = kinds(control, &mesh, LOADED);
    let horizon_lag = mesh.take_lags();
    let whole = |mesh: &Mesh| {
        let applied = mesh.sum(|stats| stats.batches_applied);
        applied == mesh.sum(|stats| stats.batches_issued) * (mesh.peers.len() as u64 - 1)
    };
    let complete = mesh.wait(REPAIR_MOST, LOOK_EVERY, whole);
    let batches = mesh.sum(|stats| stats.batches_issued);
    let pairs = batches * (mesh.peers.len() as u64 - 1);
    Loaded {
        peers: n,
        sealed: is_sealed(n),
        batches,
        first_try: 1.0 - mesh.sum(|stats| stats.batches_repaired) as f64 / pairs as f64,
        packets: (mesh.sum(|stats| stats.batch_packets) - sent) as f64 / pairs as f64,
        others,
        horizon_lag,
        complete,
    }
}
