//! `weft lock`: exclusion, the queue, and renewal through failures.

use weft_test_support::{ports, wait_until};

use super::super::{group_status, three_voters};
use super::{one_voter, run, start, start_script};
use crate::agents::Agent;
use crate::support::{TIMEOUT, loopback_agent};

/// Prints the token, and holds the lock until stdin is closed.
const HOLD: &str = "echo $WEFT_FENCING_TOKEN; exec cat";

#[test]
fn holders_exclude_each_other_and_get_rising_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let agents = three_voters(dir.path());
    let script = format!(
        "cd '{}' && mkdir held && echo $WEFT_FENCING_TOKEN >> tokens && sleep 0.05 && rmdir held",
        dir.path().display()
    );
    let contenders = agents.iter().cycle().take(9);
    let running: Vec<_> =
        contenders.map(|agent| start_script(agent, "lock job", &script)).collect();
    for contender in running {
        contender.finish().succeeds();
    }
    let tokens = std::fs::read_to_string(dir.path().join("tokens")).unwrap();
    let tokens: Vec<u64> = tokens.lines().map(|token| token.parse().unwrap()).collect();
    assert!(tokens.len() == 9 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
fn waiters_give_up_or_get_the_lock_without_polling() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    // With this time to live, a missing release or notification would exceed the test's timeout.
    let holder = start_script(&agent, "lock job --ttl 5m --no-wait", HOLD);
    holder.line();
    run(&agent, "lock job --ttl 5m --no-wait -- true").fails(1, "\"job\" is taken");
    run(&agent, "lock job --ttl 5m --wait 100ms -- true").fails(1, "still taken after 100ms");
    let interrupted = start(&agent, "lock job --ttl 5m -- echo started");
    interrupted.reports("waiting for \"job\"");
    interrupted.signal(libc::SIGTERM);
    let interrupted = interrupted.finish().fails(143, "");
    assert_eq!((&*interrupted.stdout, &*interrupted.stderr), ("", ""));

    let waiter = start(&agent, "lock job --ttl 5m -- echo started");
    waiter.reports("waiting");
    holder.finish().succeeds();
    assert_eq!(waiter.finish().succeeds(), "started\n");
}

#[test]
fn waiter_that_lapses_queues_again() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let first = start_script(&agent, "lock job", HOLD);
    first.line();
    let waiter = start_script(&agent, "lock job --ttl 3s", "echo $WEFT_FENCING_TOKEN");
    waiter.reports("waiting");
    waiter.signal(libc::SIGSTOP);
    // The stopped waiter is granted the lock, which then expires.
    first.finish().succeeds();
    let second = start_script(&agent, "lock job", HOLD);
    let token: u64 = second.line().parse().unwrap();

    waiter.signal(libc::SIGCONT);
    waiter.reports("queueing again");
    second.finish().succeeds();
    assert!(waiter.finish().succeeds().trim().parse::<u64>().unwrap() > token);
}

#[test]
fn holder_survives_an_election_and_a_restart_of_its_agent() {
    let dir = tempfile::tempdir().unwrap();
    let mut voters = three_voters(dir.path());
    let leader = group_status(&voters[0])["leader"].clone();
    let leader = voters.remove(["a", "b", "c"].iter().position(|name| leader == *name).unwrap());
    let spec = loopback_agent("client").with("--seed", voters[0].mesh());
    let agent = Agent::start(spec.with("--http", ports::reserve()));
    let holder = start_script(&agent, "lock job --ttl 12s", HOLD);
    holder.line();

    let spec = agent.kill();
    drop(leader);
    // Waits beyond the time to live, so the holder must have renewed.
    let contender = start(&voters[0], "lock job --wait 13s -- true");
    wait_until("a new leader queues the contender", TIMEOUT, || {
        group_status(&voters[0])["lock_requests"] == 2
    });
    let _agent = Agent::start(spec);
    contender.finish().fails(1, "still taken");
    holder.finish().succeeds();
}
