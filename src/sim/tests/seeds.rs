//! Finding peers through seeds, and the staleness of peers that have not found each other.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::rng::Rng;
use weft_test_support::seeds::long_sweep;

use super::waits::SECOND;
use crate::bugs::Bug;
use crate::seeds::{SeedAddr, Seeds};
use crate::sim::network::PORT;
use crate::sim::{PeerAt, Sim, StartOptions};
use crate::{Cache, Health, Mesh, MeshBuilder};

const STEP: Duration = Duration::from_millis(50);
const DNS_CACHE: Duration = Duration::from_secs(30);

/// Pods behind a headless Service, whose name server caches every answer. Each pod reads one row in
/// each step, and a random one sometimes writes it.
struct Deployment {
    sim: Sim,
    rng: Rng,
    bug: Option<Bug>,
    /// The cache of each pod, and when it last resolved the name.
    pods: BTreeMap<PeerAt, (Cache<usize>, Duration)>,
    answer: (Vec<SeedAddr>, Duration),
    /// The time of each write. The row's value is their number.
    writes: Vec<Duration>,
    stalest: Duration,
    loads: usize,
}

impl Deployment {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let (sim, rng) = (Sim::new(seed), Rng::new(seed));
        let (answer, writes) = ((Vec::new(), sim.now()), Vec::new());
        let stalest = Duration::ZERO;
        Self { sim, rng, bug, pods: BTreeMap::new(), answer, writes, stalest, loads: 0 }
    }

    fn add(&mut self) {
        let name = format!("pod-{}", self.sim.hosts());
        let pod =
            self.sim.start_with(StartOptions { seeds: Some(vec![]), ..StartOptions::new(name) });
        if let Some(bug) = self.bug {
            self.sim.processes[pod.0].station.peer.bugs.add(bug, true);
        }
        let rows = self.sim.unprotected_cache(pod, "rows").build().expect("a valid cache");
        self.pods.insert(pod, (rows, self.sim.now()));
        self.resolve(pod);
        let pause = STEP * u32::try_from(self.rng.below(20)).expect("a small number");
        self.run_for(pause);
    }

    fn remove_oldest(&mut self) {
        let (pod, _) = self.pods.pop_first().expect("a pod");
        self.sim.leave(pod);
    }

    fn resolve(&mut self, pod: PeerAt) {
        let address = |pod: &PeerAt| self.sim.node(*pod).config().addr;
        if self.sim.now() >= self.answer.1 + DNS_CACHE {
            let addrs =
                self.pods.keys().map(|pod| SeedAddr { first: address(pod), is_range: true });
            self.answer = (addrs.collect(), self.sim.now());
        }
        let (own, addrs) = (address(&pod), self.answer.0.clone());
        let unresolved = Vec::from_iter(addrs.is_empty().then(|| "peers".to_owned()));
        let seeds =
            Seeds { has_fleet_name: addrs.len() > 1, addrs, unresolved, ..Seeds::default() };
        let now = self.sim.time_at(pod);
        self.sim.processes[pod.0].station.set_seeds(now, seeds, |seed| seed.contains(own));
        self.pods.get_mut(&pod).expect("a running pod").1 = self.sim.now();
        self.sim.schedule_now(pod);
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.sim.now() + time;
        while self.sim.now() < end {
            self.sim.run_for(STEP);
            for (pod, (cache, resolved_at)) in self.pods.clone() {
                let is_searching = self.sim.processes[pod.0].station.is_searching();
                if self.sim.now() >= resolved_at + if is_searching { SECOND } else { DNS_CACHE } {
                    self.resolve(pod);
                }
                if self.rng.below(100) == 0 && cache.invalidate("row").try_now().is_ok() {
                    self.writes.push(self.sim.now());
                    self.sim.wake(pod);
                }
                let Some(value) = cache.get("row") else {
                    self.loads += 1;
                    cache.reserve("row").fill(self.writes.len());
                    continue;
                };
                let outdated_at = self.writes.get(value).copied().unwrap_or_else(|| self.sim.now());
                self.stalest = self.stalest.max(self.sim.now() - outdated_at);
            }
        }
    }

    /// Asserts that the pods meet, and then load the row only after writes.
    fn settle(&mut self) {
        self.run_for(DNS_CACHE + 5 * SECOND);
        assert!(self.sim.agree());
        let (loads, writes) = (self.loads, self.writes.len());
        self.run_for(5 * SECOND);
        assert!(self.loads - loads <= (self.writes.len() - writes + 1) * self.pods.len());
    }
}

/// Returns the stalest read during a cold start.
fn cold_start(seed: u64, bug: Option<Bug>) -> Duration {
    let mut deployment = Deployment::new(seed, bug);
    (0..3).for_each(|_| deployment.add());
    let (loads, writes) = (deployment.loads, deployment.writes.len());
    deployment.run_for(20 * SECOND);
    // Of its 400 reads, a pod loads two a second, and one for each of its own writes.
    assert!(deployment.loads - loads <= 3 * 41 + deployment.writes.len() - writes);
    deployment.settle();
    deployment.stalest
}

/// Returns the stalest read if pods are added while the name lists only replaced ones.
fn rollout(seed: u64, bug: Option<Bug>) -> Duration {
    let mut deployment = Deployment::new(seed, bug);
    (0..2).for_each(|_| deployment.add());
    deployment.run_for(2 * DNS_CACHE + 2 * SECOND);
    for _ in 0..2 {
        deployment.add();
        deployment.remove_oldest();
    }
    deployment.run_for(SECOND);
    (0..2).for_each(|_| deployment.add());
    deployment.settle();
    deployment.stalest
}

#[test]
fn reads_are_under_a_second_stale_while_dns_is_out_of_date() {
    for seed in long_sweep(1..3, 1..200) {
        for scenario in [cold_start, rollout] {
            let stalest = scenario(seed, None);
            assert!(stalest < SECOND, "seed {seed}: {stalest:?}");
        }
    }
}

#[test]
fn peer_keeps_its_values_after_a_minute_even_if_no_name_lists_it() {
    let mut deployment = Deployment::new(1, None);
    (0..2).for_each(|_| deployment.add());
    deployment.run_for(DNS_CACHE + 2 * SECOND);
    deployment.add();
    (0..2).for_each(|_| deployment.remove_oldest());
    // The pod never resolves the name again.
    let Deployment { mut sim, pods, .. } = deployment;
    let pod = *pods.keys().next().unwrap();
    assert!(!keeps_values(&mut sim, pod, 60 * SECOND));
    sim.run_for(SECOND);
    assert!(keeps_values(&mut sim, pod, 60 * SECOND));
}

#[cfg(feature = "planted")]
#[test]
fn peer_that_caches_while_dns_is_out_of_date_is_caught() {
    assert!(cold_start(1, Some(Bug::CachesUnjoined)) > SECOND);
    assert!(rollout(1, Some(Bug::TrustsOldNames)) > SECOND);
}

fn peer(name: &str, seeds: &[&str]) -> MeshBuilder {
    Mesh::builder("shop").name(name).seeds(seeds.iter().copied())
}

fn start_on_port(sim: &mut Sim, port: u16, builder: MeshBuilder) -> PeerAt {
    sim.transport.ports.insert(sim.hosts(), port);
    sim.start_mesh(builder)
}

/// Returns whether a value survives for `time`.
fn keeps_values(sim: &mut Sim, peer: PeerAt, time: Duration) -> bool {
    let cache = sim.cache::<u8>(peer, "users");
    assert!(cache.reserve("ann").fill(1));
    sim.run_for(time);
    cache.get("ann").is_some()
}

#[test]
fn only_a_peer_that_others_may_have_missed_loses_values() {
    let mut sim = Sim::new(1);
    let cases = [
        (peer("single", &[]), true),
        (peer("replica", &["replica"]), true),
        (peer("first", &["first:7946", "absent", "10.9.9.9"]), true),
        (peer("joined", &["first"]), true),
        (peer("unresolved", &["absent"]), false),
        (peer("unanswered", &["10.9.9.9:7946"]), false),
    ];
    let peers = cases.map(|(builder, keeps)| (sim.start_mesh(builder), keeps));
    sim.run_for(SECOND / 4);
    for (peer, keeps) in peers {
        assert_eq!(keeps_values(&mut sim, peer, SECOND), keeps, "{}", sim.mesh(peer).name());
    }
    let odd = start_on_port(&mut sim, 9000, peer("odd", &["odd"]));
    assert!(keeps_values(&mut sim, odd, SECOND), "its host is the only seed");
    sim.crash(peers[2].0);
    assert!(keeps_values(&mut sim, peers[3].0, 60 * SECOND), "it has joined");

    let second = sim.start_mesh(peer("second", &["replica"]));
    sim.run_for(SECOND);
    sim.leave(peers[1].0);
    assert!(keeps_values(&mut sim, second, 10 * SECOND), "its seed may only be restarting");
}

#[test]
fn health_names_the_reason_for_not_joining() {
    let key = |byte| crate::Key::from_bytes([byte; 32]);
    let mut sim = Sim::new(1);
    sim.start_mesh(peer("seed", &[]).key(key(1)));
    let peers = [
        (peer("a", &["absent"]), "the seed absent has no address yet"),
        (peer("b", &["10.9.9.9"]), "no seed answers"),
        (peer("c", &["seed"]).key(key(2)), "has another key"),
        (Mesh::builder("blog").name("d").seed("seed").key(key(1)), "not in the cluster \"blog\""),
    ];
    let peers = peers.map(|(builder, cause)| (sim.start_mesh(builder), cause));
    sim.run_for(11 * SECOND);
    for (peer, cause) in peers {
        let mesh = sim.mesh(peer);
        let health = mesh.health();
        assert_eq!(health.status, Health::Degraded, "{health:?}");
        let message = &health.findings[0].message;
        assert!(message.contains(cause) && message.contains("under a second"), "{message}");
        assert!(mesh.gates().iter().all(|gate| gate.open), "{cause}");
    }
}

/// Returns whether a peer with this seed finds one on `port` that starts `delay` after it.
fn finds(seed: &str, port: u16, delay: Duration, bug: Option<Bug>) -> bool {
    let mut sim = Sim::new(1);
    let earlier = start_on_port(&mut sim, port, peer("web", &[]));
    sim.crash(earlier);
    let seeker = sim.start_mesh(peer("agent", &[seed]));
    bug.into_iter().for_each(|bug| sim.processes[seeker.0].station.peer.bugs.add(bug, true));
    sim.run_for(delay);
    sim.start_mesh(peer("web", &[]));
    sim.run_for(if delay.is_zero() || port <= PORT + 1 { SECOND } else { 5 * SECOND });
    sim.node(seeker).live_members() == 1
}

#[test]
fn seed_without_a_port_finds_a_peer_on_any_port_of_the_range() {
    for delay in [Duration::ZERO, 100 * SECOND] {
        for port in [PORT, PORT + 1, PORT + 30, 8010] {
            assert!(finds("web", port, delay, None), "port {port} after {delay:?}");
        }
        assert!(!finds("web", 8011, delay, None));
        assert!(!finds("web:7946", PORT + 1, delay, None), "an explicit port is exact");
    }
    assert!(cfg!(not(feature = "planted")) || !finds("web", 8010, SECOND, Some(Bug::SkipsSweep)));
}

#[test]
fn joined_mesh_finds_a_peer_that_starts_on_a_further_port_of_a_seed() {
    let mut sim = Sim::new(1);
    let earlier = start_on_port(&mut sim, PORT + 1, peer("web", &[]));
    sim.crash(earlier);
    let member = sim.start_mesh(peer("a", &["a", "web"]));
    sim.start_mesh(peer("b", &["a", "web"]));
    sim.run_for(100 * SECOND);
    sim.start_mesh(peer("web", &[]));
    sim.run_for(11 * SECOND);
    assert_eq!(sim.node(member).live_members(), 2);
}

#[test]
fn peer_of_another_cluster_does_not_report_a_single_pass_over_its_ports() {
    let mut sim = Sim::new(1);
    let other = start_on_port(&mut sim, PORT + 9, Mesh::builder("blog").name("web").seed("web"));
    sim.start_mesh(peer("shop", &["web"]));
    sim.run_for(SECOND / 2);
    assert!(sim.node(other).foreign_cluster(sim.time_at(other)).is_some());
    let mesh = sim.mesh(other);
    sim.block_on(mesh.refresh());
    assert_eq!(mesh.status().warnings, [""; 0]);
}

/// Returns the packets and bytes of an idle mesh in five minutes.
fn idle_traffic(size: usize, port: u16, suffix: &str) -> [u64; 2] {
    let mut sim = Sim::new(1);
    let seeds = [format!("p0{suffix}"), format!("p1{suffix}")];
    for index in 0..size {
        start_on_port(&mut sim, port, peer(&format!("p{index}"), &[&seeds[0], &seeds[1]]));
    }
    let mut totals_after = |time| {
        sim.run_for(time);
        assert!(sim.agree());
        [Sim::sent_by, Sim::bytes_of].map(|count| (0..size).map(|it| count(&sim, it)).sum::<u64>())
    };
    let [before, after] = [10, 300].map(|seconds| totals_after(seconds * SECOND));
    [after[0] - before[0], after[1] - before[1]]
}

#[test]
fn search_adds_under_a_tenth_to_idle_traffic() {
    for size in [2, 5] {
        let exact = idle_traffic(size, PORT, ":7946");
        for port in [PORT, PORT + 1] {
            let ranges = idle_traffic(size, port, "");
            println!("{size} peers on port {port}: {ranges:?} against {exact:?}");
            assert!((0..2).all(|it| ranges[it] * 10 <= exact[it] * 11), "{ranges:?}, {exact:?}");
        }
    }
}
