//! Disaster recovery from a backup, through a real voter directory.

use weft::sim::Stored;
use weft::strong::Role;
use weft::strong::limits::LOCK_TTL_MAX;
use weft_strong::{Backup, Directory, recover};

use crate::cluster::{Cluster, secs};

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
    cluster.wait_until_healthy();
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
    cluster.wait_until_healthy();
    cluster.put(3, 2).unwrap();
    // `b` and `c` are a majority of the old group. The second time, they do not even meet `a`.
    for is_cut in [false, true] {
        cluster.isolate(0, is_cut);
        [1, 2].into_iter().for_each(|host| cluster.start(host));
        cluster.run(secs(4));
        for host in [1, 2] {
            let voter = cluster.voter(host);
            assert_eq!(voter.role, Role::Stopped);
            assert!(voter.problem.unwrap().contains("replaced by a recovered one"));
            assert_eq!(cluster.get(host).ok(), (!is_cut).then_some(Some(2)));
        }
        [1, 2].into_iter().for_each(|host| cluster.crash(host));
    }
}
