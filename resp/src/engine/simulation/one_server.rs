//! Clients see one server, whichever agent they use and whichever leads.

use super::cluster::{Cluster, Settings};
use super::guarantees::{partition, three_agents};
use super::value::Value::{self, Integer};
use super::{millis, seconds};
use crate::bugs::Bug;
use crate::config::Eviction;

/// Asserts that a property holds, but not with a bug.
#[track_caller]
pub(super) fn check(property: impl Fn(Settings) -> bool, bug: Bug) {
    assert!(property(Settings::default()), "the property does not hold");
    assert!(!property(Settings { bug: Some(bug), ..Settings::default() }), "{bug:?} is not caught");
}

#[test]
fn confirmed_subscription_counts_on_every_agent() {
    let counts_at_once = |settings| {
        let (mut cluster, agents) = three_agents(settings);
        let subscriber = cluster.connect(agents[1]);
        [("SUBSCRIBE c", 1), ("PSUBSCRIBE c*", 2), ("UNSUBSCRIBE", 1), ("PUNSUBSCRIBE", 0)]
            .repeat(5)
            .into_iter()
            .all(|(command, count)| {
                cluster.send(subscriber, command);
                while cluster.reply(subscriber).items()[0].text().ends_with("message") {}
                let replies = cluster
                    .pipeline(agents[2], &["PUBSUB NUMSUB c", "PUBSUB NUMPAT", "PUBLISH c m"]);
                replies[0].number() + replies[1].number() == count && replies[2] == Integer(count)
            })
    };
    check(counts_at_once, Bug::ConfirmsSubscriptionsEarly);
}

#[test]
fn subscriber_counts_follow_joins_partitions_and_crashes() {
    let (mut cluster, [leader, other, _]) = three_agents(Settings::default());
    let subscriber = cluster.connect(other);
    let count = |cluster: &mut Cluster, agent| cluster.call(agent, "PUBSUB CHANNELS").items().len();
    cluster.isolate(&[other]);
    cluster.send(
        subscriber,
        &(0..5_000).fold("SUBSCRIBE".to_owned(), |all, n| all + &format!(" {n}")),
    );
    cluster.run_for(millis(400));
    assert!(cluster.receive(subscriber).is_some(), "a silent agent is not waited for");
    partition(&mut cluster, other);
    let joiner = cluster.start(3);
    cluster.converge().unwrap();
    assert_eq!([leader, joiner].map(|agent| count(&mut cluster, agent)), [5_000; 2]);
    cluster.crash(other);
    cluster.run_for(seconds(10));
    assert_eq!(count(&mut cluster, leader), 0);
}

#[test]
fn keys_that_a_follower_reads_are_not_evicted() {
    let all_survive = |mut settings: Settings| {
        (settings.config.max_memory, settings.config.eviction) =
            (Some(200_000), Eviction::AllKeysLru);
        let (mut cluster, [leader, follower, _]) = three_agents(settings);
        let for_keys =
            |command: &str| Vec::from_iter((0..50).map(|n| command.replace('#', &n.to_string())));
        cluster.pipeline(follower, &for_keys("SET hot# v"));
        (0..60).all(|round| {
            cluster.pipeline(leader, &for_keys(&format!("SET cold{round}-# v")));
            cluster.run_for(millis(20));
            !cluster.pipeline(follower, &for_keys("GET hot#")).contains(&Value::Null)
        })
    };
    check(all_survive, Bug::HidesReads);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn every_key_gets_one_expired_event_across_a_change_of_leader() {
    let one_each = |mut settings: Settings, events: &str, stop: fn(&mut Cluster, _)| {
        settings.config.keyspace_events = events.parse().unwrap();
        let (mut cluster, [leader, _, follower]) = three_agents(settings);
        let subscriber = cluster.connect(follower);
        cluster.send(subscriber, "PSUBSCRIBE __keyspace@0__:*");
        cluster.reply(subscriber);
        cluster
            .pipeline(follower, &Vec::from_iter((100..900).map(|n| format!("SET {n} v PX {n}0"))));
        cluster.run_for(seconds(2));
        stop(&mut cluster, leader);
        cluster.run_for(seconds(12));
        let events = std::iter::from_fn(|| cluster.receive(subscriber));
        let mut channels = Vec::from_iter(events.map(|event| event.items()[2].text().to_owned()));
        channels.sort();
        channels == Vec::from_iter((100..900).map(|n| format!("__keyspace@0__:{n}")))
    };
    check(|settings| one_each(settings, "KEx", Cluster::crash), Bug::ForgetsExpiries);
    assert!(one_each(Settings::default(), "Kx", Cluster::leave));
}

#[test]
fn latest_config_set_outlives_the_agents_that_received_it() {
    let is_adopted = |settings| {
        let (mut cluster, agents) = three_agents(settings);
        partition(&mut cluster, agents[2]);
        cluster.call(agents[0], "CONFIG SET maxmemory 1mb notify-keyspace-events Ex");
        cluster.run_for(seconds(1));
        cluster.call(agents[2], "CONFIG SET maxmemory 2000000");
        cluster.converge().unwrap();
        let joiner = cluster.start(3);
        cluster.converge().unwrap();
        agents.into_iter().for_each(|agent| cluster.leave(agent));
        cluster.run_for(seconds(5));
        let expected = ["notify-keyspace-events", "xE", "maxmemory", "2000000"].map(Value::from);
        cluster.call(joiner, "CONFIG GET notify* maxmemory").items() == expected
    };
    check(is_adopted, Bug::WithholdsOverrides);
}

#[test]
fn commands_count_once_on_the_agent_of_their_client() {
    let (mut cluster, agents) = three_agents(Settings::default());
    for agent in agents.into_iter().rev() {
        let script = "EVAL return(redis.call('GET','k')) 0";
        let others = ["INCR k", "GET k", "GET", "MULTI", "GET k", "EXEC", script, "BLPOP l 0.1"];
        cluster.pipeline(agent, &[&["SET k v"; 70][..], &others].concat());
        let info = cluster.call(agent, "INFO commandstats errorstats");
        // Commands take no virtual time.
        let info = info.text().replace("usec=0,usec_per_call=0.00,", "");
        for line in [
            "cmdstat_set:calls=70,rejected_calls=0,failed_calls=0",
            "cmdstat_get:calls=3,rejected_calls=1,failed_calls=0",
            "cmdstat_incr:calls=1,rejected_calls=0,failed_calls=1",
            "cmdstat_exec:calls=1,",
            "cmdstat_eval:calls=1,",
            "cmdstat_blpop:calls=1,",
            "errorstat_ERR:count=2",
        ] {
            assert!(info.contains(line), "no {line} in {info}");
        }
    }
}

#[test]
fn pushes_are_grouped_ordered_and_never_muted() {
    let (mut cluster, agents) = three_agents(Settings::default());
    let invalidation = |keys: &[&str]| {
        Value::Push(vec![
            "invalidate".into(),
            Value::Array(keys.iter().map(|&it| it.into()).collect()),
        ])
    };
    for agent in agents {
        let id = cluster.connect(agent);
        for command in
            ["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX a PREFIX b", "MSET a1 v b1 v a2 v"]
        {
            cluster.send(id, command);
            assert!(!matches!(cluster.reply(id), Value::Push(_)));
        }
        assert_eq!(
            [(); 2].map(|()| cluster.reply(id)),
            [&["a1", "a2"][..], &["b1"]].map(invalidation)
        );
        ["CLIENT REPLY OFF", "SUBSCRIBE c"]
            .into_iter()
            .for_each(|command| cluster.send(id, command));
        assert_eq!(
            cluster.reply(id),
            Value::Push(vec!["subscribe".into(), "c".into(), Integer(1)])
        );
        cluster.run_for(millis(120));
    }
}
