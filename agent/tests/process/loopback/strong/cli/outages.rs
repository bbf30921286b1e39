//! Locks and deadlines after all voters have been killed.

use std::time::{SystemTime, UNIX_EPOCH};

use weft_test_support::{faketime, ports, wait_until};

use super::super::{group_status, voter, wait_until_healthy};
use super::{run, start_script};
use crate::agents::Agent;
use crate::loopback::resp::{self, connect, wait_for_leader};
use crate::support::{TIMEOUT, loopback_agent};

#[test]
fn voter_that_starts_empty_grants_no_lock_of_the_lost_group() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::reserve();
    let lost = Agent::start(voter("a", "a", dir.path()).with("--bind", port));
    let client = Agent::start(loopback_agent("z").with("--seed", lost.mesh()));
    wait_until_healthy(&client);
    let holder = start_script(&client, "lock job --ttl 5m", "echo started; exec cat");
    holder.line();

    let empty = lost.kill().with("--strong-dir", dir.path().join("empty").display());
    let new = Agent::start(empty.with("--seed", client.mesh()));
    wait_until("the holder's agent knows both groups", TIMEOUT, || {
        group_status(&client)["problems"].to_string().contains("another group")
    });
    let second = run(&new, "lock job --no-wait -- echo started");
    assert!(second.stdout.is_empty() && second.stderr.contains("grants no locks"), "{second:?}");
    start_script(&new, "lock job --ttl 5m", "true").reports("grants no locks yet");
    run(&new, "set --strong -n config mode active").succeeds();
}

#[test]
fn values_expire_while_the_voter_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let spec = voter("a", "a", dir.path()).with("--resp", "127.0.0.1:0");
    let start = |spec| {
        let agent = Agent::start(spec);
        wait_until_healthy(&agent);
        wait_for_leader(std::slice::from_ref(&agent));
        let mut redis = connect(&agent);
        resp::run::<()>(&mut redis, "SELECT 1");
        (agent, redis)
    };
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let (agent, mut redis) = start(spec.with("--resp-strong-databases", 1));
    resp::run::<()>(&mut redis, "SET kept v EXAT 4102444800");
    resp::run::<()>(&mut redis, &format!("SET gone v EXAT {}", now() + 6));
    let (spec, killed_at) = (agent.kill(), now());
    wait_until("the deadline has passed", TIMEOUT, || now() > killed_at + 7);

    let (_agent, mut redis) = start(spec);
    assert_eq!(resp::run::<Vec<String>>(&mut redis, "KEYS *"), ["kept"]);
}

#[test]
#[ignore = "needs faketime"]
fn voter_that_restarts_with_a_fast_clock_keeps_its_values() {
    let dir = tempfile::tempdir().unwrap();
    let agent = Agent::start(voter("a", "a", dir.path()));
    wait_until_healthy(&agent);
    run(&agent, "set --strong -n config --ttl 1h mode active").succeeds();
    let agent = Agent::start(agent.kill().env(faketime::skew("+1d")));
    wait_until_healthy(&agent);
    run(&agent, "get --strong -n config mode").succeeds();
    wait_until("the step is reported", TIMEOUT, || agent.log().contains("was stepped by"));
}
