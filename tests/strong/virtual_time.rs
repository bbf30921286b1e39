//! Rules of the service that depend on timing, in the simulator.

use std::time::Duration;

use futures_util::FutureExt as _;
use weft::Raw;
use weft::sim::{PeerAt, Sim};
use weft::strong::{Role, Strong};

use crate::cluster::{NAMES, read};

const SECOND: Duration = Duration::from_secs(1);

fn numbers(sim: &mut Sim, peer: PeerAt) -> Strong<u64> {
    sim.strong_client(peer).strong("numbers", Raw).build().expect("open the namespace")
}

/// Starts three voters on hosts 0 to 2, and writes the number 1 to the key `a`.
fn group() -> (Sim, Strong<u64>) {
    let mut sim = Sim::new(1);
    let voters = NAMES.map(|name| sim.start(name));
    voters.iter().for_each(|&voter| sim.start_voter(voter, &NAMES));
    let numbers = numbers(&mut sim, voters[0]);
    sim.block_on(numbers.put("a", &1)).expect("write a number");
    (sim, numbers)
}

#[test]
fn lone_voter_without_peers_serves_within_three_seconds() {
    let mut sim = Sim::new(1);
    let (voter, started_at) = (sim.start("a"), sim.now());
    sim.start_voter(voter, &["a"]);
    let numbers = numbers(&mut sim, voter);
    sim.block_on(numbers.put("a", &1)).unwrap();
    assert!(sim.now() - started_at < 3 * SECOND);
}

#[test]
fn lone_voter_creates_no_group_while_its_seeds_are_late() {
    let (mut sim, _) = group();
    let newcomer = sim.start("d");
    sim.start_voter(newcomer, &["d"]);
    sim.split(&[0, 1, 2], &[3], true);
    sim.run_for(4 * SECOND);
    sim.mend();
    sim.run_for(9 * SECOND);
    let numbers = numbers(&mut sim, newcomer);
    assert_eq!(sim.block_on(read(&numbers, "a")), Some(1));
    assert_eq!(sim.strong_metrics(newcomer).unwrap().voter.unwrap().role, Role::Standby);
}

#[test]
fn paused_reader_has_no_hits_once_a_write_completes() {
    let (mut sim, writer) = group();
    let peer = sim.start("reader");
    let reader = sim.strong_client(peer).strong::<u64>("numbers", Raw).leased_reads(8);
    let reader = reader.build().unwrap();
    sim.run_for(3 * SECOND);
    assert_eq!(sim.block_on(read(&reader, "a")), Some(1));
    sim.run_for(10 * SECOND);

    // A hit needs neither the service nor the network.
    sim.pause(peer, true);
    assert_eq!(read(&reader, "a").now_or_never(), Some(Some(1)));
    sim.block_on(writer.put("a", &2)).unwrap();
    assert_eq!(read(&reader, "a").now_or_never(), None);
    sim.pause(peer, false);
    assert_eq!(sim.block_on(read(&reader, "a")), Some(2));
}

#[test]
fn leaving_reader_does_not_delay_writes() {
    let (mut sim, writer) = group();
    let peer = sim.start("reader");
    let reader = sim.strong_client(peer).strong::<u64>("numbers", Raw).leased_reads(8);
    let reader = reader.build().unwrap();
    sim.run_for(3 * SECOND);
    assert_eq!(sim.block_on(read(&reader, "a")), Some(1));
    assert_eq!(read(&reader, "a").now_or_never(), Some(Some(1)));
    sim.leave(peer);
    sim.run_for(SECOND / 10);
    let started_at = sim.now();
    sim.block_on(writer.put("a", &2)).unwrap();
    assert!(sim.now() - started_at < SECOND / 10);
}
