//! Followers show the leader's writes and messages in order, and each transaction whole.

use weft::sim::{Draw, PeerAt};

use super::cluster::{Cluster, Settings};
use super::guarantees::{converged, partition, three_agents, write_everywhere};
use super::races::assert_safeguard_works;
use super::value::Value::{Integer, Null};
use super::{millis, seconds};
use crate::bugs::Bug;

const KEYS: usize = 3_000;

#[test]
fn later_write_and_message_wait_for_a_lost_one() {
    let (mut cluster, [leader, follower, other]) = three_agents(Settings::default());
    write_everywhere(&mut cluster, leader, "SET warm 1");
    let subscriber = cluster.connect(follower);
    cluster.send(subscriber, "SUBSCRIBE news");
    cluster.reply(subscriber);
    cluster.isolate(&[follower]);
    cluster.pipeline(leader, &["SET earlier 1", "PUBLISH news earlier", "WAIT 1 0"]);
    // The follower receives again, but its requests for the lost write go nowhere.
    cluster.cut(leader, follower, false);
    cluster.cut(other, follower, false);
    cluster.pipeline(leader, &["SET later 1", "PUBLISH news later"]);
    cluster.run_for(millis(500));
    assert_eq!(cluster.call(follower, "MGET earlier later").items(), [Null, Null]);
    assert_eq!(converged(&mut cluster, "later"), "1".into());
    let messages = [(); 2].map(|()| cluster.reply(subscriber).items()[2].clone());
    assert_eq!(messages, ["earlier".into(), "later".into()]);
}

/// Starts a transaction that writes `keys` keys, the second half in database `second`.
fn send_transaction(cluster: &mut Cluster, leader: PeerAt, keys: usize, second: usize) {
    let id = cluster.connect(leader);
    cluster.send(id, "MULTI");
    for key in 0..keys {
        if key == keys / 2 {
            cluster.send(id, &format!("SELECT {second}"));
        }
        cluster.send(id, &format!("SET key:{key} {key}"));
    }
    cluster.send(id, "EXEC");
}

/// Starts a command that sets [`KEYS`] keys to two megabytes that do not compress.
fn send_bulky_write(cluster: &mut Cluster, leader: PeerAt) {
    let (id, mut rng) = (cluster.connect(leader), Draw::new(1));
    let mut noise = || (0..40).map(|_| format!("{:x}", rng.bits())).collect::<String>();
    let pairs: String = (0..KEYS).map(|key| format!(" {key} {}", noise())).collect();
    cluster.send(id, &format!("MSET{pairs}"));
}

/// Returns the number of keys that an agent has in the first two databases at one instant.
fn visible(cluster: &mut Cluster, agent: PeerAt) -> usize {
    let replies = cluster.pipeline(agent, &["DBSIZE", "SELECT 1", "DBSIZE"]);
    (replies[0].number() + replies[2].number()) as usize
}

#[test]
fn transaction_of_any_size_appears_whole_despite_packet_loss() {
    for (keys, second) in [(256, 0), (KEYS, 0), (KEYS, 1)] {
        let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
        cluster.sim.links_mut().loss = 0.2;
        send_transaction(&mut cluster, leader, keys, second);
        let mut count = 0;
        cluster.run_until("the follower has keys", |cluster| {
            count = visible(cluster, follower);
            count > 0
        });
        assert_eq!(count, keys);
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn incomplete_transaction_is_lost_whole_with_its_leader_or_completed_after_a_partition() {
    for dies in [false, true] {
        let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
        let embedded = cluster.sim.start("embedded");
        let replica = cluster.sim.replicated(embedded, "redis0", usize::MAX);
        cluster.run_until("the peer has loaded", |_| replica.state().is_whole);
        let origin = cluster.sim.node(leader).origin();
        let received = |cluster: &Cluster| cluster.sim.node(follower).applied_of(origin).0;
        // A slow receiver keeps the send window small.
        cluster.sim.slow_down(embedded, millis(1));
        send_bulky_write(&mut cluster, leader);
        cluster.run_until("a part has arrived", |cluster| received(cluster) > 1);
        cluster.isolate(&[leader]);
        if dies {
            cluster.crash(leader);
        }
        cluster.run_until("another agent leads", |c| c.leaders().iter().any(|&it| it != leader));
        assert!(received(&cluster) < KEYS as u64, "the whole transaction has arrived");
        assert_eq!(visible(&mut cluster, follower), 0);
        cluster.heal();
        cluster.run_for(seconds(25));
        let expected = if dies { 0 } else { KEYS };
        assert_eq!(cluster.call(follower, "DBSIZE"), Integer(expected as i64));
        assert_eq!(replica.state().entries, expected);
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn follower_keeps_up_after_it_has_repaired_a_transaction_out_of_order() {
    for seed in 0..8 {
        let mut cluster = Cluster::new(seed, 3, Settings::default());
        let [leader, follower, other] = cluster.by_role().try_into().expect("three agents");
        write_everywhere(&mut cluster, leader, "SET warm 1");
        partition(&mut cluster, follower);
        let pairs = String::from_iter((0..300).map(|key| format!(" {key} {key}")));
        cluster.pipeline(leader, &vec![format!("MSET{pairs}"); 4]);
        let links = cluster.sim.links_mut();
        (links.held, links.held_by) = (0.5, millis(20));
        // The records of an agent that counts as down are applied as they arrive.
        cluster.cut(follower, other, false);
        cluster.cut(other, follower, false);
        cluster.run_for(seconds(5));
        cluster.converge().expect("the agents converge");
        cluster.pipeline(leader, &["SET later 1", "WAIT 2 0"]);
        assert_eq!(cluster.call(follower, "GET later"), "1".into(), "seed {seed}");
    }
}

#[test]
fn joining_agent_shows_no_part_of_a_transaction() {
    assert_safeguard_works(Bug::ServesTornCopy, reads_whole_after_joining);
}

fn reads_whole_after_joining(settings: Settings) -> bool {
    let (mut cluster, [leader, ..]) = three_agents(settings);
    let keys = String::from_iter((0..200).map(|key| format!(" {key}")));
    let (writer, joiner, padding) = (cluster.connect(leader), cluster.start(3), "-".repeat(300));
    // The copy takes several round trips, and overtakes the leader's records.
    (0..3).for_each(|host| cluster.sim.delay(host, 3, millis(10)));
    cluster.sim.delay(cluster.sim.host(leader), 3, millis(300));
    let replies = (0..500).map(|round| {
        let pairs = String::from_iter((0..200).map(|key| format!(" {key} {round}{padding}")));
        cluster.send(writer, &format!("MSET{pairs}"));
        cluster.run_for(millis(20));
        cluster.call(joiner, &format!("MGET{keys}"))
    });
    let reads = replies.filter(|reply| !reply.is_error("LOADING")).take(5);
    reads.filter(|reply| reply.items().iter().all(|it| *it == reply.items()[0])).count() == 5
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn failed_lock_attempt_makes_the_lock_visible_before_anti_entropy_has_copied_it() {
    assert_safeguard_works(Bug::ReadsWhileBehind, sees_contended_locks);
}

fn sees_contended_locks(settings: Settings) -> bool {
    let log_age = Some(millis(500));
    let (mut cluster, [leader, follower, _]) = three_agents(Settings { log_age, ..settings });
    cluster.isolate(&[follower]);
    send_bulky_write(&mut cluster, leader);
    // By then the records have left the logs.
    cluster.run_for(seconds(70));
    cluster.heal();
    cluster.sim.links_mut().delay = millis(50);
    cluster.run_until("the agent follows", |cluster| cluster.is_following(follower));
    (0..5).all(|key| {
        assert_eq!(cluster.call(follower, &format!("SET {key} mine NX")), Null);
        cluster.call(follower, &format!("GET {key}")) != Null
    })
}
