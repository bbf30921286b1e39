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
const ENCRYPTED_PEERS_MAX: usize = 1_000;
/// The publish queue capacity. It is small so that thousands of peers fit in memory, and the
/// workload never fills it.
const QUEUE_RECORDS: usize = 64;
/// The time allowed for all peers to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);
/// The time for startup traffic to subside. Path MTU probing happens within five seconds.
const WARM_UP: Duration = Duration::from_secs(25);
/// The warm-up time per peer, which dominates in large meshes.
const WARM_UP_PER_PEER: Duration = Duration::from_millis(10);
const IDLE_DURATION: Duration = Duration::from_secs(15);
/// The number of peers whose horizon lag is sampled.
const SAMPLED_PEERS: usize = 100;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of peers that crash, one after another.
const CRASHES: usize = 5;
/// The time allowed for all peers to detect a crash.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
const DETECTION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The publishing rate under load.
const BATCHES_PER_SECOND: u64 = 1_000;
const LOAD_DURATION: Duration = Duration::from_secs(3);
const LOSS: f64 = 0.01;
/// The time allowed for repairing lost batches.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
const CACHE_CAPACITY: usize = 64;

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
            options.key = is_encrypted(n).then_some(KEY);
            peers.push(sim.start_with(options));
            // Stagger the starts so that the peers do not all probe at once.
            sim.run_for(Duration::from_secs(1) / u32::try_from(n).unwrap_or(u32::MAX));
        }
        let all: Vec<Acquaintance> =
            peers.iter().map(|&peer| identity(&sim, peer).into()).collect();
        for (index, &peer) in peers.iter().enumerate() {
            sim.teach(peer, all[..index].iter().chain(&all[index + 1..]).cloned());
            // Run the peer now, so that the pending gossip about all members is not in memory for
            // every peer at once.
            sim.run_for(Duration::ZERO);
        }
        let mut mesh = Self { sim, peers, lags: Vec::new() };
        let sees_all =
            |sim: &Sim, peer| sim.node(peer).joined() && sim.node(peer).live_members() + 1 == n;
        let joined = |mesh: &Self| mesh.peers.iter().all(|&peer| sees_all(&mesh.sim, peer));
        mesh.wait(JOIN_TIMEOUT, Duration::from_secs(1), joined);
        mesh.sim.run_for(WARM_UP.max(WARM_UP_PER_PEER * u32::try_from(n).unwrap_or(u32::MAX)));
        mesh
    }

    /// Advances time until `done` holds, polling every `interval`. Returns false on timeout.
    fn wait(
        &mut self,
        timeout: Duration,
        interval: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> bool {
        let end = self.sim.now() + timeout;
        while self.sim.now() < end {
            if done(self) {
                return true;
            }
            self.sim.run_for(interval);
        }
        done(self)
    }

    fn sample_horizons(&mut self) {
        let step = (self.peers.len() / SAMPLED_PEERS).max(1);
        for &peer in self.peers.iter().step_by(step).filter(|&&peer| self.sim.is_alive(peer)) {
            self.lags.push(self.sim.horizon_lag(peer).unwrap_or(Duration::MAX));
        }
    }

    /// Returns the median and 99th percentile of the lag samples, and clears them.
    fn take_lags(&mut self) -> [Duration; 2] {
        let mut lags = std::mem::take(&mut self.lags);
        lags.sort_unstable();
        let percentile = |percent: usize| lags.get(lags.len() * percent / 100).copied();
        [percentile(50), percentile(99)].map(Option::unwrap_or_default)
    }

    fn sum(&self, metric: impl Fn(&NodeStats) -> u64) -> u64 {
        self.peers.iter().map(|&peer| metric(&self.sim.node(peer).stats())).sum()
    }

    /// Returns the number of packets without batches, by purpose.
    fn control_packets(&self) -> [u64; Purpose::LABELS.len()] {
        std::array::from_fn(|kind| self.sum(|stats| stats.control_packets[kind]))
    }

    fn max_over_peers(&self, metric: impl Fn(PeerAt) -> usize) -> usize {
        self.peers.iter().map(|&peer| metric(peer)).max().unwrap_or_default()
    }

    /// Crashes a peer and returns the times until the first and the last peer detect it.
    fn crash_and_detect(&mut self, victim: usize) -> [Duration; 2] {
        let peer = self.peers.swap_remove(victim);
        self.sim.crash(peer);
        let crashed_at = self.sim.now();
        let survivors = self.peers.len();
        let has_detected =
            |mesh: &Self, peer: &PeerAt| mesh.sim.node(*peer).live_members() < survivors;
        self.wait(DETECTION_TIMEOUT, DETECTION_POLL_INTERVAL, |mesh| {
            mesh.peers.iter().any(|peer| has_detected(mesh, peer))
        });
        let first = self.sim.now() - crashed_at;
        self.wait(DETECTION_TIMEOUT, DETECTION_POLL_INTERVAL, |mesh| {
            mesh.peers.iter().all(|peer| has_detected(mesh, peer))
        });
        let last = self.sim.now() - crashed_at;
        self.sim.run_for(Duration::from_secs(1));
        [first, last]
    }
}

const fn is_encrypted(n: usize) -> bool {
    n <= ENCRYPTED_PEERS_MAX
}

fn identity(sim: &Sim, peer: PeerAt) -> Identity {
    let node = sim.node(peer);
    let own = node.members().find(|(member, _)| member.origin() == node.origin());
    own.map(|(member, _)| member.clone()).expect("member list includes the local peer")
}

fn packet_rates(before: [u64; Purpose::LABELS.len()], mesh: &Mesh, time: Duration) -> Kinds {
    let after = mesh.control_packets();
    std::array::from_fn(|kind| per_second(after[kind] - before[kind], mesh.peers.len(), time))
}

fn per_second(count: u64, peers: usize, time: Duration) -> f64 {
    count as f64 / peers as f64 / time.as_secs_f64()
}

/// Measures an idle mesh of `n` peers. `n` should be at least 3.
#[must_use]
pub fn idle(n: usize, seed: u64) -> Idle {
    let mut mesh = Mesh::new(n.max(3), seed);
    let (before, control_packets) = (mesh.sim.totals(), mesh.control_packets());
    let end = mesh.sim.now() + IDLE_DURATION;
    while mesh.sim.now() < end {
        mesh.sim.run_for(SAMPLE_INTERVAL);
        mesh.sample_horizons();
    }
    let after = mesh.sim.totals();
    let rate = |before: u64, after: u64| per_second(after - before, n, IDLE_DURATION);
    let mut measured = Idle {
        peers: n,
        sealed: is_encrypted(n),
        packets: rate(before.packets, after.packets),
        kinds: packet_rates(control_packets, &mesh, IDLE_DURATION),
        bytes: rate(before.bytes, after.bytes),
        steps: rate(before.steps, after.steps),
        window_bytes: mesh.max_over_peers(|peer| mesh.sim.node(peer).window_bytes()),
        log_bytes: mesh.max_over_peers(|peer| mesh.sim.node(peer).log_bytes().0),
        horizon_lag: mesh.take_lags(),
        detection: [Duration::ZERO; 2],
    };
    let mut rng = Draw::new(seed);
    for _ in 0..CRASHES.min(n / 2) {
        let victim = rng.below(mesh.peers.len());
        // Crash at a random point between two probes.
        mesh.sim.run_for(rng.time(Duration::from_millis(1)..Duration::from_secs(1)));
        let times = mesh.crash_and_detect(victim);
        measured.detection = [0, 1].map(|index| times[index].max(measured.detection[index]));
    }
    measured
}

/// Measures a mesh of `n` peers under load. `n` should be at least 3.
#[must_use]
pub fn loaded(n: usize, seed: u64) -> Loaded {
    let mut mesh = Mesh::new(n.max(3), seed);
    let mut rng = Draw::new(seed);
    let cache = |&peer: &PeerAt| {
        let cache = mesh.sim.cache_builder::<u32>(peer, "items").capacity(CACHE_CAPACITY).build();
        cache.expect("valid namespace")
    };
    let caches: Vec<Cache<u32>> = mesh.peers.iter().map(cache).collect();
    mesh.sim.links_mut().loss = LOSS;
    let (control_packets, sent) = (mesh.control_packets(), mesh.sum(|stats| stats.batch_packets));
    let interval = Duration::from_secs(1) / u32::try_from(BATCHES_PER_SECOND).unwrap_or(1);
    let (end, mut sampled_at, mut batches) =
        (mesh.sim.now() + LOAD_DURATION, mesh.sim.now(), 0_u64);
    while mesh.sim.now() < end {
        let from = rng.below(mesh.peers.len());
        // The queue is large enough for one peer's part of the load.
        if caches[from].invalidate(batches.to_le_bytes()).try_now().is_ok() {
            mesh.sim.wake(mesh.peers[from]);
        }
        batches += 1;
        mesh.sim.run_for(interval);
        if mesh.sim.now() >= sampled_at + SAMPLE_INTERVAL {
            sampled_at = mesh.sim.now();
            mesh.sample_horizons();
        }
    }
    let others = packet_rates(control_packets, &mesh, LOAD_DURATION);
    let horizon_lag = mesh.take_lags();
    let all_applied = |mesh: &Mesh| {
        let applied = mesh.sum(|stats| stats.batches_applied);
        applied == mesh.sum(|stats| stats.batches_issued) * (mesh.peers.len() as u64 - 1)
    };
    let complete = mesh.wait(REPAIR_TIMEOUT, SAMPLE_INTERVAL, all_applied);
    let batches = mesh.sum(|stats| stats.batches_issued);
    let pairs = batches * (mesh.peers.len() as u64 - 1);
    Loaded {
        peers: n,
        sealed: is_encrypted(n),
        batches,
        first_try: 1.0 - mesh.sum(|stats| stats.batches_repaired) as f64 / pairs as f64,
        packets: (mesh.sum(|stats| stats.batch_packets) - sent) as f64 / pairs as f64,
        others,
        horizon_lag,
        complete,
    }
}
