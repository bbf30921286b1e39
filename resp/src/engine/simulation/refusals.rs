//! A refusal is a finding while clients keep getting it, and a deployment causes none.

use super::cluster::{Cluster, Settings};
use super::seconds;
use crate::config::Eviction;

/// Checks, after the 15 seconds that a finding may take, that each agent has exactly the finding
/// that explains its reply.
#[track_caller]
fn assert_state(cluster: &mut Cluster, command: &str, refusal: Option<(&str, &str)>) {
    cluster.run_for(seconds(15));
    for agent in cluster.agents() {
        assert_eq!(cluster.refusals(agent), Vec::from_iter(refusal.map(|(_, code)| code)));
        let reply = cluster.call(agent, command);
        assert_eq!(
            reply.is_error(refusal.map_or("", |(error, _)| error)),
            refusal.is_some(),
            "{reply:?}"
        );
    }
}

#[test]
fn memory_limit_is_reported_only_if_nothing_can_be_evicted() {
    for policy in [Eviction::NoEviction, Eviction::VolatileLru, Eviction::AllKeysLru] {
        let mut settings = Settings::default();
        (settings.config.max_memory, settings.config.eviction) = (Some(1_000), policy);
        let mut cluster = Cluster::new(1, 2, settings);
        let agent = cluster.agents()[0];
        cluster.call(agent, "SETRANGE large 2000 x");
        assert_state(
            &mut cluster,
            "SET k v",
            (policy != Eviction::AllKeysLru).then_some(("OOM", "redis_full")),
        );
        cluster.call(agent, "DEL large");
        assert_state(&mut cluster, "SET k v", None);
    }
}

#[test]
fn missing_replicas_are_reported_by_followers_too() {
    let mut settings = Settings::default();
    settings.config.min_replicas_to_write = 2;
    let mut cluster = Cluster::new(1, 2, settings);
    assert_state(&mut cluster, "SET k v", Some(("NOREPLICAS", "redis_no_replicas")));
    cluster.start(2);
    assert_state(&mut cluster, "SET k v", None);
}

#[test]
fn long_load_is_reported() {
    let mut cluster = Cluster::new(1, 1, Settings::default());
    cluster.crash(cluster.agents()[0]);
    cluster.settings.load_time = seconds(20);
    cluster.start(0);
    assert_state(&mut cluster, "GET k", Some(("LOADING", "redis_loading")));
    assert_state(&mut cluster, "GET k", None);
}

#[test]
fn leader_whose_command_thread_hangs_is_reported_by_its_follower() {
    let mut cluster = Cluster::new(1, 2, Settings::default());
    let [leader, follower] = cluster.by_role()[..] else { unreachable!() };
    cluster.stall(leader, seconds(25));
    let until = cluster.now() + seconds(14);
    while cluster.now() < until {
        assert!(cluster.call(follower, "SET k v").is_error(""));
    }
    assert_eq!(cluster.refusals(follower), ["redis_no_leader"]);
    cluster.run_for(seconds(10));
    assert_state(&mut cluster, "SET k v", None);
}

#[test]
fn missing_replicas_are_judged_by_the_setting_of_the_leader() {
    for (leader, follower) in [(0, 5), (5, 0)] {
        let mut settings = Settings::default();
        settings.config.min_replicas_to_write = leader;
        let mut cluster = Cluster::new(1, 1, settings);
        cluster.settings.config.min_replicas_to_write = follower;
        cluster.start(1);
        let refusal = (leader > 0).then_some(("NOREPLICAS", "redis_no_replicas"));
        assert_state(&mut cluster, "SET k v", refusal);
    }
}
