//! Many simultaneous failures, and the network faults that resemble them.
//!
//! `--nocapture` prints the results with and without roll calls.

use std::time::Duration;

use super::mesh::{Mesh, ProcessState, secs};
use crate::member::MemberEvent;

#[derive(Clone, Copy, Debug)]
enum Detector {
    RollCalls,
    /// Probes only one member at a time.
    Sequential,
    /// Has the injected bug.
    Trusting,
}

fn set_detector(mesh: &mut Mesh, peer: usize, detector: Detector) {
    let roll_calls = &mut mesh.peers[peer].machine.roll_calls;
    match detector {
        Detector::RollCalls => {}
        Detector::Sequential => roll_calls.paused_until = mesh.now + secs(1_000_000),
        Detector::Trusting => roll_calls.trusts_own_link = true,
    }
}

/// Creates a mesh whose peers know each other from the start, which is cheaper than joining.
fn mesh(peers: usize, seed: u64, detector: Detector) -> Mesh {
    let mut mesh = Mesh::new(seed);
    for peer in 0..peers {
        mesh.start(&format!("web-{seed}-{peer}"), 1_000 + peer, 100);
        set_detector(&mut mesh, peer, detector);
    }
    let all: Vec<_> = mesh.peers.iter().map(|peer| peer.machine.identity().clone()).collect();
    for peer in 0..peers {
        mesh.with(peer, |machine, now| machine.learn(now, all.clone()));
        mesh.run(Duration::from_millis(4));
    }
    mesh.run(Duration::from_millis(600 + 137 * (seed % 4)));
    mesh
}

/// Returns how often any peer has declared down one of the peers from index `first` on.
fn verdicts(mesh: &Mesh, first: usize) -> usize {
    let events = mesh.peers.iter().flat_map(|peer| &peer.events);
    let is_counted = |port: u16| usize::from(port) >= 1_000 + first;
    events
        .filter(|(_, it)| matches!(it, MemberEvent::Down(id) if is_counted(id.addr.port())))
        .count()
}

/// Ends the first `failures` peers, and returns the time until all survivors agree.
fn recovery_time(mut mesh: Mesh, failures: usize) -> Duration {
    mesh.peers[..failures].iter_mut().for_each(|peer| peer.state = ProcessState::Dead);
    let time = mesh.run_until(secs(600), Mesh::converged).expect("failures should be detected");
    assert_eq!(verdicts(&mesh, failures), 0, "a survivor was declared down");
    time
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn mass_failure_is_detected_within_eight_seconds() {
    for (failures, peers) in [(8, 10), (15, 30), (24, 30), (97, 100)] {
        let time = |seed| {
            let mut mesh = mesh(peers, seed, Detector::RollCalls);
            mesh.loss_permille = if seed % 2 == 0 { 0 } else { 20 };
            recovery_time(mesh, failures)
        };
        let mut times: Vec<_> = (0..9).map(time).collect();
        times.sort_unstable();
        let sequential = recovery_time(mesh(peers, 0, Detector::Sequential), failures);
        let (median, slowest) = (times[4], times[8]);
        println!("{failures} of {peers}: {median:?}, at most {slowest:?}; without: {sequential:?}");
        assert!(slowest < secs(8), "{failures} of {peers}: {times:?}");
        assert!(failures < 24 || sequential > secs(8));
    }
}

#[test]
fn mass_failure_beyond_one_round_of_pings_is_detected_in_batches() {
    let time = recovery_time(mesh(200, 0, Detector::RollCalls), 196);
    assert!(time < secs(12), "{time:?}");
}

#[test]
fn mass_failure_that_takes_three_seconds_is_detected_as_fast() {
    let mut mesh = mesh(64, 0, Detector::RollCalls);
    for peer in 0..60 {
        mesh.run(Duration::from_millis(50));
        mesh.peers[peer].state = ProcessState::Dead;
    }
    let time = recovery_time(mesh, 60);
    assert!(time < secs(8), "{time:?}");
}

#[test]
fn peers_without_roll_calls_answer_them_and_learn_the_result() {
    let mut mesh = mesh(100, 0, Detector::RollCalls);
    (98..100).for_each(|peer| set_detector(&mut mesh, peer, Detector::Sequential));
    let time = recovery_time(mesh, 97);
    assert!(time < secs(8), "{time:?}");
}

#[test]
fn isolated_peer_does_not_take_its_outage_for_a_mass_failure() {
    let verdicts = |detector| {
        let mut mesh = mesh(30, 0, detector);
        mesh.peers[0].group = 1;
        mesh.run(secs(20));
        verdicts(&mesh, 1)
    };
    assert_eq!(verdicts(Detector::RollCalls), verdicts(Detector::Sequential));
    assert_eq!(verdicts(Detector::Trusting), 29);
}

#[test]
fn minority_that_declared_the_others_down_rejoins_them() {
    for outage in [4, 7, 15] {
        let [with, without] = [Detector::RollCalls, Detector::Sequential].map(|detector| {
            let mut mesh = mesh(30, 0, detector);
            mesh.peers[..3].iter_mut().for_each(|peer| peer.group = 1);
            mesh.run(secs(outage));
            mesh.peers[..3].iter_mut().for_each(|peer| peer.group = 0);
            (mesh.run_until(secs(60), Mesh::converged).expect("should heal"), verdicts(&mesh, 3))
        });
        println!("time to heal and verdicts after {outage} s: {with:?}; without: {without:?}");
        assert!(with.0 < without.0 + secs(1));
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn roll_calls_add_no_false_verdicts_under_packet_loss() {
    for (loss, bad_link) in [(200, 0), (400, 0), (600, 0), (0, 600), (0, 800), (0, 900)] {
        let [with, without] = [Detector::RollCalls, Detector::Sequential].map(|detector| {
            let run = |seed| {
                let mut mesh = mesh(16, seed, detector);
                (mesh.loss_permille, mesh.bad_link) =
                    (loss, (bad_link > 0).then_some((0, bad_link)));
                // Ends before foca first uses the probe number of roll calls.
                mesh.run(secs(100));
                verdicts(&mesh, usize::from(bad_link > 0))
            };
            (0..5).map(run).sum::<usize>()
        });
        println!("loss {loss}, on one link {bad_link}: {with} false verdicts; without: {without}");
        assert!(with <= without);
    }
}
