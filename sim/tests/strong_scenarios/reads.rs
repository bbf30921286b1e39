//! Read-index reads, leased reads and values with a time to live.

use std::task::Poll;

use weft::strong::raw::{Command, Expiry, Key, Op, Request, Txn};
use weft::strong::{Role, Strong};

use crate::cluster::{Cluster, KEY, Task, ms, secs};

/// Returns a leased handle that has the value 1 in its cache, and isolates its peer.
fn isolated_reader(cluster: &mut Cluster, host: usize) -> Strong<u64> {
    let builder = cluster.client(host).strong("values", weft::Raw).leased_reads(10);
    let reader = builder.build().expect("valid settings");
    cluster.put(host, 1).expect("a healthy group");
    cluster.run(secs(2));
    assert_eq!(cluster.read(&reader), Ok(Some(1)));
    cluster.isolate(host, true);
    assert_eq!(cluster.read(&reader), Ok(Some(1)), "a hit needs no network");
    reader
}

fn put(expiry: Expiry) -> Request {
    let key = Key::new("values", KEY.as_bytes()).expect("a valid key");
    let then = vec![Op::Put(key, 2_u64.to_le_bytes().to_vec().into(), expiry)];
    Request::Command(Command::Txn(Txn { then, ..Txn::default() }))
}

#[test]
pub(crate) fn old_heartbeat_reply_does_not_confirm_read_at_deposed_leader() {
    let mut cluster = Cluster::new(3, 0);
    let [leader, fast, slow] = cluster.roles();
    cluster.put(leader, 1).unwrap();
    // One follower confirms a read, and the other's reply is still in flight four seconds later.
    cluster.sim.delay(slow, leader, secs(4));
    let arrives_at = cluster.sim.now() + secs(4);
    assert_eq!(cluster.get(leader), Ok(Some(1)));
    cluster.run(ms(1));
    cluster.isolate(leader, true);
    cluster.pause(leader, true);
    cluster.wait_for_successor(leader);
    cluster.put(fast, 2).unwrap();
    assert!(cluster.sim.now() < arrives_at - ms(50));
    cluster.sim.run_to(arrives_at - ms(50));
    cluster.pause(leader, false);
    let values = cluster.values(leader);
    let mut read = Task::start(async move { values.get(KEY).await });
    cluster.run(ms(100));
    assert_eq!(cluster.voter(leader).role, Role::Leader);
    assert_eq!(read.poll(), Poll::Pending, "the deposed leader answered a read");
    cluster.sim.mend();
    assert_eq!(cluster.sim.block_on(read.0).unwrap().unwrap().value, 2);
}

#[test]
pub(crate) fn lock_is_not_passed_on_while_its_writes_are_stale_in_a_leased_cache() {
    let mut cluster = Cluster::new(3, 3);
    let (guard, waiter) = (cluster.acquire(3, secs(10)), cluster.queue(4, secs(10)));
    let reader = isolated_reader(&mut cluster, 5);
    // The holder does not wait for the reply, so only the grant can reveal the write.
    let _write = cluster.submit(3, put(Expiry::Never));
    cluster.run(ms(20));
    drop(guard);
    let _guard = cluster.sim.block_on(waiter.0).unwrap();
    assert_ne!(cluster.read(&reader), Ok(Some(1)), "a leased read is stale");
}

#[test]
pub(crate) fn new_leader_waits_for_read_leases_of_its_predecessor() {
    let mut cluster = Cluster::new(3, 2);
    let leader = cluster.leader();
    let reader = isolated_reader(&mut cluster, 3);
    // A handover is the only change of the leader that is faster than a lease.
    cluster.sim.leave(cluster.peer(leader));
    cluster.wait_for_successor(leader);
    cluster.put(4, 2).unwrap();
    assert_ne!(cluster.read(&reader), Ok(Some(1)), "a leased read is stale");
}

#[test]
fn leader_with_slower_clock_does_not_revive_expired_value() {
    let mut cluster = Cluster::new(3, 1);
    let hosts = cluster.roles();
    for (host, ppm) in hosts.into_iter().zip([83_000, -83_000, -83_000]) {
        cluster.sim.drift(cluster.peer(host), ppm);
    }
    cluster.call(3, put(Expiry::AfterMs(20_000))).unwrap();
    cluster.run(secs(18));
    assert_eq!(cluster.get(3), Ok(Some(2)));
    cluster.wait("the value expires", |it| it.get(3) == Ok(None));
    // On the successor's clock, the value has three more seconds.
    cluster.sim.leave(cluster.peer(hosts[0]));
    cluster.wait_for_successor(hosts[0]);
    assert_eq!(cluster.get(3), Ok(None));
}
