//! Two regions whose memory settings differ, and whose gateways carry database 0.

use std::task::Waker;

use weft::region::Gateway;
use weft::sim::Sim;
use weft::{Key, Mesh};

use super::seconds;
use crate::bugs::Bug;
use crate::config::{Config, DATABASES, Eviction};
use crate::engine::Engine;
use crate::engine::testing::{Connection, Fleet};

/// Starts `eu` without a limit, and `us` as a small cache.
fn linked(bug: Option<Bug>) -> (Fleet, [Gateway; 2]) {
    let cache =
        Config { max_memory: Some(20_000), eviction: Eviction::AllKeysLru, ..Config::default() };
    let (mut sim, mut engines) = (Sim::new(1), Vec::new());
    let regions = [("eu", "us", Config::default()), ("us", "eu", cache)];
    let gateways = regions.map(|(name, other, config)| {
        let peer = sim.start_mesh(Mesh::builder("shop").name(name).region(name).separate_regions());
        let open = |db| sim.replicated(peer, &format!("redis{db}"), 1 << 20);
        let databases = Vec::from_iter((0..DATABASES).map(open));
        let (mesh, extension) =
            (sim.mesh(peer), sim.extension(peer, "redis", Waker::noop().clone()));
        let gateway =
            Gateway::builder(&mesh).carry(["redis0"]).link(other, Key::from_bytes([7; 32]));
        let gateway = match name {
            "eu" => gateway.listen(([0, 0, 0, 0], 7990).into()),
            _ => gateway.dial(other, "eu:7990"),
        };
        let gateway = sim.block_on(gateway.start()).unwrap();
        let seed = engines.len() as u64;
        let mut engine = Engine::new(config, name.to_owned(), extension, Box::new(mesh), seed);
        engine.election.bug = bug;
        engine.open(&databases);
        engines.push(engine);
        gateway
    });
    let mut fleet = Fleet::of(sim, engines);
    fleet.run_for(seconds(5));
    (fleet, gateways)
}

/// Runs a command for a number of values of `#`, and lets its effect reach the other region.
fn repeat(fleet: &mut Fleet, client: Connection, command: &str, count: usize) -> String {
    let commands = Vec::from_iter((0..count).map(|n| command.replace('#', &n.to_string())));
    fleet.send(client, &commands.join(";"));
    fleet.run_for(seconds(2));
    fleet.read(client)
}

#[test]
fn region_that_evicts_nothing_loses_no_key_to_another() {
    let keeps_all = |bug| {
        let (mut fleet, _gateways) = linked(bug);
        let [eu, us] = [0, 1].map(|agent| fleet.connect_to(agent).unwrap());
        repeat(&mut fleet, eu, "SET kept# v", 50);
        let unshared = repeat(&mut fleet, us, "SELECT 1;SET own# v;SELECT 0", 300);
        assert!(!unshared.contains("OOM"), "a database that is not carried still evicts");
        repeat(&mut fleet, us, "SET other# v", 300);
        !repeat(&mut fleet, eu, "EXISTS kept#", 50).contains(":0")
    };
    assert!(keeps_all(None) && !keeps_all(Some(Bug::IgnoresOtherRegions)));
}

#[test]
fn differing_limits_are_one_finding_in_each_region_until_they_agree() {
    let (mut fleet, _gateways) = linked(None);
    let [eu, us] = [0, 1].map(|agent| fleet.connect_to(agent).unwrap());
    let mismatches = |fleet: &Fleet| {
        let findings = fleet.engines.iter().flat_map(|engine| engine.stats().findings);
        Vec::from_iter(findings.filter(|it| it.code == "settings_mismatch").map(|it| it.message))
    };
    repeat(&mut fleet, eu, "SET key# v", 1);
    let [in_eu, in_us] = mismatches(&fleet).try_into().unwrap();
    assert!(in_eu.contains("region us") && in_us.contains("region eu"), "{in_eu}\n{in_us}");
    fleet.check(us, &[("DBSIZE;KEYS *", ":1 *1 $4 key0")]);
    repeat(&mut fleet, eu, "CONFIG SET maxmemory 20000 maxmemory-policy allkeys-lru", 1);
    assert_eq!(mismatches(&fleet), [""; 0]);
    assert!(!repeat(&mut fleet, us, "SET other# v", 300).contains("OOM"));
}
