//! Checkpoints that are taken during writes and repairs, and saved later.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::path::Path;
use std::task::Waker;
use std::time::Duration;

use futures_util::FutureExt as _;
use tempfile::NamedTempFile;

use super::replicated::{finish, replicated_mesh, set, write};
use super::restarts::options;
use crate::bugs::Bug;
use crate::extension::{SetOptions, WriteBatch};
use crate::replicated::{Checkpoint, ReplicatedError};
use crate::sim::{Draw, PeerAt, Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: usize = 64 << 20;

fn checkpoint(sim: &mut Sim, peer: PeerAt) -> Result<Checkpoint, ReplicatedError> {
    let mesh = sim.processes[peer.0].mesh.clone();
    finish(sim, peer, mesh.checkpoint(&["carts"])).remove(0)
}

/// Returns the first byte of each value in a file.
fn restore(path: &Path) -> Vec<u8> {
    let mut sim = Sim::new(2);
    let peer = sim.start("reader");
    let replica = sim.replicated_from(peer, "carts", LIMIT, path).unwrap();
    sim.run_until("the replica opens", 30 * SECOND, |_| replica.state().is_whole);
    let mut values = Vec::from_iter(replica.scan("").map(|(_, value)| value.unwrap()[0]));
    values.sort_unstable();
    values
}

fn saved(checkpoint: Checkpoint) -> Vec<u8> {
    let file = NamedTempFile::new().unwrap();
    checkpoint.write_to(file.path()).unwrap();
    restore(file.path())
}

fn inject(sim: &mut Sim, peer: PeerAt, bug: Option<Bug>) {
    bug.into_iter()
        .for_each(|it| sim.processes[peer.0].station.peer.services.replicas.bugs.add(it, true));
}

/// Returns values that begin with `generation`, and that do not fit in the send window together.
fn generation(generation: u8) -> Vec<([u8; 1], Vec<u8>)> {
    let mut rng = Draw::new(generation.into());
    let mut noise = || Vec::from_iter((0..1_900).map(|_| rng.bits().to_le_bytes())).concat();
    (0..=255).map(|key| ([key], [vec![generation], noise()].concat())).collect()
}

#[test]
fn checkpoint_waits_for_the_end_of_a_local_batch() {
    for (is_extension, bug) in [
        (false, None),
        (true, None),
        (false, Some(Bug::CutsInBatch)),
        (true, Some(Bug::CutsInBatch)),
    ] {
        let (mut sim, [a, _], [carts, _other]) = replicated_mesh(["a", "b"]);
        inject(&mut sim, a, bug);
        let mut extension = sim.extension(a, "writer", Waker::noop().clone());
        let mut writes = Vec::new();
        if is_extension {
            let (namespace, mut batch) = (extension.follow(&carts), WriteBatch::default());
            for (key, value) in generation(1) {
                batch.set(namespace, &key, &value, SetOptions::default()).unwrap();
            }
            batch.end_group();
            extension.write(batch);
        } else {
            writes.extend([1, 2].map(|it| Box::pin(carts.set_many(generation(it)).into_future())));
            assert!(writes.iter_mut().all(|write| write.now_or_never().is_none()));
        }
        sim.wake(a);
        while carts.is_empty() {
            sim.step();
        }
        let checkpoint = checkpoint(&mut sim, a).unwrap();
        writes.into_iter().for_each(|write| finish(&mut sim, a, write).unwrap());
        assert_eq!(saved(checkpoint) == [1; 256], bug.is_none(), "{is_extension}");
    }
}

#[test]
fn checkpoint_waits_for_a_group_that_has_ended_in_only_one_namespace() {
    let (mut sim, [a, b], carts) = replicated_mesh(["a", "b"]);
    let orders = [a, b].map(|peer| sim.replicated(peer, "orders", LIMIT));
    let mut extension = sim.extension(a, "writer", Waker::noop().clone());
    let [first, second] = [&carts[0], &orders[0]].map(|replica| extension.follow(replica));
    sim.run_for(5 * SECOND);
    // With their markers, these are one record more than the writer publishes in an iteration.
    let mut batch = WriteBatch::default();
    for key in 0..4_093_u16 {
        let namespace = if key == 0 { second } else { first };
        batch.set(namespace, &key.to_le_bytes(), &[1], SetOptions::default()).unwrap();
    }
    batch.end_group();
    extension.write(batch);
    sim.wake(a);
    while carts[0].len() < 4_092 {
        sim.step();
    }
    sim.pause(a, true);
    let mesh = sim.processes[b.0].mesh.clone();
    sim.run_for(SECOND / 10);
    assert_eq!([carts[1].len(), orders[1].len()], [4_092, 0]);
    let mut request = Box::pin(mesh.checkpoint(&["carts", "orders"]));
    assert!(request.as_mut().now_or_never().is_none());
    sim.wake(b);
    sim.run_for(SECOND / 10);
    sim.pause(a, false);
    let (checkpoint, file) =
        (finish(&mut sim, b, request).remove(1), NamedTempFile::new().unwrap());
    assert_eq!(checkpoint.unwrap().write_to(file.path()).unwrap(), 1);
}

#[test]
fn checkpoint_waits_for_the_end_of_a_repair() {
    for bug in [None, Some(Bug::CutsInRepair)] {
        let (mut sim, log_age) = (Sim::new(1), Some(2 * SECOND));
        let [a, b] = [0, 1].map(|host| sim.start_with(StartOptions { log_age, ..options(host) }));
        let [source, carts] = [a, b].map(|peer| sim.replicated(peer, "carts", LIMIT));
        sim.run_for(10 * SECOND);
        inject(&mut sim, b, bug);
        let values = |generation| (0..=255_u8).map(move |key| ([key], vec![generation; 4_000]));
        write(&mut sim, a, source.set_many(values(1))).unwrap();
        sim.run_for(SECOND);
        sim.split(&[0], &[1], true);
        sim.run_for(30 * SECOND);
        write(&mut sim, a, source.set_many(values(2).map(|([key], value)| ([key, 0], value))))
            .unwrap();
        // Until the records have left the repair log.
        sim.run_for(20 * SECOND);
        sim.mend();
        while carts.len() == 256 {
            sim.step();
        }
        assert_eq!(saved(checkpoint(&mut sim, b).unwrap()).len() == 512, bug.is_none());
    }
}

#[test]
fn file_is_right_after_any_mix_of_checkpoints_and_snapshots() {
    let (mut sim, [a], [carts]) = replicated_mesh(["a"]);
    let (file, mut rng) = (NamedTempFile::new().unwrap(), Draw::new(1));
    set(&mut sim, a, &carts, "large", &"~".repeat(66_000));
    let (mut current, mut open) = (BTreeSet::from(*b"~"), None::<(Checkpoint, _)>);
    for _ in 0..150 {
        let key = rng.below(10) as u8;
        let expected = match (rng.below(8), open.is_some()) {
            (0, _) => {
                finish(&mut sim, a, carts.snapshot()).unwrap().write_to(file.path()).unwrap();
                Some(current.clone())
            }
            (1..4, false) => {
                open = Some((checkpoint(&mut sim, a).unwrap(), current.clone()));
                assert!(matches!(checkpoint(&mut sim, a), Err(ReplicatedError::Unavailable(_))));
                None
            }
            (1, true) => open.take().and(None),
            (2..4, true) => open.take().map(|(checkpoint, expected)| {
                checkpoint.write_to(file.path()).unwrap();
                expected
            }),
            _ => {
                let is_new = !current.remove(&key) && current.insert(key);
                let change =
                    if is_new { carts.set([key], &vec![key]) } else { carts.delete([key]) };
                write(&mut sim, a, change).unwrap();
                None
            }
        };
        expected.into_iter().for_each(|it| assert_eq!(restore(file.path()), Vec::from_iter(it)));
    }
}

#[test]
fn checkpoint_works_after_leaving_but_not_after_a_failure() {
    let (mut sim, [a, b], [carts, _other]) = replicated_mesh(["a", "b"]);
    set(&mut sim, a, &carts, "key", "v");
    sim.leave(a);
    sim.run_until("the peer exits", 30 * SECOND, |sim| !sim.is_alive(a));
    assert_eq!(saved(checkpoint(&mut sim, a).unwrap()), b"v");
    sim.crash(b);
    assert!(matches!(checkpoint(&mut sim, b), Err(ReplicatedError::Over)));
}
