//! Crashes and faulty disks.

use weft::strong::{Error, Role};

use crate::cluster::{Cluster, KEY, ms, secs};

/// Asserts that the voter on `host` has stopped, while its peer's caches and client still work.
fn assert_only_voter_stopped(cluster: &mut Cluster, host: usize, cause: &str) {
    cluster.wait("the voter stops", |it| it.voter(host).role == Role::Stopped);
    let status = cluster.status(3);
    assert!(status.is_available && !status.is_healthy);
    assert!(status.problems.iter().any(|it| it.contains(cause)), "{:?}", status.problems);
    cluster.put(host, 99).expect("the other voters are a majority");
    let [own, other] = [host, 3].map(|it| cluster.sim.cache::<u32>(cluster.peer(it), "users"));
    own.reserve(KEY).fill(1);
    assert_eq!(own.get(KEY), Some(1));
    other.invalidate(KEY).try_now().expect("room in the queue");
    cluster.run(ms(100));
    assert_eq!(own.get(KEY), None);
}

#[test]
pub(crate) fn writes_are_not_acknowledged_before_fsync() {
    for voters in [1, 3] {
        let mut cluster = Cluster::new(voters, 1);
        for host in 0..voters {
            let disk = cluster.sim.disk_mut(host);
            (disk.latency, disk.survival) = (ms(20)..ms(40), 0.0);
        }
        for value in 0..3 {
            cluster.put(voters, value).unwrap();
            (0..voters).for_each(|host| cluster.crash(host));
            (0..voters).for_each(|host| cluster.start(host));
            cluster.wait_until_healthy();
            assert_eq!(cluster.get(voters), Ok(Some(value)), "an acknowledged write is lost");
        }
    }
}

#[test]
fn io_error_stops_the_voter_and_not_the_mesh() {
    let mut cluster = Cluster::new(3, 1);
    let leader = cluster.leader();
    cluster.sim.disk_mut(leader).is_failing = true;
    cluster.put(3, 1).unwrap();
    assert_only_voter_stopped(&mut cluster, leader, "input/output error");
    cluster.crash(leader);
    cluster.sim.disk_mut(leader).is_failing = false;
    cluster.start(leader);
    cluster.wait_until_healthy();
    assert_eq!(cluster.get(leader), Ok(Some(99)));
}

#[test]
fn rolled_back_directory_stops_the_voter_and_not_the_mesh() {
    let mut cluster = Cluster::new(3, 1);
    let [_, follower, _] = cluster.roles();
    let copy = cluster.sim.disk_mut(follower).stored().clone();
    (0..3).for_each(|value| _ = cluster.put(3, value).unwrap());
    cluster.run(ms(200));
    cluster.crash(follower);
    cluster.sim.disk_mut(follower).restore(copy);
    cluster.start(follower);
    assert_only_voter_stopped(&mut cluster, follower, "restored from a copy");
    cluster.restart_empty(follower);
    cluster.wait_until_healthy();
    assert_eq!(cluster.get(follower), Ok(Some(99)));
}

#[test]
fn calls_without_majority_fail_in_time_and_name_the_unreachable_voters() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put(3, 1).unwrap();
    cluster.crash(1);
    cluster.crash(2);
    cluster.run(secs(3));
    let began = cluster.sim.now();
    let Err(Error::Unavailable(outage)) = cluster.put(3, 2) else { panic!("not unavailable") };
    assert_eq!(outage.unreachable, ["b", "c"]);
    assert!(cluster.sim.now() - began <= secs(5));
    cluster.start(1);
    cluster.wait("a majority is back", |it| it.status(3).is_available);
    assert_eq!(cluster.get(3), Ok(Some(1)));
}
