//! The documented outcome of each situation, shown by a short script of commands and faults.

use std::pin::pin;
use std::task::{Context, Waker};

use weft::sim::PeerAt;

use super::cluster::{Cluster, DATABASE_BYTES_MAX, Settings};
use super::value::Value::{self, Integer, Null};
use super::{millis, seconds};
use crate::config::Eviction;

/// Starts three agents, and returns them with the leader first.
pub(super) fn three_agents(settings: Settings) -> (Cluster, [PeerAt; 3]) {
    let cluster = Cluster::new(1, 3, settings);
    let agents = cluster.by_role().try_into().expect("three agents");
    (cluster, agents)
}

/// Runs a write, and waits until the two other agents have it.
pub(super) fn write_everywhere(cluster: &mut Cluster, agent: PeerAt, command: &str) {
    assert_eq!(cluster.pipeline(agent, &[command, "WAIT 2 0"])[1], Integer(2));
}

pub(super) fn partition(cluster: &mut Cluster, alone: PeerAt) {
    cluster.isolate(&[alone]);
    cluster.run_until("each side has a leader", |cluster| cluster.leaders().len() == 2);
}

/// Heals the network, and returns the value of a string once all agents agree.
pub(super) fn converged(cluster: &mut Cluster, key: &str) -> Value {
    cluster.converge().expect("the agents converge");
    cluster.call(cluster.agents()[0], &format!("GET {key}"))
}

#[test]
fn concurrent_writes_through_all_agents_are_linearizable() {
    let (mut cluster, agents) = three_agents(Settings::default());
    let connections = agents.map(|agent| cluster.connect(agent));
    for (id, name) in connections.into_iter().zip(["a", "b", "c"]) {
        cluster.send(id, "INCR counter");
        cluster.send(id, &format!("SET lock {name} NX"));
    }
    let mut sums = connections.map(|id| cluster.reply(id).number());
    sums.sort_unstable();
    assert_eq!(sums, [1, 2, 3]);
    let attempts = connections.map(|id| cluster.reply(id));
    assert_eq!(attempts.iter().filter(|&reply| *reply != Null).count(), 1);
}

#[test]
fn failed_lock_attempt_makes_the_lock_visible() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    cluster.sim.links_mut().loss = 1.0;
    cluster.call(leader, "SET lock first NX");
    cluster.sim.mend();
    assert_eq!(cluster.call(follower, "GET lock"), Null);
    assert_eq!(cluster.call(follower, "SET lock second NX"), Null);
    assert_eq!(cluster.call(follower, "GET lock"), "first".into());
}

#[test]
fn saving_a_lagging_read_undoes_a_logout() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    write_everywhere(&mut cluster, leader, "SET session ann");
    cluster.isolate(&[follower]);
    assert_eq!(cluster.call(leader, "DEL session"), Integer(1));
    assert_eq!(cluster.call(follower, "GET session"), "ann".into());
    cluster.sim.mend();
    cluster.call(follower, "SET session ann");
    assert_eq!(converged(&mut cluster, "session"), "ann".into());
}

#[test]
fn leader_crash_delays_writes_but_not_reads() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    write_everywhere(&mut cluster, leader, "SET counter 1");
    cluster.crash(leader);
    let crashed_at = cluster.now();
    assert_eq!(cluster.call(follower, "GET counter"), "1".into());
    assert!(cluster.now() < crashed_at + millis(10));
    // The follower cannot know whether the dead leader received this command.
    assert!(cluster.call(follower, "INCR counter").is_error("ERR contact with the leader"));
    assert_eq!(cluster.call(follower, "INCR counter"), Integer(2));
    assert!(cluster.now() < crashed_at + seconds(5), "{:?}", cluster.now() - crashed_at);
}

#[test]
fn leader_crash_loses_only_its_own_clients_unconfirmed_writes() {
    let (mut cluster, [leader, follower, other]) = three_agents(Settings::default());
    cluster.cut(leader, other, true);
    cluster.call(follower, "SET forwarded 1");
    assert_eq!(cluster.pipeline(leader, &["SET confirmed 1", "WAIT 1 0"])[1], Integer(1));
    cluster.cut(leader, follower, true);
    let replies = cluster.pipeline(leader, &["SET unconfirmed 1", "WAIT 1 100"]);
    assert_eq!(replies, ["OK".into(), Integer(0)]);
    cluster.crash(leader);
    assert_eq!(Vec::from_iter(cluster.converge().unwrap().into_keys()), ["confirmed", "forwarded"]);
}

#[test]
fn partition_gives_a_lock_two_owners_and_loses_increments() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    partition(&mut cluster, leader);
    for (agent, name) in [(leader, "a"), (follower, "b")] {
        assert_eq!(cluster.call(agent, &format!("SET lock {name} NX")), "OK".into());
        assert_eq!(cluster.call(agent, "INCR counter"), Integer(1));
        assert_eq!(cluster.call(agent, &format!("SADD set {name}")), Integer(1));
        // Only the wall clock orders the two sides, in milliseconds.
        cluster.run_for(millis(2));
    }
    assert_eq!(converged(&mut cluster, "counter"), "1".into());
    assert_eq!(cluster.call(leader, "SMEMBERS set").items(), ["b".into()]);
    assert_eq!(cluster.leaders().len(), 1);
}

#[test]
fn min_replicas_stops_the_small_side_of_a_partition() {
    let mut settings = Settings::default();
    settings.config.min_replicas_to_write = 1;
    let (mut cluster, [leader, follower, _]) = three_agents(settings);
    partition(&mut cluster, leader);
    cluster.run_for(seconds(5));
    assert!(cluster.call(leader, "SET lock a NX").is_error("NOREPLICAS"));
    assert_eq!(cluster.call(follower, "SET lock b NX"), "OK".into());
    assert_eq!(converged(&mut cluster, "lock"), "b".into());
}

#[test]
fn logout_wins_against_a_later_extension_across_a_partition() {
    // With the short log, anti-entropy has to bring the outcome.
    for log_age in [None, Some(seconds(1))] {
        for (logs_out, extends) in [(0, 1), (1, 0)] {
            let (mut cluster, agents) = three_agents(Settings { log_age, ..Settings::default() });
            write_everywhere(&mut cluster, agents[0], "SET session ann EX 1000");
            partition(&mut cluster, agents[0]);
            assert_eq!(cluster.call(agents[logs_out], "DEL session"), Integer(1));
            assert_eq!(cluster.call(agents[extends], "EXPIRE session 2000"), Integer(1));
            cluster.run_for(seconds(5));
            assert_eq!(converged(&mut cluster, "session"), Null, "{log_age:?} {logs_out}");
        }
    }
}

#[test]
fn rust_peer_write_resolves_by_last_writer_wins() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    cluster.call(leader, "SET counter 1");
    let peer = cluster.sim.start("embedded");
    let values = cluster.sim.replicated(peer, "redis0", DATABASE_BYTES_MAX);
    cluster.run_until("the peer has loaded", |_| values.state().is_whole);
    assert_eq!(values.get("counter").unwrap().unwrap(), b"1");
    let set = |cluster: &mut Cluster, value: &str| {
        let value = value.as_bytes().to_vec();
        let mut write = pin!(values.set("counter", &value).into_future());
        let mut context = Context::from_waker(Waker::noop());
        cluster.run_until("the write completes", |_| write.as_mut().poll(&mut context).is_ready());
    };

    set(&mut cluster, "10");
    assert_eq!(converged(&mut cluster, "counter"), "10".into());
    // The increment has not seen this write, and replaces it.
    cluster.isolate(&[peer]);
    set(&mut cluster, "20");
    cluster.run_for(millis(2));
    assert_eq!(cluster.call(follower, "INCR counter"), Integer(11));
    assert_eq!(converged(&mut cluster, "counter"), "11".into());
    assert_eq!(values.get("counter").unwrap().unwrap(), b"11");
}

#[test]
fn partition_flushes_client_caches_within_the_staleness_bound() {
    let mut settings = Settings { has_strict_horizon: true, ..Settings::default() };
    settings.config.max_staleness = Some(seconds(2));
    let (mut cluster, [leader, follower, _]) = three_agents(settings);
    write_everywhere(&mut cluster, leader, "SET key old");
    cluster.run_until("reads are served", |c| c.call(follower, "GET key") == "old".into());
    let id = cluster.connect(follower);
    for command in ["HELLO 3", "CLIENT TRACKING ON", "GET key"] {
        cluster.send(id, command);
        assert!(!cluster.reply(id).is_error(""));
    }
    cluster.isolate(&[follower]);
    let isolated_at = cluster.now();
    cluster.call(leader, "SET key new");
    assert_eq!(cluster.reply(id), Value::Push(vec!["invalidate".into(), Null]));
    assert!(cluster.now() < isolated_at + seconds(2));
    for _ in 0..20 {
        assert!(cluster.call(follower, "GET key").is_error("STALE"));
        cluster.run_for(seconds(1));
    }
    assert_eq!(converged(&mut cluster, "key"), "new".into());
}

#[test]
fn blocked_client_gets_an_item_pushed_after_a_change_of_leader() {
    let (mut cluster, [leader, a, b]) = three_agents(Settings::default());
    let waiters = [a, b].map(|agent| cluster.connect(agent));
    waiters.into_iter().for_each(|id| cluster.send(id, "BLPOP queue 0"));
    cluster.run_for(millis(100));
    cluster.crash(leader);
    cluster.run_until("another agent leads", |cluster| cluster.is_settled());
    cluster.call(a, "RPUSH queue 1 2");
    let mut items = waiters.map(|id| cluster.reply(id).number());
    items.sort_unstable();
    assert_eq!(items, [1, 2]);
}

#[test]
fn transaction_at_the_memory_limit_applies_wholly_or_not_at_all() {
    for via in 0..2 {
        let mut settings = Settings::default();
        settings.config.max_memory = Some(5_000);
        let (mut cluster, agents) = three_agents(settings);
        let mut exec = |commands: &[&str]| {
            let commands = [&["MULTI"], commands, &["EXEC"]].concat();
            cluster.pipeline(agents[via], &commands).pop().unwrap()
        };
        // The first command crosses the limit.
        let fill = format!("SET filler {}", "x".repeat(6_000));
        assert_eq!(exec(&[&fill, "ZADD scheduled 1 job"]).items(), ["OK".into(), Integer(1)]);
        let enqueue = ["ZREM scheduled job", "LPUSH queue job"];
        assert!(exec(&enqueue).is_error("EXECABORT Transaction discarded because of: OOM"));
        assert_eq!(exec(&["DEL filler"]).items(), [Integer(1)]);
        assert_eq!(exec(&enqueue).items(), [Integer(1), Integer(1)]);
    }
}

#[test]
fn transaction_aborts_if_making_room_evicts_a_watched_key() {
    let mut settings = Settings::default();
    (settings.config.max_memory, settings.config.eviction) = (Some(5_000), Eviction::AllKeysLru);
    let (mut cluster, [_, follower, _]) = three_agents(settings);
    let fill = format!("SET watched {}", "x".repeat(6_000));
    let commands = [&fill, "WATCH watched", "MULTI", "SET other 1", "EXEC", "DBSIZE"];
    assert_eq!(cluster.pipeline(follower, &commands)[4..], [Null, Integer(0)]);
}

#[test]
fn request_succeeds_despite_an_old_reading_of_the_leaders_clock() {
    let mut cluster = Cluster::new(1, 1, Settings::default());
    let follower = cluster.start(1);
    // The reading waits for longer than a request may, so the first deadline is in the past.
    cluster.stall(follower, seconds(10));
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    assert_eq!(cluster.call(follower, "INCR counter"), Integer(1));
}

#[test]
fn watchers_see_the_keys_of_collections_and_no_internal_entry() {
    let (mut cluster, [leader, ..]) = three_agents(Settings::default());
    let peer = cluster.sim.start("embedded");
    cluster.run_for(seconds(3));
    let mesh = cluster.sim.mesh(peer);
    let mut watch = cluster.sim.block_on(mesh.watch(weft::WatchFilter::namespace("redis0")));
    let large =
        format!("SADD large {}", Vec::from_iter((0..3_000).map(|n| n.to_string())).join(" "));
    let commands = "HSET product price 1 stock 5, HSET product price 2, HDEL product stock, \
        HDEL product price, RPUSH list a b, LSET list 0 c, LPOP list, ZADD ranks 1 a, \
        ZADD ranks 2 a, DEL ranks, SET \0e12345678 text, DEL \0e12345678";
    for command in commands.split(", ").chain([&*large, "SREM large 7", "DEL large"]) {
        cluster.call(leader, command);
        cluster.run_for(seconds(1) / 5);
        // A watch that falls behind keeps only the order of each origin.
        let origin = cluster.sim.mesh(leader);
        cluster.sim.block_on(origin.invalidate_tag("redis0", "end")).unwrap();
        let mut keys = Vec::new();
        while let Some(weft::WatchEvent::Applied(record)) = cluster.sim.block_on(watch.next())
            && record.kind != weft::watch::RecordKind::Tag
        {
            keys.extend(record.key);
        }
        keys.dedup();
        assert_eq!(keys, [command.split(' ').nth(1).unwrap().as_bytes()], "{command:.30}");
    }
}
