//! Gateways that restart, have a wrong clock or link regions outside a scope.
//!
//! Each scenario returns what an application saw, and runs with and without its safeguard.

use std::time::Duration;

use futures_util::FutureExt as _;

use crate::bugs::{Bug, Bugs};
use crate::mesh::HorizonPolicy;
use crate::region::{Gateway, GatewayBuilder};
use crate::sim::{PeerAt, Sim};
use crate::{Key, Mesh, Raw, Stage, Versioned, WatchFilter};

const SECOND: Duration = Duration::from_secs(1);

/// The gateway of each region has the region's name, and is the seed of the other peers.
struct World {
    sim: Sim,
    bugs: Bugs,
    directory: tempfile::TempDir,
}

impl World {
    fn new(bug: Bug, is_injected: bool) -> Self {
        let (bugs, directory) =
            (Bugs::of(&[(bug, is_injected)]), tempfile::tempdir().expect("a directory"));
        Self { sim: Sim::new(1), bugs, directory }
    }

    fn start(&mut self, name: &str) -> (PeerAt, Mesh) {
        let builder = Mesh::builder("shop").region(&name[..2]).separate_regions().name(name);
        let builder = builder.horizon_policy(HorizonPolicy::Strict);
        let peer = self.sim.start_mesh(builder.seed(format!("{}:7946", &name[..2])));
        (peer, self.sim.mesh(peer))
    }

    fn link(&mut self, mesh: &Mesh, others: &[&str]) -> Gateway {
        let builder = Gateway::builder(mesh).carry(["users"]).listen(([0, 0, 0, 0], 7_947).into());
        let link = |builder: GatewayBuilder, other: &&str| {
            builder.link(*other, Key::from_bytes([7; 32])).dial(*other, format!("{other}:7947"))
        };
        let mut builder =
            others.iter().fold(builder, link).directory(self.directory.path().join(mesh.name()));
        builder.bugs = self.bugs;
        let gateway = self.sim.block_on(builder.start()).expect("valid settings");
        self.sim.run_for(25 * SECOND);
        gateway
    }

    fn stop(&mut self, peer: PeerAt) {
        self.sim.leave(peer);
        self.sim.run_for(5 * SECOND);
    }

    fn is_applied(&mut self, writer: &Mesh) -> bool {
        let regions = self.sim.block_on(writer.regions()).expect("a running peer");
        writer.invalidate("users", "ann").try_now().expect("room in the queue");
        self.sim.block_on(regions.wait(Stage::Applied).timeout(10 * SECOND)).is_ok()
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn only_gateway_resumes_its_import_after_a_restart() {
    let cached = |has_bug| {
        let mut world = World::new(Bug::GatewayForgets, has_bug);
        let [(_, eu), (peer, us), (_, app)] = ["eu", "us", "us-app"].map(|name| world.start(name));
        let _gateways = [world.link(&eu, &["us"]), world.link(&us, &["eu"])];
        let users = app.cache::<u8>("users").unwrap();
        assert!(users.reserve("kept").fill(1) && users.reserve("changed").fill(1));
        world.stop(peer);
        eu.invalidate("users", "changed").try_now().unwrap();
        let (_, us) = world.start("us");
        let _gateway = world.link(&us, &["eu"]);
        users.get_many(["kept", "changed"])
    };
    assert_eq!([false, true].map(cached), [[Some(1), None], [None, None]]);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn gateway_that_restarts_behind_a_partition_withholds_applied() {
    for (has_bug, forgets) in [(true, false), (false, false), (false, true)] {
        let mut world = World::new(Bug::GatewayForgets, has_bug);
        let [(_, eu), (peer, us), _] = ["eu", "us", "us-app"].map(|name| world.start(name));
        let _gateways = [world.link(&eu, &["us"]), world.link(&us, &["eu"])];
        assert!(world.is_applied(&eu));
        world.sim.split(&[1], &[2], true);
        world.stop(peer);
        let [(_, us), _] = ["us", "us-new"].map(|name| world.start(name));
        world.sim.split(&[3], &[2], true);
        let _gateway = world.link(&us, &["eu"]);
        assert_eq!(world.is_applied(&eu), has_bug);
        assert_eq!(us.status().warnings.concat().contains("missing (us-app)"), !has_bug);
        if forgets {
            assert_eq!(world.sim.block_on(us.forget("us-app")).unwrap(), 1);
        } else {
            world.sim.mend();
        }
        assert!(world.is_applied(&eu));
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn gateway_with_a_slow_clock_flushes_for_a_writer_that_it_never_met() {
    let cached = |has_bug| {
        let mut world = World::new(Bug::TrustsCursorTime, has_bug);
        let [(first, eu), (_, us), _] = ["eu", "us", "us-app"].map(|name| world.start(name));
        let gateway = world.link(&eu, &["us"]);
        let (cursor_at, _other) = (world.sim.now(), world.link(&us, &["eu"]));
        let users = us.cache::<u8>("users").unwrap();
        assert!(world.is_applied(&eu));
        assert!(users.reserve("bob").fill(1));
        world.sim.run_for(2 * SECOND);
        drop(gateway);
        let (peer, writer) = world.start("eu-job");
        world.sim.run_for(3 * SECOND);
        writer.invalidate("users", "bob").try_now().unwrap();
        world.stop(peer);
        world.stop(first);
        world.sim.run_for(30 * SECOND);
        let behind = world.sim.now() - cursor_at + 6 * SECOND;
        let builder = Mesh::builder("shop").region("eu").separate_regions();
        let options = crate::sim::StartOptions {
            calendar_wrong: (behind, true),
            seeds: Some(Vec::new()),
            ..crate::sim::StartOptions::new("eu-slow")
        };
        let peer = world.sim.start_from(builder, options);
        world.sim.run_for(3 * SECOND);
        let successor = world.sim.mesh(peer);
        let _gateway = world.link(&successor, &["us"]);
        users.get("bob")
    };
    assert_eq!(cached(false), None);
    assert_eq!(cached(true), Some(1));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn scoped_text_avoids_a_bystander_and_survives_a_detour_through_it() {
    for has_bug in [false, true] {
        let mut world = World::new(Bug::TellsBystanders, has_bug);
        let [eu, us, ap] = ["eu", "us", "ap"].map(|name| world.start(name).1);
        let _gateways = [(&eu, ["us", "ap"]), (&us, ["eu", "ap"]), (&ap, ["eu", "us"])]
            .map(|(mesh, others)| world.link(mesh, &others));
        let [inside, outside] = [&us, &ap].map(|mesh| mesh.cache::<u8>("users").unwrap());
        let mut wiretap = ap.watch_batches();
        let mut watch = world.sim.block_on(us.watch(WatchFilter::namespace("users")));
        for is_cut in [false, true] {
            for key in ["secret-key", "secret-prefix/1", "other"] {
                assert!(inside.reserve(key).fill(1) && outside.reserve(key).fill(1));
            }
            world.sim.split(&[0], &[1], is_cut);
            let key = eu.invalidate("users", "secret-key").full_keys().reason("secret-reason");
            for invalidation in [key, eu.invalidate_prefix("users", "secret-prefix")] {
                invalidation.only_regions(["us"]).try_now().unwrap();
            }
            world.sim.run_for(30 * SECOND);
            assert_eq!(inside.get_many(["secret-key", "secret-prefix/1"]), [None, None]);
            assert!(is_cut || inside.get("other").is_some());
            assert_eq!(outside.len(), 3);
        }
        assert!(format!("{:?}", watch.next().now_or_never()).contains("secret-reason"));
        let seen = format!("{:?}", Vec::from_iter(std::iter::from_fn(|| wiretap.try_next())));
        let as_bytes = format!("{:?}", b"secret").replace(']', "");
        assert_eq!([seen.contains("secret"), seen.contains(&as_bytes)], [has_bug; 2]);
    }
}

#[test]
fn description_names_the_region_that_wrote_a_pushed_value() {
    let mut world = World::new(Bug::GatewayForgets, false);
    let [eu, us] = ["eu", "us"].map(|name| world.start(name).1);
    let _gateways = [world.link(&eu, &["us"]), world.link(&us, &["eu"])];
    let caches = [eu, us]
        .map(|mesh| mesh.cache_builder::<Versioned<u64>>("users").push(Raw).build().unwrap());
    let writers = || caches.each_ref().map(|cache| cache.describe("ann").writer_region);
    assert!(caches.iter().all(|cache| cache.reserve("ann").fill(Versioned::new(0, 0))));
    assert_eq!(writers(), [None, None]);
    for (version, (cache, region)) in (1..).zip(caches.iter().zip(["eu", "us"])) {
        cache.begin_write("ann").try_now().unwrap().insert(Versioned::new(version, 0));
        world.sim.run_for(SECOND);
        assert_eq!(writers(), [region; 2].map(|it| Some(it.to_owned())));
    }
}

#[test]
fn paused_link_is_reported_until_it_resumes() {
    let mut world = World::new(Bug::GatewayForgets, false);
    let [eu, us] = ["eu", "us"].map(|name| world.start(name).1);
    let _gateways = [world.link(&eu, &["us"]), world.link(&us, &["eu"])];
    let regions = world.sim.block_on(us.regions()).unwrap();
    for is_paused in [true, false] {
        world.sim.block_on(regions.pause("eu", is_paused)).unwrap();
        world.sim.run_for(2 * SECOND);
        assert_eq!(format!("{:?}", us.health()).contains("weft link resume eu"), is_paused);
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn audit_and_gateway_file_have_more_absent_members_than_the_findings() {
    let mut world = World::new(Bug::GatewayForgets, false);
    let (_, us) = world.start("us");
    let names = Vec::from_iter((10..50).map(|number| format!("us-{number}")));
    let peers = Vec::from_iter(names.iter().map(|name| world.start(name).0));
    world.sim.run_for(3 * SECOND);
    peers.into_iter().for_each(|peer| world.sim.crash(peer));
    let _gateway = world.link(&us, &["eu"]);
    // The member list keeps a down peer for an hour.
    for (time, listed) in [(200, 41), (3_800, 1)] {
        world.sim.run_for(time * SECOND);
        assert_eq!(us.members().len(), listed);
        let (inspector, options) = (us.inspector(), crate::inspect::AuditOptions::default());
        let report = world.sim.block_on(inspector.audit(options, |_| {})).unwrap();
        let file =
            std::fs::read_to_string(world.directory.path().join("us/gateway.state")).unwrap();
        for name in &names {
            assert!(report.peers.iter().any(|(peer, _)| peer == name), "{name} is not audited");
            assert!(file.contains(&format!("member {name} ")), "{name} is not saved");
        }
    }
}
