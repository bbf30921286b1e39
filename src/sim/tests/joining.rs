//! What holds from the moment that `ready` returns. The checks read only caches and call results.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use weft_proto::key::Key;
use weft_test_support::seeds::{long_sweep, sweep};

use crate::mesh::HorizonPolicy;
use crate::sim::{PeerAt, Sim};
use crate::{Cache, Mesh, MeshBuilder, Tier};

const SECOND: Duration = Duration::from_secs(1);

fn builder(index: usize) -> MeshBuilder {
    // With names of this length, a member list has room for about six.
    let name = |index| format!("checkout-7d9f8b6c5d-{index}");
    let builder = Mesh::builder("shop").name(name(index)).zone(format!("zone-{index}"));
    builder.seed(format!("{}:7946", name(0)))
}

fn users(mesh: &Mesh) -> Cache<u8> {
    mesh.cache_builder("users").tier(Tier::Immediate).build().expect("a valid cache")
}

/// Returns how many of `caches` have the value after an invalidation that all have acknowledged.
async fn stale_copies(writer: &Cache<u8>, caches: &[Cache<u8>], key: &str) -> usize {
    assert!(caches.iter().all(|cache| cache.reserve(key).fill(1)));
    writer.invalidate(key).acked_by_all().await.expect("all acknowledge");
    caches.iter().filter(|cache| cache.get(key).is_some()).count()
}

struct Fleet {
    sim: Sim,
    key: Option<Key>,
    /// The caches of the peers that are ready.
    caches: Vec<Cache<u8>>,
}

impl Fleet {
    fn new(seed: u64) -> Self {
        let key = (seed % 2 == 1).then(|| Key::from_bytes([7; 32]));
        Self { key, sim: Sim::new(seed), caches: Vec::new() }
    }

    fn settled(seed: u64, size: usize) -> Self {
        let mut fleet = Self::new(seed);
        fleet.caches = (0..size).map(|_| users(&fleet.start())).collect();
        fleet.sim.run_for(15 * SECOND); // Until gossip no longer repeats the members.
        fleet.sim.run_until("the peers agree", 60 * SECOND, Sim::agree);
        fleet
    }

    fn start(&mut self) -> Mesh {
        let builder = self.key.iter().cloned().fold(builder(self.sim.hosts()), MeshBuilder::key);
        let peer = self.sim.start_mesh(builder);
        self.sim.mesh(peer)
    }

    fn time_to_ready(&mut self) -> Duration {
        let (started_at, mesh) = (self.sim.now(), self.start());
        assert!(self.sim.block_on(mesh.ready()));
        self.sim.now() - started_at
    }

    /// Returns the warning of the peer that started last.
    fn join_warning(&self) -> Option<String> {
        self.sim.processes.last()?.station.join_warning()
    }

    /// Starts peers together. When one is ready, it and every other ready peer invalidate a key.
    /// Returns the stale copies that the joiners left, and those that the others left.
    fn join(&mut self, count: usize) -> (usize, usize) {
        let meshes: Vec<_> = (0..count).map(|_| self.start()).collect();
        self.write_when_ready(&meshes)
    }

    fn write_when_ready(&mut self, meshes: &[Mesh]) -> (usize, usize) {
        let ready = RefCell::new(&mut self.caches);
        let join = async |mesh: &Mesh| {
            assert!(mesh.ready().await);
            ready.borrow_mut().insert(0, users(mesh));
            let caches = ready.borrow().clone();
            let write = async |at: usize| {
                stale_copies(&caches[at], &caches, &format!("{} {at}", mesh.name())).await
            };
            join_all((0..caches.len()).map(write)).await
        };
        let stale = self.sim.block_on(join_all(meshes.iter().map(join)));
        (stale.iter().map(|it| it[0]).sum(), stale.iter().flat_map(|it| &it[1..]).sum())
    }
}

#[test]
fn acked_by_all_covers_every_ready_peer() {
    for seed in long_sweep(0..1, 0..6) {
        for (joiners, loss) in [(1, 0.0), (4, 0.1)] {
            let mut fleet = Fleet::settled(seed, 16);
            fleet.sim.links_mut().loss = loss;
            assert_eq!(fleet.join(joiners), (0, 0), "seed {seed}, {joiners} joiners, loss {loss}");
        }
    }
}

#[cfg(feature = "planted")]
#[test]
fn skipped_introduction_is_detected_in_both_directions() {
    let mut total = (0, 0);
    let is_detected = (0..10).any(|seed| {
        let mut fleet = Fleet::settled(seed, 16);
        let mesh = fleet.start();
        fleet.sim.processes[16].station.peer.node.skip_introduction();
        let stale = fleet.write_when_ready(&[mesh]);
        total = (total.0 + stale.0, total.1 + stale.1);
        matches!(total, (1.., 1..))
    });
    assert!(is_detected, "{total:?}");
}

#[test]
fn acked_by_all_covers_peers_that_found_a_mesh_together() {
    for seed in sweep(0..2) {
        let mut fleet = Fleet::new(seed);
        assert_eq!(fleet.join(12), (0, 0), "seed {seed}");
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn acked_by_all_covers_every_ready_peer_of_a_large_mesh() {
    for seed in sweep(2..3) {
        let mut fleet = Fleet::settled(seed, 80);
        assert_eq!(fleet.join(1), (0, 0), "seed {seed}");
        fleet.sim.links_mut().loss = 0.1;
        assert_eq!(fleet.join(2), (0, 0), "seed {seed}, with loss");
        assert_eq!(fleet.join_warning(), None, "seed {seed}");
        fleet.sim.links_mut().loss = 0.0;
        fleet.sim.crash(PeerAt(5));
        assert!(fleet.time_to_ready() < 2 * SECOND, "seed {seed}");
        assert!(fleet.join_warning().is_some_and(|it| it.contains("from 1 of")), "seed {seed}");
    }
}

#[test]
fn acked_by_all_before_ready_waits_for_the_member_list() {
    for seed in sweep(0..2) {
        let mut fleet = Fleet::settled(seed, 16);
        let mesh = fleet.start();
        let writer = users(&mesh);
        // A stream that has records is not held back while its peer joins.
        writer.invalidate("bob").try_now().unwrap();
        fleet.sim.block_on(mesh.wait_for(|status| status.members_alive > 1));
        let stale = fleet.sim.block_on(stale_copies(&writer, &fleet.caches, "ann"));
        assert_eq!(stale, 0, "seed {seed}");
    }
}

#[test]
fn ready_peer_knows_every_zone() {
    let mut fleet = Fleet::settled(1, 16);
    let mesh = fleet.start();
    assert!(fleet.sim.block_on(mesh.ready()));
    fleet.sim.block_on(users(&mesh).invalidate("ann").acked(16).zones(16)).unwrap();
}

#[test]
fn ready_is_delayed_only_by_an_undetected_failure() {
    let mut fleet = Fleet::settled(1, 16);
    let healthy = fleet.time_to_ready();
    fleet.sim.crash(PeerAt(5));
    let undetected = fleet.time_to_ready();
    fleet.sim.run_until("the crash is detected", 60 * SECOND, Sim::agree);
    let detected = fleet.time_to_ready();
    println!("healthy {healthy:?}, undetected {undetected:?}, detected {detected:?}");
    assert!(healthy.max(detected) < SECOND / 2 && undetected < SECOND * 3 / 2);
    fleet.caches.remove(5);
    assert_eq!(fleet.join(1), (0, 0));
}

#[test]
fn join_warning_names_silent_members() {
    let mut fleet = Fleet::settled(1, 8);
    fleet.time_to_ready();
    assert_eq!(fleet.join_warning(), None);
    fleet.sim.split(&[9], &[1, 2, 3, 4, 5], true);
    fleet.time_to_ready();
    let expected = "joined without a response from 5 of the live members (checkout-7d9f8b6c5d-1, \
        checkout-7d9f8b6c5d-2, checkout-7d9f8b6c5d-3, checkout-7d9f8b6c5d-4, ...); their waits for \
        all acknowledgements may not cover this peer until gossip reaches them";
    assert_eq!(fleet.join_warning().as_deref(), Some(expected));
}

#[test]
fn unresolved_seed_gives_no_horizon() {
    for seed in ["10.9.9.9:7946", "absent:7946", "file:/absent"] {
        let mut sim = Sim::new(1);
        let builder = Mesh::builder("shop").name("a").horizon_policy(HorizonPolicy::Strict);
        let peer = sim.start_mesh(builder.seed(seed));
        let mesh = sim.mesh(peer);
        assert!(sim.block_on(mesh.ready()));
        assert_eq!(mesh.horizon().age, None, "{seed}");
    }
}

#[test]
fn second_peer_joins_as_fast_as_the_third() {
    let both = ["a:7946", "b:7946"];
    for seed in sweep(0..2) {
        for (seeds, head_start) in [(&both[..0], SECOND / 100), (&both[..], 2 * SECOND)] {
            let Fleet { mut sim, key, .. } = Fleet::new(seed);
            let named =
                |name| key.iter().cloned().fold(Mesh::builder("shop").name(name), MeshBuilder::key);
            sim.start_mesh(named("a").seeds(seeds.iter().copied()));
            sim.run_for(head_start);
            let times = ["b", "c"].map(|name| {
                let (started_at, peer) = (sim.now(), sim.start_mesh(named(name).seeds(both)));
                let mesh = sim.mesh(peer);
                assert!(sim.block_on(mesh.ready()));
                sim.block_on(users(&mesh).invalidate("ann").acked_by_all()).unwrap();
                sim.now() - started_at
            });
            assert!(times[0] <= times[1] + SECOND / 20, "seed {seed}, {seeds:?}: {times:?}");
        }
    }
}

#[test]
fn restarted_seed_founds_no_second_mesh_with_a_new_peer() {
    for seed in sweep(0..2) {
        for head_start in [Duration::ZERO, 2 * SECOND] {
            let mut fleet = Fleet::settled(seed, 3);
            fleet.sim.leave(PeerAt(0));
            fleet.caches.remove(0);
            fleet.sim.run_for(5 * SECOND);
            let mesh = fleet.start();
            fleet.sim.run_for(head_start);
            fleet.sim.start_mesh(fleet.key.iter().cloned().fold(builder(0), MeshBuilder::key));
            assert_eq!(fleet.write_when_ready(&[mesh]), (0, 0), "seed {seed}, {head_start:?}");
        }
    }
}
