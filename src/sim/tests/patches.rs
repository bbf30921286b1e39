//! Writes that travel as their difference from a stored value.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::task::Waker;
use std::time::Duration;

use super::replicated::{replicated_mesh, write};
use crate::bugs::Bug;
use crate::extension::{SetOptions, WriteBatch};

const STEP: Duration = Duration::from_millis(1);

/// An extension keeps appending to a value, which another replica overwrites just before the first
/// patch arrives. Returns whether both end up with the extension's last value.
fn converges(appends: u8, bug: Option<Bug>) -> bool {
    let (mut sim, [a, b], replicas) = replicated_mesh(["a", "b"]);
    let bugs = &mut sim.processes[b.0].station.peer.services.replicas.bugs;
    bug.into_iter().for_each(|bug| bugs.add(bug, true));
    let replicas = [a, b].map(|peer| sim.replicated(peer, "logs", replicas[0].state().limit));
    sim.run_for(5_000 * STEP);
    let mut extension = sim.extension(a, "writer", Waker::noop().clone());
    let (namespace, mut value) = (extension.follow(&replicas[0]), vec![1; 70_000]);
    write(&mut sim, a, replicas[0].set("k", &value)).unwrap();
    sim.run_for(2_000 * STEP);
    sim.cut(sim.host(b), sim.host(a), true);
    write(&mut sim, b, replicas[1].set("k", &vec![2; 70_000])).unwrap();
    for byte in 0..appends {
        sim.run_for(5 * STEP);
        value.push(byte);
        let mut batch = WriteBatch::default();
        batch.set(namespace, b"k", &value, SetOptions::default()).unwrap();
        batch.derive_from(b"k");
        drop(extension.poll());
        extension.write(batch);
        sim.wake(a);
        sim.run_for(20 * STEP);
        sim.mend();
    }
    sim.run_for(if appends == 1 { 2_000 * STEP } else { STEP });
    replicas.iter().all(|replica| replica.get("k").unwrap().as_ref() == Some(&value))
}

#[test]
fn replica_without_the_base_of_a_patch_copies_the_value() {
    assert!(converges(1, None) && converges(40, None));
    assert!(!converges(1, Some(Bug::PatchesAnyBase)));
}

#[test]
fn patches_wait_for_a_slow_replica() {
    let (mut sim, [a, b], replicas) = replicated_mesh(["a", "b"]);
    let mut extension = sim.extension(a, "writer", Waker::noop().clone());
    let (namespace, mut value) = (extension.follow(&replicas[0]), vec![1; 900_000]);
    write(&mut sim, a, replicas[0].set("k", &value)).unwrap();
    sim.run_for(2_000 * STEP);
    sim.pause(b, true);
    let before = sim.totals().bytes;
    let is_held = (0..100).any(|byte| {
        value.push(byte);
        let mut batch = WriteBatch::default();
        batch.set(namespace, b"k", &value, SetOptions::default()).unwrap();
        batch.derive_from(b"k");
        extension.write(batch);
        sim.wake(a);
        sim.run_for(STEP);
        drop(extension.poll());
        extension.is_writing()
    });
    assert!(is_held && sim.totals().bytes - before < 50_000);
    sim.pause(b, false);
    sim.run_for(1_000 * STEP);
    assert!(replicas[1].get("k").unwrap() == Some(value));
}
