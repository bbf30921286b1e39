//! Meshes whose only network is a broker that fails.
//!
//! The model connects each host to the broker or not, and confirms the network of connected peers
//! as returning probes do. The checker compares every hit with its own table of writes.

use std::time::Duration;

use weft_proto::event::FlushReason;
use weft_proto::limits::AWAY_MAX;
use weft_proto::member::MemberEvent;
use weft_test_support::seeds::long_sweep;

use crate::broker::confirm_probe;
use crate::cache::Cache;
use crate::sim::rng::Draw;
use crate::sim::{Note, PeerAt, Sim, StartOptions};
use crate::types::FailureDetector;

const PEERS: usize = 5;
const KEYS: u64 = 20;
const BOUND: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(50);
const TICKS_PER_PROBE: u32 = 5;
const SECOND: Duration = Duration::from_secs(1);

struct Model {
    sim: Sim,
    rng: Draw,
    caches: Vec<Cache<usize>>,
    is_connected: [bool; PEERS],
    /// The peers that write. Readers that stay connected may exclude a writer that does not.
    writers: Vec<usize>,
    /// The time of each write, by key. A key's version is the number of its writes.
    writes: Vec<Vec<Duration>>,
    ticks: u32,
    /// Injected bug, if `false`: the peers treat the broker like a UDP network.
    confirms: bool,
    ticks_per_probe: u32,
    /// The latency that the peers are told of.
    latency: Duration,
    hits: usize,
    stale_hits: usize,
}

impl Model {
    fn new(seed: u64, confirms: bool) -> Self {
        let (mut sim, mut rng) = (Sim::new(seed), Draw::new(seed));
        let profile = [FailureDetector::Local, FailureDetector::Lan][rng.within(0..2) as usize];
        sim.set_failure_detector(profile, None);
        sim.links_mut().multicast = true;
        let start = |index| {
            let options = StartOptions::new(format!("peer-{index}"));
            let peer = sim.start_with(StartOptions { seeds: Some(Vec::new()), ..options });
            sim.processes[peer.0]
                .station
                .peer
                .node
                .set_pull_timeout_min(Duration::from_millis(250));
            sim.cache_builder(peer, "users").max_staleness(BOUND).build().expect("a new cache")
        };
        let mut model = Self {
            caches: (0..PEERS).map(start).collect(),
            sim,
            rng,
            is_connected: [true; PEERS],
            writers: Vec::new(),
            writes: vec![Vec::new(); KEYS as usize],
            ticks: 0,
            confirms,
            ticks_per_probe: TICKS_PER_PROBE,
            latency: Duration::ZERO,
            hits: 0,
            stale_hits: 0,
        };
        model.run_for(3 * SECOND);
        assert!(model.sim.agree(), "the peers find each other without seeds");
        model.writers = (0..PEERS).collect();
        model.sim.watch();
        model
    }

    fn connect(&mut self, host: usize, is_connected: bool) {
        self.is_connected[host] = is_connected;
        for other in (0..PEERS).filter(|other| *other != host) {
            self.sim.split(&[host], &[other], !(is_connected && self.is_connected[other]));
        }
    }

    fn run_for(&mut self, time: Duration) {
        let until = self.sim.now() + time;
        while self.sim.now() < until {
            self.ticks += 1;
            for peer in self.sim.live().collect::<Vec<_>>() {
                let has_echo = (self.ticks + peer.0 as u32).is_multiple_of(self.ticks_per_probe);
                if has_echo && self.confirms && self.is_connected[peer.0] {
                    let process = &mut self.sim.processes[peer.0];
                    confirm_probe(
                        &mut process.station.peer.node,
                        process.clock.now(),
                        self.latency,
                    );
                    self.sim.wake(peer);
                }
                (0..KEYS as usize).for_each(|key| self.read(peer.0, key));
            }
            if !self.writers.is_empty() {
                let writer = self.writers[self.rng.within(0..self.writers.len() as u64) as usize];
                let key = self.rng.within(0..KEYS) as usize;
                self.writes[key].push(self.sim.now());
                self.caches[writer].invalidate(key.to_string()).try_now().expect("a free slot");
            }
            self.sim.run_for(TICK);
        }
    }

    fn read(&mut self, peer: usize, key: usize) {
        let Some(version) = self.caches[peer].get(key.to_string()) else {
            self.caches[peer].reserve(key.to_string()).fill(self.writes[key].len());
            return;
        };
        self.hits += 1;
        let overwritten_at = self.writes[key].get(version);
        self.stale_hits +=
            usize::from(overwritten_at.is_some_and(|at| *at + BOUND < self.sim.now()));
    }

    /// Disconnects all peers at once, and reconnects them one by one within half a second.
    fn outage(&mut self, length: Duration) {
        (0..PEERS).for_each(|host| self.connect(host, false));
        self.run_for(length);
        for host in 0..PEERS {
            let delay = self.rng.time(Duration::ZERO..SECOND / 10);
            self.run_for(delay);
            self.connect(host, true);
        }
    }

    /// Counts the matching events since the last call.
    fn count(&mut self, matches: impl Fn(&Note) -> bool) -> usize {
        let mut notes = Vec::new();
        self.sim.take_notes(&mut notes);
        notes.into_iter().filter(matches).count()
    }

    fn is_fresh(&self, peer: PeerAt) -> bool {
        let now = self.sim.processes[peer.0].clock.now().at;
        self.sim.node(peer).horizon().is_some_and(|at| now.saturating_since(at) < BOUND)
    }
}

/// Returns the number of stale hits and of members that were declared down.
fn play_outages(seed: u64, confirms: bool) -> (usize, usize) {
    let mut model = Model::new(seed, confirms);
    for range in [TICK..3 * SECOND, 15 * SECOND..25 * SECOND] {
        let length = model.rng.time(range);
        model.outage(length);
        model.run_for(2 * SECOND);
        assert!(!confirms || model.sim.live().all(|peer| model.is_fresh(peer)), "seed {seed}");
    }
    assert!(model.hits > 1_000);
    (model.stale_hits, model.count(is_down))
}

#[test]
fn outage_causes_no_stale_hit_and_no_verdict() {
    for seed in long_sweep(0..2, 0..12) {
        assert_eq!(play_outages(seed, true), (0, 0), "seed {seed}");
    }
}

#[test]
fn checker_catches_failure_detection_during_an_outage() {
    let (stale_hits, verdicts) = play_outages(0, false);
    assert!(stale_hits > 0 && verdicts > 0, "{stale_hits} stale hits, {verdicts} verdicts");
}

#[test]
fn disconnected_peer_misses_and_rejoins_while_the_others_continue() {
    for seed in long_sweep(0..2, 0..4) {
        let mut model = Model::new(seed, true);
        model.writers.retain(|writer| *writer != 0);
        model.run_for(2 * SECOND);
        model.connect(0, false);
        model.run_for(20 * SECOND);
        assert!(!model.is_fresh(PeerAt(0)) && model.is_fresh(PeerAt(1)), "seed {seed}");
        model.connect(0, true);
        model.run_for(4 * SECOND);
        assert!(model.sim.agree() && model.is_fresh(PeerAt(0)), "seed {seed}");
        assert_eq!(model.stale_hits, 0, "seed {seed}");
    }
}

#[test]
fn crash_during_an_outage_is_detected_afterwards() {
    let mut model = Model::new(1, true);
    model.writers.retain(|writer| *writer != 4);
    model.sim.crash(PeerAt(4));
    model.outage(10 * SECOND);
    model.run_for(15 * SECOND);
    assert!(model.sim.agree() && model.sim.live().all(|peer| model.is_fresh(peer)));
    assert_eq!(model.stale_hits, 0);
}

#[test]
fn last_peer_stops_its_horizon_when_it_loses_the_broker() {
    let mut model = Model::new(2, true);
    model.writers.clear();
    (1..PEERS).for_each(|peer| model.sim.leave(PeerAt(peer)));
    model.run_for(15 * SECOND);
    assert!(model.is_fresh(PeerAt(0)));
    model.connect(0, false);
    model.run_for(2 * SECOND);
    assert!(!model.is_fresh(PeerAt(0)), "a new peer could join and write unnoticed");
    model.connect(0, true);
    model.run_for(SECOND);
    assert!(!model.is_fresh(PeerAt(0)), "such a peer has had no time to answer a hello");
    model.run_for(6 * SECOND);
    assert!(model.is_fresh(PeerAt(0)));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn outage_of_half_a_day_ends_with_a_flush() {
    let mut model = Model::new(3, true);
    model.writers.clear();
    (1..PEERS).for_each(|peer| model.sim.leave(PeerAt(peer)));
    model.run_for(SECOND);
    model.sim.run_for(AWAY_MAX + SECOND);
    let is_away =
        |note: &Note| matches!(note, Note::Flushed(_, flush) if flush.reason == FlushReason::Away);
    assert_eq!(model.count(is_away), 0);
    model.run_for(SECOND);
    assert!(model.count(is_away) > 0);
}

const fn is_down(note: &Note) -> bool {
    matches!(note, Note::Member(_, MemberEvent::Down(_)))
}

/// Slows the broker down, interrupts it, and crashes a peer. Returns the stale hits, the wrong
/// verdicts and whether the crash was detected. Ignoring the latency is the injected bug.
fn play_slow_broker(seed: u64, ignores_latency: bool) -> (usize, usize, bool) {
    let (mut model, ticks) = (Model::new(seed, true), 18);
    model.latency = if ignores_latency { Duration::ZERO } else { TICK * ticks };
    model.run_for(SECOND);
    model.ticks_per_probe = ticks;
    for (from, to) in (0..PEERS * PEERS).map(|pair| (pair / PEERS, pair % PEERS)) {
        model.sim.delay(from, to, 2 * TICK * ticks);
    }
    model.run_for(20 * SECOND);
    model.outage(20 * SECOND);
    model.run_for(20 * SECOND);
    let verdicts = model.count(is_down);
    model.writers.clear();
    model.sim.crash(PeerAt(0));
    model.run_for(90 * SECOND);
    (model.stale_hits, verdicts, model.sim.agree())
}

#[test]
fn slow_broker_causes_no_wrong_verdict_and_hides_no_crash() {
    for seed in long_sweep(0..2, 0..4) {
        assert_eq!(play_slow_broker(seed, false), (0, 0, true), "seed {seed}");
    }
    assert_ne!(play_slow_broker(0, true), (0, 0, true));
}
