//! A rolling upgrade and a rollback of Redis sidecars.

use std::collections::BTreeMap;

use weft_test_support::wait_until;

use super::fleet::Fleet;
use crate::agents::Agent;
use crate::loopback::released::redis_contents::contents;
use crate::loopback::resp::{connect, run, wait_for_leader};
use crate::support::TIMEOUT;

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn rolling_upgrade_of_sidecars_loses_no_acknowledged_write() {
    Fleet::start_released(|spec, _| spec).upgrade_and_roll_back(|_| "log", wait_for_leader);
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn rolling_upgrade_of_sidecars_with_snapshots_loses_no_acknowledged_write() {
    let dir = tempfile::tempdir().unwrap();
    Fleet::start_released(|spec, name| {
        spec.with("--replicated-dir", dir.path().join(name).display())
    })
    .upgrade_and_roll_back(|_| "log", wait_for_leader);
}

/// Selects a database that the fleet's writers do not use.
fn database(agent: &Agent) -> redis::Connection {
    let mut redis = connect(agent);
    run::<()>(&mut redis, "SELECT 1");
    redis
}

/// Extends a key of each form.
fn extend(agent: &Agent, number: usize) {
    let redis = &mut database(agent);
    for command in [
        format!("HSET hash field-{number} value"),
        format!("SADD set member-{number}"),
        format!("ZADD zset {number} member-{number}"),
        format!("RPUSH list item-{number}"),
        format!("XADD stream {number}-1 field value"),
        format!("XGROUP CREATE stream group-{number} 0"),
        format!("XREADGROUP GROUP group-1 consumer-{number} STREAMS stream >"),
        // A value of over 1 MiB is stored in parts.
        format!("SETRANGE large {} x", (1 << 20) + number),
    ] {
        run::<()>(redis, &command);
    }
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn rolling_upgrade_keeps_packed_collections_streams_and_large_values() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::start_released(|spec, name| {
        spec.with("--replicated-dir", dir.path().join(name).display())
    });
    let (mut expected, mut number) = (BTreeMap::new(), 0);
    let wait_for = |agents: &[Agent], expected: &BTreeMap<_, _>| {
        for agent in agents {
            let redis = &mut database(agent);
            wait_until("the agent has every key", TIMEOUT, || contents(redis) == *expected);
        }
    };
    fleet.upgrade_and_roll_back(
        |_| "log",
        |agents| {
            let leader = wait_for_leader(agents);
            wait_for(agents, &expected);
            for agent in agents {
                number += 1;
                extend(agent, number);
            }
            expected = contents(&mut database(&agents[leader]));
            leader
        },
    );
    wait_for(&fleet.agents, &expected);
    let redis = &mut database(&fleet.agents[0]);
    for command in ["HLEN hash", "SCARD set", "ZCARD zset", "LLEN list", "XLEN stream"] {
        assert_eq!(run::<usize>(redis, command), number, "{command}");
    }
}
