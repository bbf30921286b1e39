//! Replies that exceed the output limit and Lua's memory, or take long to reach another agent.

use super::cluster::{Cluster, Settings};
use super::millis;
use super::one_server::check;
use super::storage::random_text;
use super::value::Value::Integer;
use crate::bugs::Bug;
use crate::config::Config;
use crate::engine::testing::Fleet;

/// Takes a job, and returns a number of different suffixes of the key `data`.
const FETCH: &str = "redis.call('INCR', 'taken') local all = {} for i = 1, ARGV[1] do \
                     all[i] = redis.call('GETRANGE', 'data', i, -1) end return all";

#[test]
fn script_returns_stored_data_beyond_the_default_limits() {
    let mut cluster = Cluster::new(1, 1, Settings::default());
    let leader = cluster.agents()[0];
    cluster.call(leader, "SETRANGE data 2000000 x");
    let worker = cluster.connect(leader);
    cluster.send_args(worker, &["EVAL", FETCH, "0", "34"]);
    let jobs = cluster.reply(worker);
    assert!(jobs.items().iter().map(|it| it.text().len()).eq((0..34).map(|n| 2_000_000 - n)));

    // Far more than is stored.
    cluster.send_args(worker, &["EVAL", FETCH, "0", "100"]);
    assert!(cluster.reply(worker).is_error("ERR Script aborted at the memory limit"));
    assert_eq!(cluster.call(leader, "GET taken"), "1".into());
}

#[test]
fn reply_that_takes_longer_than_the_request_timeout_arrives_whole() {
    let text = random_text(100_000);
    let arrives = |settings| {
        let mut cluster = Cluster::new(1, 2, settings);
        let [leader, follower] = cluster.by_role().try_into().unwrap();
        cluster.call(leader, &format!("SET data {text}"));
        cluster.sim.delay(cluster.sim.host(leader), cluster.sim.host(follower), millis(150));
        let worker = cluster.connect(follower);
        cluster.send_args(worker, &["EVAL", FETCH, "0", "16"]);
        cluster.run_for(millis(10));
        assert_eq!(cluster.call(follower, "INCR other"), Integer(1), "other clients do not wait");
        cluster.run_for(millis(10_000));
        let expected = (1..=16).map(|n| &text[n..]);
        cluster.receive(worker).is_some_and(|it| it.items().iter().map(|it| it.text()).eq(expected))
    };
    check(arrives, Bug::TimesOutTransfers);
}

#[test]
fn slow_reply_reaches_its_client_as_it_arrives_and_nothing_interrupts_it() {
    let mut fleet = Fleet::new(2, &Config::default());
    let leader = usize::from(fleet.engines[1].stats().is_leader);
    let [other, worker] = [leader, 1 - leader].map(|agent| fleet.connect_to(agent).unwrap());
    let text = random_text(50_000);
    fleet.run(other, &format!("SET data {text}"));
    fleet.run(worker, "HELLO 3;SUBSCRIBE c");
    fleet.sim.delay(leader, 1 - leader, millis(60));
    let begin = |fleet: &mut Fleet| {
        fleet.run(worker, &format!("MULTI{}", ";GETEX data".repeat(22)));
        fleet.send(worker, "EXEC");
        fleet.run_until(|fleet| !fleet.engines[worker.0].output(worker.1).is_empty());
        assert!(fleet.engines[worker.0].output(worker.1).len() < 1_000_000);
    };
    begin(&mut fleet);
    fleet.run(other, "PUBLISH c m");
    fleet.run_for(millis(5_000));
    let replies = format!(" $50000 {text}").repeat(22);
    assert!(fleet.read(worker) == format!("*22{replies} >3 $7 message $1 c $1 m"));

    begin(&mut fleet);
    fleet.sim.links_mut().loss = 1.0;
    fleet.run_until(|fleet| fleet.is_closed(worker));
}
