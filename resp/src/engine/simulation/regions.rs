//! Two regions whose gateways carry database 0.

use std::task::Waker;

use weft::region::Gateway;
use weft::sim::{PeerAt, Sim};
use weft::{Key, Mesh};

use super::{millis, seconds};
use crate::bugs::Bug;
use crate::config::{Config, DATABASES, Eviction};
use crate::engine::Engine;
use crate::engine::agreement::UNPACKS_SHARED;
use crate::engine::testing::{Connection, Fleet};
use crate::keyspace::Packing;

/// Starts `eu` without a limit, and `us` as a small cache.
fn linked(bug: Option<Bug>) -> (Fleet, [Gateway; 2]) {
    let cache =
        Config { max_memory: Some(20_000), eviction: Eviction::AllKeysLru, ..Config::default() };
    link(cache, bug)
}

/// Starts `eu` with the default settings on host 0, and `us` on host 1.
fn link(in_us: Config, bug: Option<Bug>) -> (Fleet, [Gateway; 2]) {
    let (mut sim, mut engines) = (Sim::new(1), Vec::new());
    let gateways = [("eu", Config::default()), ("us", in_us)].map(|(name, config)| {
        let peer = start_peer(&mut sim, name);
        let mut engine = start_engine(&mut sim, peer, config, engines.len() as u64);
        engine.election.bug = bug;
        engine.keyspace.bug = bug;
        engines.push(engine);
        start_gateway(&mut sim, peer)
    });
    let mut fleet = Fleet::of(sim, engines);
    fleet.run_for(seconds(5));
    (fleet, gateways)
}

fn start_peer(sim: &mut Sim, region: &str) -> PeerAt {
    sim.start_mesh(Mesh::builder("shop").name(region).region(region).separate_regions())
}

fn start_gateway(sim: &mut Sim, peer: PeerAt) -> Gateway {
    let mesh = sim.mesh(peer);
    let key = Key::from_bytes([7; 32]);
    let gateway = Gateway::builder(&mesh).carry(["redis0"]);
    let gateway = match mesh.name() {
        "eu" => gateway.link("us", key).listen(([0, 0, 0, 0], 7990).into()),
        _ => gateway.link("eu", key).dial("eu", "eu:7990"),
    };
    sim.block_on(gateway.start()).unwrap()
}

/// Restarts the only agent of `eu` from a snapshot of database 0.
fn restart_eu(fleet: &mut Fleet, gateway: Gateway) -> Gateway {
    let (sim, directory) = (&mut fleet.sim, tempfile::tempdir().unwrap());
    let path = directory.path().join("redis0");
    let old = sim.live().next().unwrap();
    let database = sim.replicated(old, "redis0", 1 << 20);
    sim.block_on(database.snapshot()).unwrap().write_to(&path).unwrap();
    drop(gateway);
    sim.leave(old);
    sim.run_for(seconds(5));

    let peer = start_peer(sim, "eu");
    let _restored = sim.replicated_from(peer, "redis0", 1 << 20, &path).unwrap();
    fleet.engines[0] = start_engine(sim, peer, Config::default(), 2);
    // The agent serves alone before its link is up.
    fleet.run_for(seconds(5));
    let gateway = start_gateway(&mut fleet.sim, peer);
    fleet.run_for(seconds(15));
    gateway
}

fn start_engine(sim: &mut Sim, peer: PeerAt, config: Config, seed: u64) -> Engine {
    let open = |db| sim.replicated(peer, &format!("redis{db}"), 1 << 20);
    let databases = Vec::from_iter((0..DATABASES).map(open));
    let mesh = sim.mesh(peer);
    let extension = sim.extension(peer, "redis", Waker::noop().clone());
    let mut engine = Engine::new(config, mesh.name().to_owned(), extension, Box::new(mesh), seed);
    engine.open(&databases);
    engine
}

/// Runs commands in `eu`, and then in `us` before those have arrived.
fn write_concurrently(fleet: &mut Fleet, [eu, us]: [Connection; 2], [in_eu, in_us]: [&str; 2]) {
    fleet.sim.split(&[0], &[1], true);
    fleet.run(eu, in_eu);
    fleet.run_for(millis(100));
    fleet.run(us, in_us);
    fleet.sim.mend();
    fleet.run_for(seconds(10));
}

/// Writes the first key, and lets the regions exchange their notices.
fn start_packing(fleet: &mut Fleet, client: Connection) {
    fleet.run(client, "SET first v");
    fleet.run_for(seconds(7));
    assert!(is_packing(fleet, 0) && is_packing(fleet, 1));
}

fn is_packing(fleet: &Fleet, agent: usize) -> bool {
    fleet.engines[agent].keyspace.packing != Packing::Never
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

#[test]
fn concurrent_edits_of_a_packed_collection_merge() {
    let merges = |bug| {
        let (mut fleet, _gateways) = link(Config::default(), bug);
        let clients = [0, 1].map(|agent| fleet.connect_to(agent).unwrap());
        start_packing(&mut fleet, clients[0]);
        repeat(&mut fleet, clients[0], "HSET h a 1 b 1 c 1 d 1;SADD s a b", 1);
        let in_eu = "HSET h a 2 e 2;HDEL h c;EXPIRE h 900;SREM s a;SADD s c";
        let in_us = "HSET h b 3;HDEL h d;SREM s b;SADD s d";
        write_concurrently(&mut fleet, clients, [in_eu, in_us]);
        clients.into_iter().all(|client| {
            fleet.run(client, "HMGET h a b e;HLEN h;SMISMEMBER s a b c d")
                == "*3 $1 2 $1 3 $1 2 :3 *4 :0 :0 :1 :1"
                && fleet.run(client, "TTL h").starts_with(":8")
        })
    };
    assert!(merges(None) && !merges(Some(Bug::PacksWhileApart)));
}

#[test]
fn refilling_a_deleted_collection_restores_no_removed_element() {
    let stays_removed = |bug| {
        let (mut fleet, _gateways) = link(Config::default(), bug);
        let clients = [0, 1].map(|agent| fleet.connect_to(agent).unwrap());
        start_packing(&mut fleet, clients[0]);
        repeat(&mut fleet, clients[0], "SADD s removed;SREM s removed", 1);
        write_concurrently(&mut fleet, clients, ["DEL s", "SADD s new"]);
        clients.into_iter().all(|client| fleet.run(client, "SMEMBERS s") == "*1 $3 new")
    };
    assert!(stays_removed(None) && !stays_removed(Some(Bug::KeepsEmptiedBase)));
}

#[test]
fn no_region_packs_while_an_agent_of_0_1_3_would_unpack() {
    let (mut fleet, _gateways) = link(Config::default(), None);
    let builder = Mesh::builder("shop").name("old").region("us").separate_regions();
    let peer = fleet.sim.start_mesh(builder.seed("us"));
    let engine = start_engine(&mut fleet.sim, peer, Config::default(), 2);
    fleet.engines.push(engine);
    fleet.run_for(seconds(5));
    let eu = fleet.connect_to(0).unwrap();
    start_packing(&mut fleet, eu);
    let follower = fleet.engines[1].election.members().next().unwrap();
    let (setting, default) = UNPACKS_SHARED;
    for (value, packs) in [(default, false), ("true", true)] {
        let leader = &mut fleet.engines[1];
        let namespaces = leader.agreement.namespaces.clone();
        leader.on_settings(follower, namespaces, &[(setting.to_owned(), value.to_owned())]);
        fleet.run_for(seconds(2));
        assert_eq!([0, 1].map(|agent| is_packing(&fleet, agent)), [packs; 2]);
    }
}

#[test]
fn packing_waits_for_the_first_notices_of_other_regions() {
    for is_linked in [true, false] {
        let (mut fleet, _gateways) = link(Config::default(), None);
        if !is_linked {
            fleet.sim.split(&[0], &[1], true);
        }
        let eu = fleet.connect_to(0).unwrap();
        // While the databases are empty, another region may run 0.1.3 unnoticed.
        assert!(!is_packing(&fleet, 0));
        fleet.run(eu, "SET first v");
        fleet.run_for(seconds(3));
        assert!(!is_packing(&fleet, 0), "a slower region may yet answer");
        fleet.run_for(seconds(4));
        assert!(is_packing(&fleet, 0));
    }
}

#[test]
fn restarted_agent_trusts_a_database_that_it_has_compared_with_another_region() {
    let (mut fleet, [gateway, _in_us]) = link(Config::default(), None);
    let us = fleet.connect_to(1).unwrap();
    repeat(&mut fleet, us, "HSET shortened a 1;HSET replaced a 1", 1);
    // Its other databases are not shared, so they never meet another replica.
    let _gateway = restart_eu(&mut fleet, gateway);
    let eu = fleet.connect_to(0).unwrap();
    repeat(&mut fleet, eu, "EXPIRE shortened 900", 1);
    repeat(&mut fleet, us, "HSET shortened b 2", 1);
    write_concurrently(&mut fleet, [us, eu], ["HSET replaced b 2", "SET replaced later"]);
    for client in [eu, us] {
        assert!(fleet.run(client, "TTL shortened").starts_with(":8"));
        assert_eq!(fleet.run(client, "HLEN shortened;GET replaced"), ":2 $5 later");
    }
}
