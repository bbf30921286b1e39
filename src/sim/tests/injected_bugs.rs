//! Scripted tests for the injected bugs that random runs expose too rarely. Each scenario passes
//! without its bug and fails with it.

use std::slice;
use std::time::Duration;

use super::replicated::{get, set, write};
use crate::replicated::Replicated;
use crate::sim::{Note, PeerAt, Plant, Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);
/// Gives a send window of about ten thousand records.
const SOCKET_BYTES: u32 = 128 * 1024;

/// Runs `script` on a three-peer mesh, without and with `plant`. The script returns whether its
/// invariant held, which must be true only without the bug.
fn finds(plant: Plant, script: impl Fn(&mut Sim, [PeerAt; 3]) -> bool) {
    assert!(plant.is_scripted());
    for plant in [None, Some(plant)] {
        let mut sim = Sim::new(1);
        let options =
            |name| StartOptions { plant, socket_buffer: SOCKET_BYTES, ..StartOptions::new(name) };
        let peers = ["a", "b", "c"].map(|name| sim.start_with(options(name)));
        sim.run_until("membership converges", 10 * SECOND, Sim::agree);
        sim.run_for(3 * SECOND);
        assert_eq!(script(&mut sim, peers), plant.is_none(), "with {plant:?}");
    }
}

/// Opens the namespace and waits until the replica reports being synchronised.
fn open(sim: &mut Sim, at: PeerAt) -> Replicated<Vec<u8>> {
    let held = sim.replicated(at, "carts", 1 << 20);
    while !held.state().is_whole {
        assert!(sim.now() < 60 * SECOND, "timed out waiting for the replica to synchronise");
        sim.step();
    }
    held
}

#[test]
fn no_horizon_passes_a_record_that_waits_in_a_queue() {
    finds(Plant::QueueIgnored, |sim, [a, b, c]| {
        let [writer, reader] = [a, b].map(|at| sim.cache::<u32>(at, "users"));
        reader.reserve("ann").fill(1);
        // Without confirmations from `c`, the send window stays full for a second.
        sim.cut(sim.host(c), sim.host(a), true);
        for key in (0..40_000).map(|number| number.to_string()).chain(["ann".to_owned()]) {
            writer.invalidate(key).try_now().unwrap();
        }
        let issued = Some(sim.clock_at(b));
        sim.run_until("horizon passes the write", 30 * SECOND, |sim| {
            sim.node(b).horizon() > issued
        });
        reader.get("ann").is_none()
    });
}

#[test]
fn a_write_that_comes_again_long_after_its_deletion_sets_nothing() {
    finds(Plant::SeenNotAsked, |sim, [a, b, _]| {
        let [first, second] = [a, b].map(|at| open(sim, at));
        sim.watch();
        set(sim, a, &first, "ann", "1");
        write(sim, a, first.delete("ann")).unwrap();
        sim.run_for(80 * SECOND); // the tombstone expires
        let mut notes = Vec::new();
        sim.take_notes(&mut notes);
        let (_, set) = notes.iter().find_map(Note::records).unwrap();
        let now = sim.time_at(b);
        let peer = &mut sim.processes[b.0].peer;
        peer.holder.applied(&peer.node, slice::from_ref(set), now);
        second.is_empty()
    });
}

#[test]
fn a_new_holder_writes_above_a_clear_by_a_calendar_that_is_ahead() {
    finds(Plant::ClearNotCopied, |sim, [a, b, _]| {
        sim.set_calendar_wrong(a, 3_600 * SECOND, false);
        let first = open(sim, a);
        write(sim, a, first.clear()).unwrap();
        sim.run_for(SECOND);
        let second = open(sim, b);
        set(sim, b, &second, "ann", "1");
        sim.run_for(SECOND);
        get(&first, "ann").is_some()
    });
}

#[test]
fn a_holder_that_says_it_is_whole_has_what_the_others_have() {
    finds(Plant::WholeUnasked, |sim, [a, b, _]| {
        let first = open(sim, a);
        set(sim, a, &first, "ann", "1");
        sim.run_for(SECOND);
        get(&open(sim, b), "ann").is_some()
    });
}
