//! Disaster recovery from a backup, through a real voter directory.

use weft::sim::Stored;
use weft::strong::limits::LOCK_TTL_MAX;
use weft::strong::{Op, Role};
use weft_strong::{Backup, Directory, recover};

use crate::cluster::{Cluster, KEY, secs};

/// Returns the directory of voter `a` of a group that is recovered from `backup`, at the time that
/// the simulated wall clocks show.
fn recovered(cluster: &Cluster, backup: &[u8]) -> Stored {
    let backup = Backup::decode(backup).expect("a valid backup");
    // The group was created after the simulation began, so this errs by a few seconds at most.
    let elapsed = u64::try_from((cluster.sim.now() - secs(1)).as_micros()).expect("a short time");
    let wall_us = backup.group.first_revision + elapsed;
    let directory = tempfile::tempdir().expect("a temporary directory");
    recover(directory.path(), Some("a"), Some(backup), 7, wall_us).expect("a recovered directory");
    Directory::open(directory.path(), "a").expect("a valid directory").1
}

fn backup(cluster: &mut Cluster, host: usize) -> Vec<u8> {
    let backup = cluster.client(host).backup(secs(5));
    cluster.sim.block_on(backup).expect("a healthy group")
}

#[test]
fn recovery_from_old_backup_does_not_lower_revisions_or_tokens() {
    let mut cluster = Cluster::new(1, 1);
    cluster.put(1, 1).unwrap();
    let backup = backup(&mut cluster, 1);
    (2..50).for_each(|value| _ = cluster.put(1, value).unwrap());
    let old = cluster.acquire(1, LOCK_TTL_MAX);
    cluster.crash(0);
    let stored = recovered(&cluster, &backup);
    cluster.sim.disk_mut(0).restore(stored);
    cluster.start(0);
    cluster.wait("the successor serves", |it| it.status(0).is_available);
    assert_eq!(cluster.get(1), Ok(Some(1)));
    assert!(cluster.put(1, 50).unwrap() > old.token());
    // The old holder cannot be reached, so it trusts its lock for as long as it may.
    cluster.pause(1, true);
    let new = cluster.acquire(0, LOCK_TTL_MAX);
    assert!(!old.is_held());
    assert!(new.token() > old.token());
}

#[test]
fn old_voters_stop_for_good_when_they_meet_recovered_group() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put(3, 1).unwrap();
    let backup = backup(&mut cluster, 3);
    (0..3).for_each(|host| cluster.crash(host));
    let stored = recovered(&cluster, &backup);
    cluster.sim.disk_mut(0).restore(stored);
    cluster.start(0);
    cluster.wait("the successor serves", |it| it.status(0).is_available);
    cluster.put(3, 2).unwrap();
    // `b` and `c` are a majority of the old group. The second time, they do not even meet `a`.
    for is_cut in [false, true] {
        cluster.isolate(0, is_cut);
        [1, 2].into_iter().for_each(|host| cluster.start(host));
        cluster.run(secs(6));
        for host in [1, 2] {
            let voter = cluster.voter(host);
            assert_eq!(voter.role, Role::Stopped);
            assert!(voter.problem.unwrap().contains("replaced by a recovered one"));
            assert_eq!(cluster.get(host).ok(), (!is_cut).then_some(Some(2)));
        }
        [1, 2].into_iter().for_each(|host| cluster.crash(host));
    }
}

#[test]
pub(crate) fn restore_on_one_host_does_not_replace_the_working_group() {
    let mut cluster = Cluster::new(3, 1);
    let backup = backup(&mut cluster, 3);
    cluster.put(3, 1).unwrap();
    cluster.crash(0);
    let stored = recovered(&cluster, &backup);
    cluster.sim.disk_mut(0).restore(stored);
    cluster.start(0);
    cluster.run(secs(10));
    assert!((0..4).all(|host| cluster.get(host) == Ok(Some(1))), "the backup is served");
}

#[test]
pub(crate) fn directory_from_a_copy_is_refused_until_the_witness_restarts() {
    let mut cluster = Cluster::new(1, 1);
    let copy = cluster.sim.disk_mut(0).stored().clone();
    cluster.put(1, 1).unwrap();
    cluster.crash(0);
    cluster.sim.disk_mut(0).restore(copy);
    cluster.start(0);
    cluster.run(secs(5));
    assert!(cluster.get(1).is_err() && cluster.get(0).is_err(), "the copy is served");
    cluster.crash(1);
    cluster.start(1);
    assert_eq!(cluster.get(1), Ok(None));
}

#[test]
pub(crate) fn rolling_restart_does_not_renew_a_value() {
    let mut cluster = Cluster::new(3, 1);
    let (values, written_at) = (cluster.values(3), cluster.sim.now());
    cluster
        .sim
        .block_on(values.txn().and_then([Op::put_with_ttl(KEY, &1, secs(30))]).commit())
        .unwrap();
    for host in 0..3 {
        cluster.crash(host);
        cluster.run(secs(5));
        cluster.start(host);
        cluster.wait_until_healthy();
    }
    cluster.sim.run_to(written_at + secs(29));
    assert_eq!(cluster.get(3), Ok(Some(1)));
    cluster.run(secs(3));
    assert_eq!(cluster.get(3), Ok(None), "the value is overdue");
}

#[test]
pub(crate) fn voters_with_different_entries_of_one_term_do_not_serve() {
    // After many writes, the intact voter is offered a snapshot.
    for writes in [60, 1] {
        let mut cluster = Cluster::new(3, 0);
        let copies = [0, 1].map(|host| cluster.sim.disk_mut(host).stored().clone());
        for (hosts, values) in [(0..3, 1..2), (0..2, 2..2 + writes)] {
            (0..3).for_each(|host| cluster.crash(host));
            (0..2).for_each(|host| cluster.sim.disk_mut(host).restore(copies[host].clone()));
            hosts.for_each(|host| cluster.start(host));
            for value in values {
                cluster.put(0, value).unwrap();
            }
            cluster.run(secs(2));
        }
        cluster.start(2);
        cluster.run(secs(5));
        assert!(cluster.get(0).is_err(), "one of two histories is served");
    }
}

#[test]
pub(crate) fn voters_that_start_empty_wait_for_the_earlier_holder() {
    for downtime in [0, 3, 20].map(secs) {
        let mut cluster = Cluster::new(3, 1);
        let old = cluster.acquire(3, secs(60));
        (0..3).for_each(|host| cluster.crash(host));
        (0..3).for_each(|host| cluster.sim.disk_mut(host).wipe());
        cluster.run(downtime);
        (0..3).for_each(|host| cluster.start(host));
        let new = cluster.acquire(0, secs(60));
        assert!(!old.is_held(), "two guards are held");
        assert!(new.token() > old.token());
    }
}

#[test]
pub(crate) fn outage_counts_although_one_clock_is_wrong() {
    // Only a majority of the voters has the write when all crash.
    (0..3).for_each(assert_outage_counts);
}

fn assert_outage_counts(fast_host: usize) {
    let mut cluster = Cluster::new(3, 1);
    let (values, written_at) = (cluster.values(3), cluster.sim.now());
    let put = values.txn().and_then([Op::put_with_ttl(KEY, &1, secs(60))]);
    cluster.sim.block_on(put.commit()).expect("a healthy group");
    (0..3).for_each(|host| cluster.crash(host));
    cluster.run(secs(30));
    (0..3).for_each(|host| cluster.start(host));
    cluster.sim.set_calendar_wrong(cluster.peer(fast_host), secs(3_600), false);
    cluster.sim.run_to(written_at + secs(59));
    assert_eq!(cluster.get(3), Ok(Some(1)), "the value has expired early");
    cluster.run(secs(2));
    assert_eq!(cluster.get(3), Ok(None), "the value is overdue");
}
