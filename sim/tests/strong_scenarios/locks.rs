//! Grants, expiry and the holder's deadline.

use weft::strong::raw::{Bytes, Command, LockSpec, LockState, Reply, Request};

use crate::cluster::{Cluster, KEY, ms, secs};

#[test]
fn lock_is_not_granted_to_waiter_whose_request_has_expired() {
    // A paused waiter finds the grant in its socket buffer, and an isolated one receives it late.
    for suspend in [Cluster::pause, Cluster::isolate] {
        let mut cluster = Cluster::new(3, 3);
        let first = cluster.acquire(3, secs(2));
        let (mut late, next) = (cluster.queue(4, secs(2)), cluster.queue(5, secs(2)));
        suspend(&mut cluster, 4, true);
        cluster.sim.block_on(first.release()).unwrap();
        let next = cluster.sim.block_on(next.0).unwrap();
        suspend(&mut cluster, 4, false);
        for _ in 0..300 {
            assert!(late.poll().is_pending(), "the expired waiter got the lock");
            cluster.run(ms(10));
        }
        assert!(next.is_held());
        let token = next.token();
        drop(next);
        assert!(cluster.sim.block_on(late.0).unwrap().token() > token);
    }
}

#[test]
pub(crate) fn leader_with_stalled_disk_does_not_revoke_live_locks() {
    let mut cluster = Cluster::new(3, 2);
    let (guard, mut waiter) = (cluster.acquire(3, secs(10)), cluster.queue(4, secs(10)));
    let leader = cluster.leader();
    for is_stalled in [true, false] {
        cluster.sim.disk_mut(leader).is_stalled = is_stalled;
        cluster.run(secs(12));
        assert!(guard.is_held(), "the holder lost its lock");
        assert!(waiter.poll().is_pending());
        assert_eq!(cluster.holder(4), Some(guard.token()));
    }
}

#[test]
pub(crate) fn elections_do_not_renew_lock_of_dead_holder() {
    let mut cluster = Cluster::new(3, 2);
    let _guard = cluster.acquire(3, secs(10));
    let acquired_at = cluster.sim.now();
    cluster.crash(3);
    for half in 1..=3 {
        let leader = cluster.leader();
        cluster.pause(leader, true);
        cluster.wait_for_successor(leader);
        cluster.pause(leader, false);
        cluster.sim.run_to(acquired_at + secs(5) * half - ms(100));
        assert_eq!(cluster.holder(4).is_some(), half < 3, "the lock must last exactly its time");
    }
}

#[test]
pub(crate) fn expiry_proposed_behind_renewal_is_void() {
    let mut cluster = Cluster::new(3, 1);
    let spec = LockSpec { name: KEY.into(), ttl: secs(2), value: Bytes::new(), waits: true };
    let granted = cluster.call(3, Request::Command(Command::Acquire(7, spec))).unwrap();
    let Reply::LockState(LockState::Held(token)) = granted else { panic!("{granted:?}") };
    cluster.run(ms(1_900));
    // The renewal is in the log, but is not applied when the old time to live ends.
    (0..3).for_each(|host| cluster.sim.disk_mut(host).is_stalled = true);
    let renewal = cluster.submit(3, Request::Command(Command::Renew(7)));
    cluster.run(ms(300));
    (0..3).for_each(|host| cluster.sim.disk_mut(host).is_stalled = false);
    assert_eq!(cluster.sim.block_on(renewal), Ok(granted));
    cluster.run(ms(500));
    assert_eq!(cluster.holder(3), Some(token), "a renewed lock has expired");
}

#[test]
fn paused_leader_does_not_expire_lock_that_was_renewed_elsewhere() {
    let mut cluster = Cluster::new(3, 1);
    let (guard, leader) = (cluster.acquire(3, secs(10)), cluster.leader());
    cluster.pause(leader, true);
    cluster.run(secs(11));
    cluster.pause(leader, false);
    cluster.wait_until_healthy();
    assert!(guard.is_held());
    assert_eq!(cluster.holder(3), Some(guard.token()));
}

#[test]
pub(crate) fn holder_with_slow_clock_gives_up_before_fast_leader_grants_again() {
    let mut cluster = Cluster::new(3, 2);
    cluster.sim.drift(cluster.peer(cluster.leader()), 83_000);
    cluster.sim.drift(cluster.peer(3), -83_000);
    let (old, waiter) = (cluster.acquire(3, secs(5)), cluster.queue(4, secs(5)));
    cluster.isolate(3, true);
    let new = cluster.sim.block_on(waiter.0).unwrap();
    assert!(!old.is_held(), "two guards hold the lock");
    assert!(new.token() > old.token());
}

#[test]
fn waiters_keep_their_order_across_an_election() {
    let mut cluster = Cluster::new(3, 4);
    let mut guard = cluster.acquire(3, secs(10));
    let waiters = [6, 4, 5].map(|host| cluster.queue(host, secs(10)));
    cluster.crash(cluster.leader());
    for waiter in waiters {
        let token = guard.token();
        drop(guard);
        guard = cluster.sim.block_on(waiter.0).unwrap();
        assert!(guard.token() > token);
    }
}
