//! Consumers of a queue on an agent that shuts down.
//!
//! They behave like Celery's, which pop a job on one connection and then record it on another.

use weft::sim::PeerAt;

use super::cluster::{Cluster, ConnectionId, Settings};
use super::value::Value::{self, Integer};
use super::{millis, seconds};

/// Runs `test` on a lone agent, a leader and a follower. It also gets the agent that stays, if any.
fn in_each_role(test: fn(&mut Cluster, PeerAt, Option<PeerAt>)) {
    for (count, index) in [(1, 0), (2, 0), (2, 1)] {
        let mut cluster = Cluster::new(1, count, Settings::default());
        let mut agents = cluster.by_role();
        test(&mut cluster, agents.remove(index), agents.pop());
    }
}

/// Returns a consumer that has taken the first of two jobs.
fn busy_consumer(cluster: &mut Cluster, agent: PeerAt) -> ConnectionId {
    cluster.call(agent, "RPUSH jobs first second");
    let consumer = cluster.connect(agent);
    cluster.send(consumer, "BLPOP jobs 0");
    assert_eq!(cluster.reply(consumer).items()[1], "first".into());
    consumer
}

#[test]
fn consumer_records_its_job_and_gets_no_other_during_shutdown() {
    in_each_role(|cluster, agent, other| {
        let consumer = busy_consumer(cluster, agent);
        cluster.leave(agent);
        cluster.run_for(millis(1_500));
        assert!(!cluster.is_closed(consumer));
        assert_eq!(cluster.call(agent, "SADD unacked first"), Integer(1));
        cluster.send(consumer, "BLPOP jobs 0");
        cluster.run_for(millis(200));
        assert!(!cluster.agents().contains(&agent), "the consumer is done");
        assert_eq!(cluster.receive(consumer), None);
        if let Some(other) = other {
            let jobs = cluster.pipeline(other, &["SPOP unacked", "LPOP jobs"]);
            assert_eq!(jobs, ["first", "second"].map(Value::from));
        }
    });
}

#[test]
fn pop_in_flight_at_shutdown_keeps_all_connections_open() {
    let mut cluster = Cluster::new(1, 2, Settings::default());
    let [leader, follower] = cluster.by_role()[..] else { panic!("two agents") };
    cluster.call(follower, "RPUSH jobs first");
    let [consumer, recorder] = [(); 2].map(|()| cluster.connect(follower));
    cluster.stall(leader, millis(500));
    cluster.send(consumer, "BLPOP jobs 0");
    cluster.run_for(millis(10));
    cluster.leave(follower);
    assert_eq!(cluster.reply(consumer).items()[1], "first".into());
    assert!(!cluster.is_closed(recorder));
    cluster.send(recorder, "SADD unacked first");
    assert_eq!(cluster.reply(recorder), Integer(1));
}

#[test]
fn waiting_consumer_gets_no_job_during_shutdown() {
    in_each_role(|cluster, agent, _| {
        busy_consumer(cluster, agent);
        let waiting = cluster.connect(agent);
        cluster.send(waiting, "BZPOPMIN later 0");
        cluster.run_for(millis(10));
        cluster.leave(agent);
        cluster.run_for(millis(10));
        assert!(!cluster.is_closed(waiting));
        cluster.call(agent, "ZADD later 1 job");
        cluster.run_for(millis(500));
        assert_eq!(cluster.call(agent, "ZCARD later"), Integer(1));
        assert_eq!(cluster.receive(waiting), None);
    });
}

#[test]
fn pipelined_pop_does_not_show_that_a_consumer_is_done() {
    in_each_role(|cluster, agent, _| {
        cluster.call(agent, "RPUSH jobs first");
        let consumer = cluster.connect(agent);
        (0..2).for_each(|_| cluster.send(consumer, "BLPOP jobs 0"));
        cluster.reply(consumer);
        cluster.run_for(millis(10));
        cluster.leave(agent);
        cluster.run_for(seconds(1));
        assert!(!cluster.is_closed(consumer));
    });
}

#[test]
fn shutdown_waits_at_most_two_seconds_for_a_consumer() {
    in_each_role(|cluster, agent, _| {
        busy_consumer(cluster, agent);
        cluster.leave(agent);
        cluster.run_for(millis(2_300));
        assert!(!cluster.agents().contains(&agent));
    });
}

#[test]
fn shutdown_does_not_wait_for_idle_or_departed_consumers() {
    in_each_role(|cluster, agent, _| {
        let [idle, departed] = [(); 2].map(|()| {
            cluster.call(agent, "DEL jobs");
            busy_consumer(cluster, agent)
        });
        cluster.send(idle, "BLPOP empty 0");
        cluster.close(departed);
        cluster.run_for(millis(10));
        cluster.leave(agent);
        cluster.run_for(millis(200));
        assert!(!cluster.agents().contains(&agent));
    });
}
