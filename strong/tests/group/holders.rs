//! A group grants no lock that a holder from another history may still trust.

use std::time::Duration;

use weft_strong::limits::{LOCK_TTL_MAX, trusted_part};
use weft_strong::{Command, Error, LockSpec, LockState, Reply, Request};

use crate::cluster::{CLIENT, Cluster};

const SETTLE: Duration = Duration::from_secs(8);

fn acquire(cluster: &mut Cluster, peer: char) -> Result<Reply, Error> {
    let spec = LockSpec { name: "job".into(), ttl: LOCK_TTL_MAX, value: "".into(), waits: false };
    let owner = cluster.next_id().into();
    cluster.call_on(peer, Request::Command(Command::Acquire(owner, spec)))
}

#[track_caller]
fn assert_granted(cluster: &mut Cluster, peer: char) {
    let result = acquire(cluster, peer);
    assert!(matches!(result, Ok(Reply::LockState(LockState::Held(_)))), "{result:?}");
}

#[track_caller]
fn assert_withheld(cluster: &mut Cluster) {
    let result = acquire(cluster, 'a');
    let is_explained = |reason: &str| reason.contains("grants no locks for another");
    assert!(
        matches!(&result, Err(Error::Unavailable(it)) if is_explained(&it.reason)),
        "{result:?}"
    );
}

fn restart_empty(cluster: &mut Cluster, voters: &str, downtime: Duration) {
    cluster.has_mistakes = true;
    voters.chars().for_each(|name| cluster.kill(name));
    cluster.disks.clear();
    cluster.run_for(downtime);
    voters.chars().for_each(|name| cluster.start(name, voters));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn new_group_waits_for_the_holders_of_the_lost_one() {
    for voters in ["a", "abc"] {
        let mut cluster = Cluster::new(voters);
        assert_granted(&mut cluster, CLIENT);
        let downtime = LOCK_TTL_MAX / 2;
        restart_empty(&mut cluster, voters, downtime);
        assert_withheld(&mut cluster);
        // A command that holds a lock outlives its agent.
        cluster.kill(CLIENT);
        cluster.run_for(trusted_part(LOCK_TTL_MAX) - downtime);
        assert_withheld(&mut cluster);
        cluster.run_for(LOCK_TTL_MAX - trusted_part(LOCK_TTL_MAX));
        assert_granted(&mut cluster, 'a');
    }
}

#[test]
fn wait_survives_a_restart_of_every_peer() {
    let mut cluster = Cluster::new("a");
    assert_granted(&mut cluster, CLIENT);
    restart_empty(&mut cluster, "a", Duration::ZERO);
    cluster.run_for(SETTLE);
    [CLIENT, 'a'].into_iter().for_each(|name| cluster.kill(name));
    cluster.start('a', "a");
    assert_withheld(&mut cluster);
}

#[test]
fn group_without_recent_locks_causes_no_wait() {
    let mut cluster = Cluster::new("a");
    cluster.put("k").unwrap();
    restart_empty(&mut cluster, "a", Duration::ZERO);
    assert_granted(&mut cluster, 'a');
    restart_empty(&mut cluster, "a", LOCK_TTL_MAX);
    assert_granted(&mut cluster, 'a');
}

#[test]
fn restored_copy_waits_for_the_holders_that_it_has_forgotten() {
    let mut cluster = Cluster::new("a");
    let copy = cluster.disks.clone();
    assert_granted(&mut cluster, CLIENT);
    cluster.kill('a');
    (cluster.disks, cluster.has_mistakes) = (copy, true);
    cluster.start('a', "a");
    cluster.run_for(SETTLE);
    cluster.kill(CLIENT);
    assert_withheld(&mut cluster);
}

#[test]
fn remaining_group_waits_for_the_holders_of_its_stopped_rival() {
    let mut cluster = Cluster::new("a");
    cluster.put("k").unwrap();
    (cluster.apart, cluster.has_mistakes) = (vec!['d'], true);
    cluster.start('d', "d");
    assert_granted(&mut cluster, 'd');
    cluster.heal();
    cluster.run_for(SETTLE);
    cluster.kill('d');
    assert_withheld(&mut cluster);
}
