//! An agent that is cut off, paused or behind a broken link harms neither the data nor the others.

use std::time::Duration;

use weft::sim::{Draw, PeerAt};

use super::cluster::{Cluster, Settings};
use super::guarantees::{converged, partition, three_agents, write_everywhere};
use super::races::assert_safeguard_works;
use super::value::Value::{Integer, Null};
use super::{millis, seconds};
use crate::bugs::Bug;

const SESSIONS: i64 = 20;

fn for_sessions(cluster: &mut Cluster, agent: PeerAt, command: &str) -> i64 {
    let commands: Vec<_> = (0..SESSIONS).map(|n| command.replace('$', &format!("s{n}"))).collect();
    cluster.pipeline(agent, &commands).iter().map(|reply| reply.number()).sum()
}

fn create_sessions(cluster: &mut Cluster, agent: PeerAt) {
    for_sessions(cluster, agent, "HSET $ user ann cart 3");
    // These are too large to be packed.
    let large = (0..SESSIONS / 2).map(|n| format!("HSET s{n} cart {}", "3".repeat(5_000)));
    cluster.pipeline(agent, &Vec::from_iter(large));
    for_sessions(cluster, agent, "EXPIRE $ 15");
    cluster.run_for(millis(100));
}

fn used_memory(cluster: &mut Cluster, agent: PeerAt) -> usize {
    let info = cluster.call(agent, "INFO memory");
    let figure = info.text().lines().find_map(|line| line.strip_prefix("used_memory:"));
    figure.and_then(|figure| figure.parse().ok()).expect("the used memory")
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn agents_that_missed_an_extension_do_not_delete_the_collection() {
    let short_log = Some(seconds(1));
    // The agents, the one that is cut off, the one that extends, and the seconds until the heal.
    for (agents, alone, writer, outage, has_broker, log_age) in [
        (3, 1, 0, 22, false, None),
        (3, 0, 1, 22, false, short_log),
        (3, 0, 1, 22, true, None),
        (3, 1, 1, 22, false, None),
        (2, 1, 0, 90, false, short_log),
    ] {
        let mut cluster =
            Cluster::new(1, agents, Settings { has_broker, log_age, ..Settings::default() });
        let agents = cluster.by_role();
        create_sessions(&mut cluster, agents[0]);
        cluster.isolate(&[agents[alone]]);
        cluster.run_for(seconds(8));
        assert_eq!(for_sessions(&mut cluster, agents[writer], "EXPIRE $ 3600"), SESSIONS);
        cluster.run_for(seconds(outage - 8));
        cluster.converge().expect("the agents converge");
        for &agent in &agents {
            let fields = for_sessions(&mut cluster, agent, "HLEN $");
            assert_eq!(fields, 2 * SESSIONS, "{alone} {writer} {has_broker} {log_age:?}");
        }
    }
}

#[test]
fn elements_of_expired_collections_are_deleted_after_the_heal() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    create_sessions(&mut cluster, leader);
    partition(&mut cluster, follower);
    cluster.run_for(seconds(15));
    assert_eq!(cluster.call(leader, "DBSIZE"), Integer(0));
    assert_eq!(cluster.converge().expect("the agents converge").len(), 0);
    assert_eq!([leader, follower].map(|agent| used_memory(&mut cluster, agent)), [0, 0]);
}

#[test]
fn elements_of_expired_collections_make_room_while_an_agent_is_missing() {
    let mut settings = Settings::default();
    settings.config.max_memory = Some(130_000);
    let (mut cluster, [leader, follower, _]) = three_agents(settings);
    create_sessions(&mut cluster, leader);
    cluster.crash(follower);
    cluster.run_for(seconds(16));
    let fill = format!("SET filler {}", "x".repeat(100_000));
    assert_eq!(cluster.pipeline(leader, &[&*fill, "SET next 1"]), ["OK".into(), "OK".into()]);
}

#[test]
fn min_replicas_stops_a_leader_that_has_lost_the_broker() {
    let mut settings = Settings { has_broker: true, ..Settings::default() };
    settings.config.min_replicas_to_write = 1;
    let (mut cluster, [leader, follower, _]) = three_agents(settings);
    cluster.isolate(&[leader]);
    cluster.run_for(seconds(3));
    assert!(cluster.call(leader, "SET lock a NX").is_error("NOREPLICAS"));
    cluster.run_until("each side has a leader", |cluster| cluster.leaders().len() == 2);
    assert_eq!(cluster.call(follower, "SET lock b NX"), "OK".into());
    assert_eq!(converged(&mut cluster, "lock"), "b".into());
    assert_eq!(cluster.call(leader, "INCR counter"), Integer(1));
}

/// Increments a counter through an agent for some time. Returns the longest wait for a sum.
fn longest_wait(cluster: &mut Cluster, agent: PeerAt, time: Duration) -> Duration {
    let (end, mut longest) = (cluster.now() + time, Duration::ZERO);
    while cluster.now() < end {
        let start = cluster.now();
        if cluster.call(agent, "INCR counter").is_error("") {
            return Duration::MAX;
        }
        longest = longest.max(cluster.now() - start);
        cluster.run_for(millis(200));
    }
    longest
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn writes_pass_a_broken_link_to_the_leader() {
    for (outward, inward) in [(true, true), (true, false), (false, true)] {
        let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
        cluster.cut(leader, follower, outward);
        cluster.cut(follower, leader, inward);
        let longest = longest_wait(&mut cluster, follower, seconds(15));
        assert!(longest < seconds(2), "{longest:?} {outward} {inward}");
        assert_eq!(cluster.leaders(), [leader]);
    }
}

/// Writes about a megabyte that does not compress.
fn write_backlog(cluster: &mut Cluster, agent: PeerAt) {
    let mut rng = Draw::new(1);
    let mut noise = || (0..2_000).map(|_| format!("{:x}", rng.bits())).collect::<String>();
    let commands: Vec<_> = (0..32).map(|key| format!("SET bulk:{key} {}", noise())).collect();
    cluster.pipeline(agent, &commands);
}

/// Returns whether the successor still leads after the old leader has returned behind a slow link.
fn successor_stays(settings: Settings, agents: usize, is_paused: bool) -> bool {
    let mut cluster = Cluster::new(1, agents, settings);
    let old = cluster.by_role()[0];
    cluster.sim.pause(old, is_paused);
    partition(&mut cluster, old);
    let successor = cluster.leaders().into_iter().find(|&it| it != old).expect("a successor");
    write_backlog(&mut cluster, successor);
    cluster.sim.slow_down(old, millis(10));
    cluster.heal();
    cluster.sim.pause(old, false);
    let is_available = longest_wait(&mut cluster, successor, seconds(20)) < seconds(4);
    cluster.sim.slow_down(old, Duration::ZERO);
    cluster.converge().expect("the agents converge");
    is_available && cluster.leaders() == [successor]
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn successor_keeps_leading_when_the_old_leader_returns_slowly() {
    assert_safeguard_works(Bug::KeepsRank, |it| successor_stays(it, 3, true));
    for (agents, is_paused, has_broker) in
        [(3, false, false), (3, false, true), (2, true, false), (2, false, false)]
    {
        let settings = Settings { has_broker, ..Settings::default() };
        assert!(successor_stays(settings, agents, is_paused), "{agents} {is_paused} {has_broker}");
    }
}

#[test]
fn unsent_write_of_a_paused_leader_with_a_fast_clock_loses() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    cluster.sim.set_calendar_wrong(leader, seconds(3_600), false);
    write_everywhere(&mut cluster, leader, "SET flag first");
    cluster.run_for(seconds(2));
    cluster.isolate(&[leader]);
    assert_eq!(cluster.call(leader, "SET flag old"), "OK".into());
    cluster.sim.pause(leader, true);
    cluster.run_until("another agent leads", |cluster| cluster.leaders().len() == 2);
    assert_eq!(cluster.call(follower, "SET flag new"), "OK".into());
    cluster.sim.pause(leader, false);
    assert_eq!(converged(&mut cluster, "flag"), "new".into());
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn logout_is_never_undone_after_a_long_partition() {
    for (logs_out, extends) in [(0, 1), (1, 0)] {
        let log_age = Some(seconds(1));
        let (mut cluster, agents) = three_agents(Settings { log_age, ..Settings::default() });
        write_everywhere(&mut cluster, agents[0], "SET session ann EX 1000");
        partition(&mut cluster, agents[0]);
        assert_eq!(cluster.call(agents[logs_out], "DEL session"), Integer(1));
        assert_eq!(cluster.call(agents[extends], "EXPIRE session 2000"), Integer(1));
        cluster.run_for(seconds(70));
        cluster.heal();
        cluster.run_until("the agents agree on a leader", |cluster| {
            let replies = cluster.pipeline(agents[logs_out], &["GET session", "GETEX session"]);
            assert_eq!(replies, [Null, Null], "{logs_out}");
            cluster.run_for(millis(1));
            cluster.is_settled()
        });
        assert_eq!(cluster.call(agents[extends], "GETEX session"), Null);
        assert_eq!(converged(&mut cluster, "session"), Null);
    }
}

#[test]
fn request_does_not_start_after_its_client_has_lost_the_leader() {
    let (mut cluster, [leader, follower, _]) =
        three_agents(Settings { has_broker: true, ..Settings::default() });
    // The request travels slowly, to a leader that the others are about to declare down.
    cluster.isolate(&[leader]);
    cluster.cut(follower, leader, false);
    cluster.sim.delay(cluster.sim.host(follower), cluster.sim.host(leader), seconds(3));
    cluster.run_for(seconds(1));
    assert!(cluster.call(follower, "SET flag late").is_error("ERR contact with the leader"));
    cluster.run_for(seconds(4));
    assert_eq!(converged(&mut cluster, "flag"), Null);
}

#[test]
fn large_collection_renamed_in_a_partition_survives_the_deletion_of_its_twin() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    cluster.pipeline(leader, &Vec::from_iter((0..500).map(|n| format!("SADD pending {n}"))));
    cluster.run_for(millis(100));
    partition(&mut cluster, follower);
    cluster.call(leader, "RENAME pending a");
    cluster.pipeline(follower, &["RENAME pending b", "DEL b"]);
    cluster.converge().expect("the agents converge");
    assert_eq!(cluster.call(follower, "SCARD a"), Integer(500));
}

#[test]
fn leader_that_was_just_cut_off_empties_a_collection_without_deleting_later_elements() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    cluster.pipeline(leader, &["RPUSH l 0", "SADD s 0"]);
    cluster.run_for(millis(100));
    cluster.isolate(&[leader]);
    assert_eq!(cluster.pipeline(leader, &["LPOP l", "SREM s 0", "DBSIZE"])[2], Integer(0));
    cluster.run_for(seconds(15));
    cluster.pipeline(follower, &["RPUSH l 1 2", "SADD s 1 2"]);
    cluster.converge().expect("the agents converge");
    assert_eq!(cluster.pipeline(leader, &["LLEN l", "SCARD s"]), [2, 2].map(Integer));
}
