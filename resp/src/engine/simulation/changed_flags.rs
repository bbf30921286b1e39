//! Of a `CONFIG SET` and a changed flag, the later one wins.

use super::cluster::{Cluster, Settings};
use super::one_server::check;
use super::seconds;
use crate::bugs::Bug;
use crate::engine::testing::Fleet;

/// Stops the agent on one host, and starts one with a memory limit on the same or another host.
fn replace(cluster: &mut Cluster, old_host: usize, new_host: usize, flag: usize) {
    let old = cluster.agents().into_iter().find(|&it| cluster.sim.host(it) == old_host).unwrap();
    cluster.leave(old);
    cluster.run_until("the agent has left", |cluster| !cluster.sim.is_alive(old));
    cluster.settings.config.max_memory = Some(flag);
    cluster.start(new_host);
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
}

/// Returns a parameter of each agent, in the order of their starts.
fn values(cluster: &mut Cluster, name: &str) -> Vec<String> {
    cluster.run_for(seconds(1));
    let (agents, command) = (cluster.agents(), format!("CONFIG GET {name}"));
    agents.into_iter().map(|it| cluster.call(it, &command).items()[1].text().to_owned()).collect()
}

#[test]
fn changed_flag_wins_over_an_earlier_config_set() {
    let latest_wins = |mut settings: Settings| {
        (settings.config.max_memory, settings.clock_skew) = (Some(100_000), seconds(3_600));
        let cluster = &mut Cluster::new(1, 2, settings);
        cluster.call(cluster.agents()[1], "CONFIG SET maxmemory 2000 notify-keyspace-events xE");
        replace(cluster, 0, 0, 100_000);
        assert_eq!(values(cluster, "maxmemory"), ["2000"; 2], "the flag is unchanged");
        replace(cluster, 1, 2, 200_000);
        let writes = Vec::from_iter((0..50).map(|key| format!("SET {key} v")));
        let has_room = cluster.pipeline(cluster.agents()[0], &writes)[49] == "OK".into();
        replace(cluster, 0, 0, 200_000);
        assert_eq!(values(cluster, "notify-keyspace-events"), ["xE"; 2]);
        let changed = values(cluster, "maxmemory");
        replace(cluster, 0, 0, 100_000);
        let reverted = values(cluster, "maxmemory");
        cluster.call(cluster.agents()[1], "CONFIG SET maxmemory 3000");
        has_room
            && [changed, reverted, values(cluster, "maxmemory")]
                == [["200000"; 2], ["200000", "100000"], ["3000"; 2]]
    };
    check(latest_wins, Bug::IgnoresChangedFlags);
}

#[test]
fn flag_counts_as_changed_by_the_agents_own_earlier_value() {
    let cluster = &mut Cluster::new(1, 2, Settings::default());
    replace(cluster, 0, 0, 100_000);
    replace(cluster, 1, 1, 200_000);
    cluster.call(cluster.agents()[0], "CONFIG SET maxmemory 2000");
    replace(cluster, 1, 1, 200_000);
    replace(cluster, 0, 0, 200_000);
    assert_eq!(values(cluster, "maxmemory"), ["2000", "200000"]);
}

#[test]
fn overridden_flag_is_a_finding() {
    let mut fleet = Fleet::single();
    fleet.run_for(seconds(2));
    let client = fleet.connect();
    for (value, expected) in [(2_000, &["settings_overridden"][..]), (0, &[])] {
        fleet.run(client, &format!("CONFIG SET maxmemory {value}"));
        let findings = fleet.engines[0].stats().findings;
        assert_eq!(Vec::from_iter(findings.iter().map(|it| it.code.as_str())), expected);
    }
}
