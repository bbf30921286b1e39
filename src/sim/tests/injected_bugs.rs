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
fn assert_detects(plant: Plant, script: impl Fn(&mut Sim, [PeerAt; 3]) -> bool) {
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
fn open(sim: &mut Sim, peer: PeerAt) -> Replicated<Vec<u8>> {
    let replica = sim.replicated(peer, "carts", 1 << 20);
    while !replica.state().is_whole {
        assert!(sim.now() < 60 * SECOND, "timed out waiting for the replica to synchronise");
        sim.step();
    }
    replica
}

#[test]
fn horizon_does_not_pass_queued_record() {
    assert_detects(Plant::QueueIgnored, |sim, [a, b, c]| {
        let [writer, reader] = [a, b].map(|peer| sim.cache::<u32>(peer, "users"));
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
fn redelivered_write_is_ignored_after_tombstone_expires() {
    assert_detects(Plant::SeenNotAsked, |sim, [a, b, _]| {
        let [first, second] = [a, b].map(|peer| open(sim, peer));
        sim.watch();
        set(sim, a, &first, "ann", "1");
        write(sim, a, first.delete("ann")).unwrap();
        sim.run_for(80 * SECOND); // the tombstone expires
        let mut notes = Vec::new();
        sim.take_notes(&mut notes);
        let (_, set) = notes.iter().find_map(Note::records).unwrap();
        let now = sim.time_at(b);
        let peer = &mut sim.processes[b.0].station.peer;
        peer.services.replicas.apply_remote(&peer.node, slice::from_ref(set), now);
        second.is_empty()
    });
}

#[test]
fn new_replica_write_wins_over_clear_from_future_wall_clock() {
    assert_detects(Plant::ClearNotCopied, |sim, [a, b, c]| {
        sim.set_calendar_wrong(a, 3_600 * SECOND, false);
        // A replica that is alone takes no versions from its clock.
        let _other = open(sim, c);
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
fn synchronised_replica_has_existing_values() {
    assert_detects(Plant::WholeUnasked, |sim, [a, b, _]| {
        let first = open(sim, a);
        set(sim, a, &first, "ann", "1");
        sim.run_for(SECOND);
        get(&open(sim, b), "ann").is_some()
    });
}
