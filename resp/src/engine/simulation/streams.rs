//! Streams whose producers and consumers use different agents.

use weft::sim::PeerAt;

use super::cluster::{Cluster, ConnectionId, Settings};
use super::guarantees::{partition, three_agents, write_everywhere};
use super::seconds;
use super::value::Value::{self, Integer};

/// Returns the first value of each entry in a reply for one stream.
fn values(reply: &Value) -> Vec<i64> {
    let entries = reply.items()[0].items()[1].items();
    entries.iter().map(|entry| entry.items()[1].items()[1].number()).collect()
}

fn block(cluster: &mut Cluster, agent: PeerAt, command: &str) -> ConnectionId {
    let id = cluster.connect(agent);
    cluster.send(id, command);
    cluster.run_for(seconds(1));
    id
}

#[test]
fn entry_wakes_every_reader_and_one_consumer_of_a_group() {
    let (mut cluster, agents) = three_agents(Settings::default());
    cluster.call(agents[0], "XADD s * n 0");
    write_everywhere(&mut cluster, agents[0], "XGROUP CREATE s g $");
    let readers =
        [0, 1, 1].map(|at| block(&mut cluster, agents[at], "XREAD BLOCK 0 STREAMS t s $ $"));
    let consume = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    let consumers = [0, 1, 1, 2].map(|at| block(&mut cluster, agents[at], consume));
    for number in [1, 2] {
        cluster.call(agents[2], &format!("XADD s * n {number}"));
        cluster.run_for(seconds(1));
        let served = consumers.into_iter().filter_map(|id| cluster.receive(id));
        assert_eq!(Vec::from_iter(served.flat_map(|reply| values(&reply))), [number]);
    }
    assert_eq!(readers.map(|id| values(&cluster.reply(id))), [[1]; 3]);
    cluster.call(agents[0], "XGROUP DESTROY s g");
    cluster.run_for(seconds(1));
    let ended = consumers.into_iter().filter_map(|id| cluster.receive(id));
    assert_eq!(ended.filter(|reply| reply.is_error("NOGROUP")).count(), 2);
}

#[test]
fn group_delivers_each_entry_once_while_every_agent_is_replaced() {
    let (mut cluster, mut delivered) = (Cluster::new(1, 2, Settings::default()), Vec::new());
    cluster.call(cluster.agents()[0], "XGROUP CREATE s g 0 MKSTREAM");
    for round in 0..4 {
        let agents = cluster.by_role();
        let numbers = 100 * round..100 * (round + 1);
        cluster.pipeline(
            agents[round % 2],
            &Vec::from_iter(numbers.map(|n| format!("XADD s MAXLEN 250 * n {n}"))),
        );
        delivered
            .extend(values(&cluster.call(agents[1], "XREADGROUP GROUP g c COUNT 70 STREAMS s >")));
        cluster.leave(agents[0]);
        cluster.start(2 + round);
        cluster.converge().unwrap();
    }
    assert_eq!(delivered, Vec::from_iter(0..280));
    assert_eq!(cluster.call(cluster.agents()[0], "XPENDING s g").items()[0], Integer(280));
}

#[test]
fn entries_of_both_sides_of_a_partition_merge_unless_their_ids_collide() {
    let (mut cluster, [leader, _, alone]) = three_agents(Settings::default());
    write_everywhere(&mut cluster, leader, "XGROUP CREATE s g 0 MKSTREAM");
    partition(&mut cluster, alone);
    cluster.pipeline(leader, &["XADD s 1-1 n 1", "XADD s 1-2 n 0", "XADD s * n 3"]);
    cluster.run_for(seconds(1));
    cluster
        .pipeline(alone, &["XADD s 1-2 n 2", "XADD s * n 4", "XREADGROUP GROUP g c STREAMS s >"]);
    cluster.converge().unwrap();
    assert_eq!(values(&cluster.call(leader, "XREAD STREAMS s 0")), [1, 2, 3, 4]);
    assert_eq!(cluster.pipeline(alone, &["XLEN s", "XTRIM s MAXLEN 1"]), [4, 3].map(Integer));
    cluster.converge().unwrap();
}

#[test]
fn wrong_clock_does_not_make_a_fresh_delivery_idle() {
    let settings = Settings { clock_skew: seconds(3_600), ..Settings::default() };
    let mut cluster = Cluster::new(1, 1, settings);
    let (first, ahead) = (cluster.agents()[0], cluster.start(1));
    cluster.converge().unwrap();
    cluster.leave(first);
    let behind = cluster.start(2);
    cluster.converge().unwrap();
    cluster.pipeline(
        behind,
        &["XADD s * n 1", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >"],
    );
    assert_eq!(
        cluster.call(ahead, "XAUTOCLAIM s g b 60000 0").items()[1],
        Value::Array(Vec::new())
    );
}
