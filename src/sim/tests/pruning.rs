//! Replicas prune departed writers, and no value that they deleted returns.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use weft_test_support::seeds::sweep;

use super::departed_writers::{finding_codes, save};
use super::replicated::{get, set, write};
use crate::bugs::Bug;
use crate::replicated::Replicated;
use crate::sim::{Draw, PeerAt, Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);
const AGE: Duration = Duration::from_secs(120);
const WRITERS: usize = 4;
const LIMIT: usize = 1 << 20;
const NONE: [&str; 0] = [];

type Replica = (PeerAt, Replicated<Vec<u8>>);

struct Fleet {
    sim: Sim,
    bug: Option<Bug>,
}

impl Fleet {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut sim = Sim::new(seed);
        sim.set_writer_retention(AGE, WRITERS);
        Self { sim, bug }
    }

    /// Starts a replica under a new name, and waits until it is synchronised.
    fn start(&mut self, snapshot: Option<&Path>) -> Replica {
        let sim = &mut self.sim;
        let options = StartOptions::new(format!("pod-{}", sim.hosts()));
        let (log_age, seeds) = (Some(5 * SECOND), Some(vec![0]));
        let peer = sim.start_with(StartOptions { log_age, seeds, ..options });
        let bugs = &mut sim.processes[peer.0].station.peer.services.replicas.bugs;
        self.bug.into_iter().for_each(|bug| bugs.add(bug, true));
        let carts = match snapshot {
            Some(path) => sim.replicated_from(peer, "carts", LIMIT, path).unwrap(),
            None => sim.replicated(peer, "carts", LIMIT),
        };
        sim.run_until("the replica opens", 60 * SECOND, |_| carts.state().is_whole);
        (peer, carts)
    }

    /// Runs a process that writes one key and leaves.
    fn run_writer(&mut self, key: &str) {
        let (peer, carts) = self.start(None);
        set(&mut self.sim, peer, &carts, key, "apples");
        self.sim.run_for(SECOND);
        self.sim.leave(peer);
        self.sim.run_for(10 * SECOND);
    }

    /// Runs enough writers, for long enough, that all earlier ones without values are pruned.
    fn age(&mut self) {
        (0..3 * WRITERS).for_each(|_| self.run_writer("latest"));
        self.sim.run_for(2 * AGE);
    }

    fn delete(&mut self, (peer, carts): &Replica, key: &str) {
        write(&mut self.sim, *peer, carts.delete(key)).unwrap();
    }
}

fn keys((_, carts): &Replica) -> Vec<String> {
    let all = ["deleted", "kept", "new"].into_iter().filter(|key| get(carts, key).is_some());
    all.map(str::to_owned).collect()
}

fn format_version(path: &Path) -> u8 {
    *fs::read(path).unwrap().iter().nth_back("carts".len() + 2).unwrap()
}

/// Writes, deletes and restores snapshots of any age at random. Returns the keys in which a replica
/// differed from the calls that were made.
fn wrong_keys(seed: u64, bug: Option<Bug>) -> BTreeSet<usize> {
    const STEPS: usize = 40;
    let (mut fleet, mut rng) = (Fleet::new(seed, bug), Draw::new(seed));
    let dir = tempfile::tempdir().unwrap();
    let path = |step: usize| dir.path().join(step.to_string());
    let stable = [(); 2].map(|()| fleet.start(None));
    fleet.sim.links_mut().loss = 0.03;
    let (mut expected, mut wrong) = (Vec::new(), BTreeSet::new());
    for step in 0..STEPS {
        let replica = &stable[rng.below(2)];
        if expected.len() > 3 {
            let key: usize = expected.swap_remove(rng.below(expected.len()));
            fleet.delete(replica, &key.to_string());
        }
        fleet.run_writer(&step.to_string());
        expected.push(step);
        save(&mut fleet.sim, replica.0, &replica.1, &path(step));
        let restored = fleet.start(Some(&path(rng.below(step + 1))));
        fleet.sim.run_for(2 * SECOND);
        for (_, carts) in stable.iter().chain([&restored]) {
            let has = |key: &usize| get(carts, &key.to_string()).is_some();
            wrong.extend((0..=step).filter(|key| has(key) != expected.contains(key)));
        }
        fleet.sim.leave(restored.0);
        fleet.sim.run_for(30 * SECOND);
    }
    fleet.sim.run_for(2 * AGE);
    for (peer, _) in stable.iter().filter(|_| bug.is_none()) {
        let writers = fleet.sim.context_writers(*peer);
        assert!(writers <= stable.len() + expected.len() + WRITERS, "seed {seed}: {writers}");
        assert_eq!(finding_codes(&fleet.sim, *peer), NONE, "seed {seed}");
    }
    wrong
}

#[test]
fn random_churn_bounds_the_context_and_neither_revives_nor_loses_values() {
    sweep(0..2).for_each(|seed| assert_eq!(wrong_keys(seed, None), BTreeSet::new(), "seed {seed}"));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_catches_pruning_without_a_floor() {
    assert_ne!(wrong_keys(0, Some(Bug::PrunesWithoutFloor)), BTreeSet::new());
}

#[test]
fn writers_are_pruned_although_no_replica_outlives_the_retention() {
    let mut fleet = Fleet::new(1, None);
    // Only the shorter age for heavy churn passes, and no replica sweeps twice.
    fleet.sim.set_writer_retention(24 * AGE, WRITERS);
    fleet.sim.start("seed");
    let (mut previous, mut sizes) = (fleet.start(None), Vec::new());
    for step in 1..=60 {
        let next = fleet.start(None);
        set(&mut fleet.sim, next.0, &next.1, "latest", "apples");
        if step % 10 == 5 {
            fleet.sim.crash(previous.0);
        } else {
            fleet.sim.leave(previous.0);
        }
        fleet.sim.run_for(15 * SECOND);
        sizes.push(fleet.sim.context_writers(next.0));
        previous = next;
    }
    assert!(sizes.iter().all(|&size| size <= 4 * WRITERS), "{sizes:?}");
    assert_eq!(finding_codes(&fleet.sim, previous.0), ["replica_writers"]);
}

#[test]
fn old_snapshot_loses_its_doubtful_values_and_is_backed_up() {
    let (mut fleet, dir) = (Fleet::new(1, None), tempfile::tempdir().unwrap());
    let (path, stable) = (dir.path().join("carts"), fleet.start(None));
    ["deleted", "kept"].into_iter().for_each(|key| fleet.run_writer(key));
    save(&mut fleet.sim, stable.0, &stable.1, &path);
    let before = fs::read(&path).unwrap();
    assert_eq!(format_version(&path), 5);
    fleet.delete(&stable, "deleted");
    fleet.age();

    let restored = fleet.start(Some(&path));
    assert_eq!(keys(&restored), ["kept"]);
    save(&mut fleet.sim, restored.0, &restored.1, &path);
    assert_eq!(format_version(&path), 5);
    let mut files = fs::read_dir(&dir).unwrap().map(|file| fs::read(file.unwrap().path()).unwrap());
    assert!(files.any(|bytes| bytes == before));
}

#[test]
fn snapshot_fixture_keeps_the_floor() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/snapshots");
    let mut fleet = Fleet::new(2, None);
    fleet.sim.run_for(10 * AGE);
    let replicas = ["pruned.held", "unpruned.held"].map(|name| fleet.start(Some(&dir.join(name))));
    fleet.sim.run_for(30 * SECOND);
    assert_eq!(replicas.each_ref().map(keys), [["kept"]; 2]);
}

#[test]
fn running_replica_keeps_and_reports_a_doubtful_value_until_it_is_resolved() {
    for is_wanted in [false, true] {
        let mut fleet = Fleet::new(1, None);
        let [stable, absent] = [(); 2].map(|()| fleet.start(None));
        ["deleted", "kept"].into_iter().for_each(|key| fleet.run_writer(key));
        fleet.sim.split(&[1], &Vec::from_iter((0..40).filter(|&host| host != 1)), true);
        fleet.sim.run_for(30 * SECOND);
        fleet.delete(&stable, "deleted");
        fleet.age();
        set(&mut fleet.sim, absent.0, &absent.1, "new", "pears");
        fleet.sim.mend();
        fleet.sim.run_for(AGE);
        assert_eq!(keys(&stable), ["kept", "new"]);
        assert_eq!(keys(&absent), ["deleted", "kept", "new"]);
        let codes = |sim: &Sim| [stable.0, absent.0].map(|peer| finding_codes(sim, peer));
        assert_eq!(codes(&fleet.sim), [["replica_doubtful"]; 2]);

        if is_wanted {
            set(&mut fleet.sim, absent.0, &absent.1, "deleted", "apples");
        } else {
            fleet.delete(&absent, "deleted");
        }
        fleet.sim.run_for(30 * SECOND);
        assert_eq!(keys(&stable), keys(&absent));
        assert_eq!(get(&stable.1, "deleted").is_some(), is_wanted);
        assert_eq!(codes(&fleet.sim), [NONE; 2]);
    }
}

#[test]
fn provisional_write_of_a_lone_starter_is_not_doubtful() {
    let mut fleet = Fleet::new(1, None);
    let stable = fleet.start(None);
    fleet.age();
    fleet.sim.split(&[0], &[fleet.sim.hosts()], true);
    let (peer, carts) = fleet.start(None);
    set(&mut fleet.sim, peer, &carts, "new", "pears");
    fleet.sim.mend();
    fleet.sim.run_for(AGE);
    assert_eq!(keys(&stable), ["new"]);
}

#[cfg(feature = "regions")]
#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn region_that_returns_after_pruning_revives_nothing() {
    use crate::region::Gateway;
    use crate::{Key, Mesh, Raw};

    let Fleet { mut sim, .. } = Fleet::new(1, None);
    let start = |sim: &mut Sim, region: &str, name: &str| {
        let builder = Mesh::builder("shop").region(region).separate_regions();
        let peer = sim.start_mesh(builder.name(name).seeds([format!("{region}:7946")]));
        let mesh = sim.mesh(peer);
        (peer, sim.block_on(mesh.replicated::<Vec<u8>>("carts", Raw).open()).unwrap())
    };
    let run_writer = |sim: &mut Sim, key: &str| {
        let (peer, carts) = start(sim, "eu", &format!("pod-{}", sim.hosts()));
        set(sim, peer, &carts, key, "apples");
        sim.leave(peer);
        sim.run_for(10 * SECOND);
    };
    let [eu, us] = ["eu", "us"].map(|region| start(&mut sim, region, region));
    let link = |sim: &mut Sim| {
        let gateways = [(eu.0, "us"), (us.0, "eu")].map(|(peer, other)| {
            let mesh = sim.mesh(peer);
            let builder = Gateway::builder(&mesh).carry(["carts"]).compare_every(20 * SECOND);
            let builder = builder.link(other, Key::from_bytes([7; 32]));
            let builder = builder.listen(([0, 0, 0, 0], 7_947).into());
            sim.block_on(builder.dial(other, format!("{other}:7947")).start()).unwrap()
        });
        sim.run_for(60 * SECOND);
        gateways
    };
    let age = |sim: &mut Sim| {
        (0..3 * WRITERS).for_each(|_| run_writer(sim, "latest"));
        sim.run_for(2 * AGE);
    };
    let codes = |sim: &Sim| [eu.0, us.0].map(|peer| finding_codes(sim, peer));
    let gateways = link(&mut sim);
    ["deleted", "kept"].into_iter().for_each(|key| run_writer(&mut sim, key));
    age(&mut sim);
    // Three writers have values, and the gateways' streams count too.
    assert!([eu.0, us.0].iter().all(|&peer| sim.context_writers(peer) <= WRITERS + 5));
    assert_eq!(codes(&sim), [NONE; 2]);

    drop(gateways);
    sim.run_for(10 * SECOND);
    write(&mut sim, eu.0, eu.1.delete("deleted")).unwrap();
    age(&mut sim);
    set(&mut sim, us.0, &us.1, "new", "pears");
    let _gateways = link(&mut sim);
    assert_eq!(keys(&eu), ["kept", "new"]);
    assert_eq!(codes(&sim), [["replica_doubtful"]; 2]);
    write(&mut sim, us.0, us.1.delete("deleted")).unwrap();
    sim.run_for(60 * SECOND);
    assert_eq!(codes(&sim), [NONE; 2]);
}
