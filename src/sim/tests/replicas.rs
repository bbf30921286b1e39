//! Acknowledgements, size limits, transfers and traffic of replicated namespaces.

use std::time::Duration;

use futures_util::future::join;
use weft_proto::rng::mix;

use super::replicated::{finish, finish_all, replicated_mesh, set, write};
use crate::ops::AckError;
use crate::replicated::ReplicatedError;
use crate::sim::{PeerAt, Sim};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: usize = 64 << 20;

fn incompressible(seed: u64, bytes: u64) -> Vec<u8> {
    (0..bytes / 8).flat_map(|index| mix(seed << 32 | index).to_le_bytes()).collect()
}

/// Invalidates a key and waits for one acknowledgement. Returns the awaited sequence number.
fn invalidate_acked(sim: &mut Sim, peer: PeerAt) -> Result<u64, AckError> {
    let users = sim.cache::<u32>(peer, "users");
    let acked = users.invalidate("ann").acked(1).timeout(SECOND / 2);
    finish(sim, peer, acked.into_future()).map(|acks| acks.seq)
}

fn head(sim: &Sim, peer: PeerAt) -> u64 {
    sim.node(peer).records_issued()
}

#[test]
fn ack_after_a_fragmented_write_is_not_given_by_a_stopped_peer() {
    let (mut sim, [a, b], replicas) = replicated_mesh(["a", "b"]);
    write(&mut sim, a, replicas[0].set("large", &vec![7; 1_000_000])).unwrap();
    assert_eq!(invalidate_acked(&mut sim, a).ok(), Some(head(&sim, a)));
    sim.pause(b, true);
    assert!(matches!(invalidate_acked(&mut sim, a), Err(AckError::Unconfirmed { .. })));
}

#[test]
fn ack_covers_a_fragmented_write_that_is_still_queued() {
    let (mut sim, [a, _], replicas) = replicated_mesh(["a", "b"]);
    let large = replicas[0].set("large", &incompressible(1, 1_000_000)).into_future();
    let both = join(large, sim.acked(a, 1).into_future());
    let (written, acks) = finish(&mut sim, a, both);
    written.unwrap();
    assert_eq!(acks.unwrap().seq, head(&sim, a));
}

#[test]
fn ack_succeeds_after_retried_and_refused_writes() {
    let (mut sim, [a, _], replicas) = replicated_mesh(["a", "b"]);
    let update = || replicas[0].update("ann", |_| Some(vec![1]));
    let (first, second) = finish_all(&mut sim, [a], join(update(), update()));
    first.and(second).unwrap();
    let refused = write(&mut sim, a, replicas[0].set("ann", &vec![1]).acked(5));
    assert!(matches!(refused, Err(ReplicatedError::TooFewHolders { .. })));
    assert_eq!(invalidate_acked(&mut sim, a).ok(), Some(head(&sim, a)));
}

#[test]
fn size_limit_counts_neither_replaced_nor_expired_values() {
    let mut sim = Sim::new(1);
    let a = sim.start("a");
    let replica = sim.replicated(a, "carts", 11_210);
    sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
    let mut put =
        |key: u8, bytes| write(&mut sim, a, replica.set([key], &vec![0; bytes]).ttl(SECOND));
    (0..10).for_each(|key| put(key, 1_000).unwrap());
    assert!(matches!(put(10, 1), Err(ReplicatedError::Full { .. })));
    assert!(matches!(put(0, 1_001), Err(ReplicatedError::Full { .. })));
    put(0, 1_000).unwrap();
    put(0, 10).unwrap();
    sim.run_for(SECOND);
    write(&mut sim, a, replica.set("large", &vec![0; 11_000])).unwrap();
}

#[test]
fn joiner_synchronises_while_a_large_value_is_rewritten() {
    let (mut sim, [a], replicas) = replicated_mesh(["a"]);
    sim.links_mut().delay = SECOND / 40;
    write(&mut sim, a, replicas[0].set("large", &vec![0; 1_000_000])).unwrap();
    let b = sim.start("b");
    let joiner = sim.replicated(b, "carts", LIMIT);
    for version in 1..30 {
        write(&mut sim, a, replicas[0].set("large", &vec![version; 1_000_000])).unwrap();
        sim.run_for(SECOND / 3);
        if joiner.state().is_whole {
            return assert!(joiner.get("large").unwrap().is_some());
        }
    }
    panic!("the joiner never synchronised");
}

#[test]
fn watchers_are_notified_when_a_restored_replica_changes_values() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut sim, [old], replicas) = replicated_mesh(["old"]);
    set(&mut sim, old, &replicas[0], "ann", "1");
    finish(&mut sim, old, replicas[0].snapshot()).unwrap().write_to(&path).unwrap();

    let (mut sim, [a, b], replicas) = replicated_mesh(["a", "b"]);
    for key in 0..300 {
        set(&mut sim, b, &replicas[1], &key.to_string(), "1");
        sim.run_for(SECOND / 10);
    }
    assert_eq!(sim.processes[a.0].repairs, 0, "records announce ordinary writes");
    let restored = sim.start("restored");
    let _restored = sim.replicated_from(restored, "carts", LIMIT, &path).unwrap();
    sim.run_until("restored value is replicated", 30 * SECOND, |_| replicas[0].len() == 301);
    sim.run_for(SECOND);
    assert_eq!(sim.processes[a.0].repairs, 1);
}

#[test]
fn expiring_values_do_not_cause_static_values_to_be_sent() {
    let packets = |values: u64| {
        let (mut sim, [a], replicas) = replicated_mesh(["a"]);
        // The timers of the two replicas are out of phase.
        sim.run_for(SECOND * 15 / 2);
        let b = sim.start("b");
        let other = sim.replicated(b, "carts", LIMIT);
        sim.run_until("replica synchronises", 30 * SECOND, |_| other.state().is_whole);
        sim.links_mut().delay = SECOND / 100;
        let mut set_all = |writes: Vec<_>| {
            for chunk in writes.chunks(500) {
                let write = |(key, bytes, ttl): &(u64, u64, Duration)| {
                    let value = incompressible(*key, *bytes);
                    replicas[0].set(key.to_be_bytes(), &value).ttl(*ttl).into_future()
                };
                let all = futures_util::future::try_join_all(chunk.iter().map(write));
                finish(&mut sim, a, all).unwrap();
            }
        };
        set_all((0..values).map(|key| (key, 1_000, 3_600 * SECOND)).collect());
        set_all(
            (0..4_000)
                .map(|index| (1 << 20 | index, 8, SECOND * index as u32 / 200 + 5 * SECOND))
                .collect(),
        );
        sim.run_for(5 * SECOND);
        let before = sim.totals().packets;
        sim.run_for(20 * SECOND);
        sim.totals().packets - before
    };
    let (small, large) = (packets(1_000), packets(10_000));
    assert!(large < small * 5 / 4, "{small} packets with 1,000 values, {large} with 10,000");
}
