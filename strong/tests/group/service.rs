//! A working majority serves every kind of call, and only such a group is healthy.

use std::time::Duration;

use weft_strong::limits::STATE_BYTES_MAX;
use weft_strong::{Bytes, Error, Expiry, LockEvent, Op, Output, Row};

use crate::cluster::{CLIENT, Cluster, key};
use crate::{acquire, fill, next_event};

#[test]
fn group_is_not_healthy_until_a_returning_voter_has_the_data() {
    let mut cluster = Cluster::new("abc");
    let follower = if cluster.leader() == 'a' { 'b' } else { 'a' };
    cluster.kill(follower);
    fill(&mut cluster);
    cluster.write_time = Duration::from_millis(300);
    cluster.start(follower, "abc");
    cluster.wait_for(|status| status.is_healthy);
    assert!(cluster.disks[&follower].rows.len() > 40);
}

#[test]
fn group_of_two_is_not_healthy() {
    let status = Cluster::new("ab").status();
    assert!(!status.is_healthy && status.problems[0].contains("neither can stop"), "{status:?}");
}

#[test]
fn voters_with_slow_disks_elect_a_leader() {
    for millis in [900, 1_100, 2_500] {
        let mut cluster = Cluster::new("abc");
        cluster.write_time = Duration::from_millis(millis);
        (0..3).for_each(|_| drop(cluster.put("before")));
        let leader = cluster.leader();
        cluster.kill(leader);
        let deadline = cluster.now + 16 * cluster.write_time;
        while cluster.put("after").is_err() {
            assert!(cluster.now < deadline, "no write with {millis} ms: {:?}", cluster.status());
        }
    }
}

#[test]
fn waiter_takes_over_after_an_outage_that_ends_the_lock() {
    let mut cluster = Cluster::new("abc");
    let holder = acquire(&mut cluster, 'a', true);
    next_event(&mut cluster, holder);
    let waiter = acquire(&mut cluster, CLIENT, true);
    cluster.run_for(Duration::from_secs(1));
    "abc".chars().for_each(|name| cluster.kill(name));
    cluster.run_for(Duration::from_secs(90));
    "abc".chars().for_each(|name| cluster.start(name, "abc"));
    assert!(matches!(next_event(&mut cluster, waiter), LockEvent::Held(..)));
}

#[test]
fn full_group_grants_locks_and_is_not_healthy() {
    let mut cluster = Cluster::new("a");
    let large = Bytes::from(vec![0; 256 << 10]);
    cluster.run(Op::Put(key("large"), large.clone(), Expiry::Never)).unwrap();
    let Row::Value(_, value) = cluster.backup().rows.remove(1) else { panic!("not a value") };
    cluster.run_for(Duration::from_secs(2));
    cluster.kill('a');
    let rows = (0..STATE_BYTES_MAX / large.len())
        .map(|it| Row::Value(key(&it.to_string()), value.clone()));
    cluster.disks.get_mut(&'a').unwrap().rows.extend(rows.map(|row| (row.key(), row)));
    cluster.start('a', "a");
    assert!(matches!(cluster.put("more"), Err(Error::Full(_))));
    let request = acquire(&mut cluster, CLIENT, false);
    assert!(matches!(next_event(&mut cluster, request), LockEvent::Held(..)));
    assert!(!cluster.status().is_healthy);
}

#[test]
fn peer_that_cannot_reach_the_leader_does_not_report_an_election() {
    let mut cluster = Cluster::new("abc");
    let leader = cluster.leader();
    cluster.node(CLIENT).handle_disconnected(leader);
    let error = cluster.put("a").unwrap_err().to_string();
    for text in [error, cluster.status().problems.concat()] {
        assert!(text.contains("cannot reach the leader") && !text.contains("electing"), "{text}");
    }
}

#[test]
fn backup_through_the_leader_takes_many_passes() {
    let mut cluster = Cluster::new("a");
    fill(&mut cluster);
    let started_at = cluster.now;
    cluster.node('a').request_backup(0, Duration::from_secs(5));
    cluster.expect(|output| matches!(output, Output::Backup(0, Ok(_))).then_some(()));
    assert!(cluster.now - started_at > Duration::from_millis(40));
}
