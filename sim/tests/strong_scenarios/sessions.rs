//! Retries and cancellations, which sessions make safe.

use weft::strong::raw::{Bytes, Command, Expiry, Key, Op, OpResult, Reply, Request, Txn};

use crate::cluster::{Cluster, KEY, Task, ms, secs};

/// Runs a call whose command is committed, but whose leader dies before its reply gets through.
fn lose_reply<T>(cluster: &mut Cluster, host: usize, call: impl Future<Output = T> + 'static) -> T {
    let leader = cluster.leader();
    let revision = cluster.voter(leader).usage.revision;
    cluster.sim.cut(leader, host, true);
    let task = Task::start(call);
    cluster.run(ms(200));
    assert_eq!(cluster.voter(leader).usage.revision, revision + 1);
    cluster.crash(leader);
    cluster.sim.block_on(task.0)
}

/// Returns a transaction that writes `tag` to a key of its own, and reads it back.
fn tagged(tag: u32) -> Request {
    let key = Key::new("tags", &tag.to_le_bytes()).expect("a valid key");
    let then = vec![Op::Put(key.clone(), tag.to_string().into(), Expiry::Never), Op::Get(key)];
    Request::Command(Command::Txn(Txn { then, ..Txn::default() }))
}

#[test]
fn retried_acquire_counts_once() {
    let mut cluster = Cluster::new(3, 2);
    cluster.put(3, 0).unwrap();
    let lock = cluster.client(3).lock(KEY);
    let guard = lose_reply(&mut cluster, 3, lock.acquire()).unwrap();
    assert_eq!(cluster.status(4).usage.lock_requests, 1);
    cluster.sim.block_on(guard.release()).unwrap();
    assert_eq!(cluster.holder(4), None);
}

#[test]
pub(crate) fn retried_increment_is_executed_once_and_the_next_builds_on_it() {
    let mut cluster = Cluster::new(3, 1);
    let (values, first) = (cluster.values(3), cluster.put(3, 0).unwrap());
    let retried = values.clone();
    let increment = async move { retried.compare_and_swap(KEY, first, &1).await };
    let second = lose_reply(&mut cluster, 3, increment);
    assert_eq!(second, Ok(first + 1), "the retry must repeat the first result");
    assert_eq!(cluster.sim.block_on(values.compare_and_swap(KEY, first + 1, &2)), Ok(first + 2));
}

#[test]
fn replies_are_not_crossed_when_leaders_die() {
    let mut cluster = Cluster::new(3, 2);
    cluster.sim.links_mut().doubled = 0.2;
    for round in 0..3 {
        let (leader, mut calls) = (cluster.leader(), Vec::new());
        for tag in round * 40..(round + 1) * 40 {
            calls.push((tag, cluster.submit(3 + tag as usize % 2, tagged(tag))));
            cluster.run(ms(1) / 4);
            if tag % 40 == 30 {
                cluster.crash(leader);
            }
        }
        for (tag, call) in calls {
            let Ok(Reply::Txn(result)) = cluster.sim.block_on(call) else { panic!("{tag} failed") };
            let OpResult::Value(Some(value)) = &result.results[1] else { panic!("{result:?}") };
            assert_eq!(value.bytes, Bytes::from(tag.to_string()));
        }
        cluster.start(leader);
        cluster.wait_until_healthy();
    }
    assert_eq!(cluster.status(3).usage.keys, 120);
}

#[test]
pub(crate) fn cancelled_acquire_that_arrives_late_is_not_executed() {
    let mut cluster = Cluster::new(3, 2);
    cluster.put(3, 0).unwrap();
    cluster.run(ms(100));
    let first = cluster.leader();
    let arrives_at = cluster.sim.now() + secs(25);
    cluster.sim.delay(3, first, secs(25));
    // The earlier command is still awaited at the cancellation, so the session's floor stays below
    // the acquisition. Its timeout outlasts the delay, so that it does not lapse.
    let earlier = cluster.client(3).call(tagged(0), secs(60));
    cluster.run(ms(1));
    let acquisition = cluster.queue(3, secs(60));
    cluster.sim.cut(3, first, true);
    drop(acquisition);
    // Its retries go to another leader, and the original reaches the first one in a later term.
    let depose = |cluster: &mut Cluster| {
        let leader = cluster.leader();
        cluster.sim.disk_mut(leader).is_stalled = true;
        let _write = cluster.submit(leader, tagged(1));
        cluster.wait_for_successor(leader);
        cluster.sim.disk_mut(leader).is_stalled = false;
        cluster.run(ms(300));
    };
    depose(&mut cluster);
    cluster.sim.block_on(earlier).unwrap();
    while cluster.leader() != first {
        depose(&mut cluster);
    }
    assert!(cluster.sim.now() < arrives_at - secs(1));
    cluster.sim.run_to(arrives_at - ms(100));
    let applied = cluster.voter(first).applied;
    cluster.run(ms(500));
    assert!(cluster.voter(first).applied >= applied + 2, "the delayed commands must reach the log");
    assert_eq!(cluster.holder(4), None, "a cancelled request holds the lock");
}
