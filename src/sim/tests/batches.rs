//! Batch writes to replicated namespaces.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use weft_proto::rng::mix;

use super::replicated::{finish, get, replicated_mesh, write};
use crate::bugs::Bug;
use crate::mesh::Mesh;
use crate::replicated::{Replicated, ReplicatedError, ReplicatedWrite};
use crate::sim::Sim;
use crate::types::Raw;

const SECOND: Duration = Duration::from_secs(1);

/// Returns `count` entries with incompressible values of `len` bytes.
fn entries(batch: u64, count: u64, len: u64) -> impl Iterator<Item = (String, Vec<u8>)> {
    (0..count).map(move |index| {
        let seed = mix(batch << 32 | index);
        let value = (0..len / 8).flat_map(|word| mix(seed ^ word).to_le_bytes());
        (format!("{batch}/{index}"), value.collect())
    })
}

fn has_all(
    replica: &Replicated<Vec<u8>>,
    mut all: impl Iterator<Item = (String, Vec<u8>)>,
) -> bool {
    all.all(|(key, value)| replica.get(key).ok() == Some(Some(value)))
}

#[test]
fn batch_larger_than_send_window_replicates_without_repair() {
    let (mut sim, [a, b], replicas) = replicated_mesh(["a", "b"]);
    write(&mut sim, a, replicas[0].set_many(entries(0, 4_000, 1_000)).acked(1)).unwrap();
    assert!(replicas.iter().all(|replica| has_all(replica, entries(0, 4_000, 1_000))));
    assert_eq!(sim.node(b).stats().pulls_sent, 0);
}

#[test]
fn batch_applies_ttl_and_tags_and_last_duplicate_wins() {
    let (mut sim, [a, b], replicas) = replicated_mesh(["a", "b"]);
    write(&mut sim, a, replicas[0].set("x", &b"old".to_vec()).acked(1)).unwrap();
    assert_eq!(get(&replicas[1], "x").unwrap(), "old");
    let batch = [("x", "1"), ("y", "2"), ("x", "3"), ("z", "4")].map(|(k, v)| (k, Vec::from(v)));
    write(&mut sim, a, replicas[0].set_many(batch).ttl(10 * SECOND).tag("t").acked(1)).unwrap();
    write(&mut sim, b, replicas[1].delete_many(["y", "missing"]).acked(1)).unwrap();
    for replica in &replicas {
        let values = ["x", "y", "z"].map(|key| get(replica, key));
        assert_eq!(values, [Some("3".into()), None, Some("4".into())]);
        assert_eq!(replica.meta("z").unwrap().unwrap().tags, [b"t"]);
        assert_eq!(replica.state().ignored, 0);
    }
    sim.run_for(11 * SECOND);
    assert!(replicas.iter().all(|replica| get(replica, "x").is_none()));
}

#[test]
fn batch_that_exceeds_size_limit_writes_nothing() {
    let mut sim = Sim::new(1);
    let a = sim.start("a");
    let replica = sim.replicated(a, "carts", 11_500);
    sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
    let refused = write(&mut sim, a, replica.set_many(entries(0, 11, 1_000)));
    assert!(matches!(refused, Err(ReplicatedError::Full { .. })));
    let refused = write(&mut sim, a, replica.set_many(entries(0, 2, 8)).acked(1));
    assert!(matches!(refused, Err(ReplicatedError::TooFewHolders { .. })));
    assert_eq!((replica.len(), sim.node(a).records_issued()), (0, 0));
    for _ in 0..2 {
        write(&mut sim, a, replica.set_many(entries(0, 10, 1_000))).unwrap();
    }
    assert_eq!(replica.len(), 10);
}

#[test]
fn mesh_ack_and_later_write_wait_for_a_partly_published_batch() {
    let (mut sim, [a, b], replicas) = replicated_mesh(["a", "b"]);
    sim.pause(b, true);
    let mut batch = replicas[0].set_many(entries(0, 4_000, 1_000)).into_future();
    assert!((&mut batch).now_or_never().is_none());
    sim.wake(a);
    sim.run_for(Duration::from_millis(5));
    assert!((1..4_000).contains(&sim.node(a).records_issued()), "the window should be full");

    let mut acked = sim.acked(a, 1).into_future();
    assert!((&mut acked).now_or_never().is_none());
    sim.wake(a);
    sim.run_for(Duration::from_millis(1));
    sim.pause(b, false);
    let later = replicas[0].set("0/3999", &b"later".to_vec()).into_future();
    let (acks, (batch, later)) = finish(&mut sim, a, join(acked, join(batch, later)));
    batch.and(later).unwrap();
    assert!(acks.unwrap().seq >= 4_000);
    assert_eq!(get(&replicas[0], "0/3999").unwrap(), "later");
    assert_eq!(replicas[0].state().ignored, 0);
}

#[test]
fn leaving_peer_publishes_its_whole_batch() {
    let (mut sim, [a, _], replicas) = replicated_mesh(["a", "b"]);
    let mut batch = replicas[0].set_many(entries(0, 4_000, 1_000)).into_future();
    assert!((&mut batch).now_or_never().is_none());
    sim.leave(a);
    sim.run_for(5 * SECOND);
    assert!(has_all(&replicas[1], entries(0, 4_000, 1_000)));
}

/// Writes batches over a lossy link. Returns how many were acknowledged before they had arrived.
fn premature_acks(has_bug: bool) -> usize {
    let mut sim = Sim::new(1);
    let [a, b] = ["a", "b"].map(|name| sim.start(name));
    sim.processes[a.0].station.peer.services.replicas.bugs.add(Bug::AcksCoverLastRecord, has_bug);
    let replicas = [a, b].map(|peer| sim.replicated(peer, "carts", 64 << 20));
    let is_ready =
        |replica: &Replicated<_>| replica.state().is_whole && replica.state().holders == 1;
    sim.run_until("replicas synchronise", 30 * SECOND, |_| replicas.iter().all(is_ready));
    sim.links_mut().loss = 0.1;
    let is_premature = |&batch: &u64| {
        write(&mut sim, a, replicas[0].set_many(entries(batch, 300, 104)).acked(1))
            .expect("batch is acknowledged");
        !has_all(&replicas[1], entries(batch, 300, 104))
    };
    (0..20).filter(is_premature).count()
}

#[test]
fn acknowledgement_covers_every_record_of_a_batch() {
    assert_eq!(premature_acks(false), 0);
    assert!(premature_acks(true) > 0, "the injected bug should be detected");
}

#[tokio::test]
async fn standalone_batch_is_admitted_whole_and_invalid_batches_are_rejected() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let replica =
        mesh.replicated::<Vec<u8>>("carts", Raw).limit_bytes(100_000).open().await.unwrap();
    replica.set_many(entries(0, 10, 8)).await.unwrap();
    assert!(has_all(&replica, entries(0, 10, 8)));
    replica.set_many(entries(0, 10, 16)).await.unwrap();
    replica.set_many(entries(0, 0, 8)).await.unwrap();

    let error = replica.set_many(entries(1, 100, 1_000)).await.unwrap_err();
    assert!(matches!(error, ReplicatedError::Full { .. }));
    for (count, len) in [(16_385, 8), (100, 50_000)] {
        let error = replica.set_many(entries(1, count, len)).await.unwrap_err();
        assert!(matches!(error, ReplicatedError::BatchTooLarge { .. }));
    }
    let error = replica.set_many(entries(1, 2, 8).chain(entries(2, 1, 65_000))).await.unwrap_err();
    assert!(matches!(error, ReplicatedError::BatchEntryTooLong { index: 2, .. }));
    let error = replica.delete_many([b"0/0".to_vec(), vec![0; 60_000]]).await.unwrap_err();
    assert!(matches!(error, ReplicatedError::KeyLength { .. }));
    assert!(replica.len() == 10 && has_all(&replica, entries(0, 10, 16)));

    let merged =
        mesh.replicated::<Vec<u8>>("maxima", Raw).join("max", Ord::max).open().await.unwrap();
    let error = merged.set_many(entries(0, 1, 8)).await.unwrap_err();
    assert!(matches!(error, ReplicatedError::BatchMerged));
}

/// Polls a write once, which queues it.
fn queued(write: ReplicatedWrite<'_>) -> impl Future<Output = Result<(), ReplicatedError>> {
    let mut future = write.into_future();
    assert!((&mut future).now_or_never().is_none());
    future
}

#[test]
fn concurrent_writes_keep_their_order_around_a_batch() {
    let (mut sim, [a, _], replicas) = replicated_mesh(["a", "b"]);
    let set = |(key, value): (String, Vec<u8>)| queued(replicas[0].set(key, &value));
    let mut writes = Vec::from_iter(entries(0, 1_000, 96).map(set));
    writes.push(queued(replicas[0].set_many(entries(0, 1_000, 8))));
    writes.extend(entries(0, 500, 16).map(set));
    assert!(finish(&mut sim, a, join_all(writes)).iter().all(Result::is_ok));
    let expected = || entries(0, 500, 16).chain(entries(0, 1_000, 8).skip(500));
    assert!(has_all(&replicas[0], expected()));
    sim.run_for(SECOND);
    assert!(has_all(&replicas[1], expected()));
}

#[test]
fn concurrent_writes_are_withdrawn_and_refused_separately() {
    // Each of three writes either fits, is too large, or is dropped.
    for fates in (0..27).map(|case| [case % 3, case / 3 % 3, case / 9]) {
        let mut sim = Sim::new(1);
        let a = sim.start("a");
        let replica = sim.replicated(a, "carts", 1_000);
        sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
        let set = |(key, fate): (u8, usize)| {
            (fate, queued(replica.set([key], &vec![0; fate % 2 * 1_000])))
        };
        let mut writes = Vec::from_iter((0..).zip(fates).map(set));
        writes.retain(|&(fate, _)| fate < 2);
        for (fate, write) in writes {
            let outcome = (fate, finish(&mut sim, a, write));
            assert!(matches!(outcome, (0, Ok(())) | (1, Err(ReplicatedError::Full { .. }))));
        }
        sim.run_for(SECOND);
        let stored = [0, 1, 2].map(|key| replica.get([key]).unwrap().is_some());
        assert_eq!(stored, fates.map(|fate| fate == 0));
    }
}
