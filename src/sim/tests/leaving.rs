//! How long a short-lived peer takes to leave, and what it reports.

use std::time::Duration;

use crate::mesh::LeaveReport;
use crate::sim::{PeerAt, Sim};

const SECOND: Duration = Duration::from_secs(1);

fn servers() -> (Sim, [PeerAt; 2]) {
    let mut sim = Sim::new(1);
    let servers = ["a", "b"].map(|name| sim.start(name));
    sim.run_for(5 * SECOND);
    (sim, servers)
}

fn invalidate_and_leave(sim: &mut Sim, peer: PeerAt) -> LeaveReport {
    sim.cache::<u8>(peer, "users").invalidate("ann").try_now().expect("the queue has room");
    let mesh = sim.mesh(peer);
    sim.block_on(mesh.leave())
}

#[test]
fn short_lived_peer_delivers_and_leaves_within_100_ms() {
    let (mut sim, servers) = servers();
    let caches = servers.map(|server| sim.cache::<u8>(server, "users"));
    for number in 0..20 {
        assert!(caches.iter().all(|cache| cache.reserve("ann").fill(1)));
        let program = sim.start(&format!("program-{number}"));
        let report = invalidate_and_leave(&mut sim, program);
        assert!(
            report.confirmed && !report.undelivered && report.waited < SECOND / 10,
            "{report:?}"
        );
        sim.run_for(SECOND);
        assert!(sim.agree() && caches.iter().all(|cache| cache.get("ann").is_none()));
    }
}

#[test]
fn leaver_that_gets_no_response_repeats_its_announcement() {
    let (mut sim, [a, b]) = servers();
    sim.cut(sim.host(b), sim.host(a), true);
    sim.leave(b);
    sim.run_for(SECOND / 5);
    assert!(sim.is_alive(b));
}

#[test]
fn leave_reports_records_that_a_crashed_member_cannot_confirm() {
    let (mut sim, [a, b]) = servers();
    sim.crash(b);
    sim.run_for(10 * SECOND);
    let report = invalidate_and_leave(&mut sim, a);
    assert!(!report.confirmed && report.undelivered, "{report:?}");
}

#[test]
fn leave_reports_records_of_a_departed_program_that_a_member_cannot_reach() {
    // The member is still live at first, then down, and finally the stream is retired.
    for (pause, is_cut_first) in [(0, true), (7, true), (20, true), (0, false)] {
        let (mut sim, [a, b]) = servers();
        let program = sim.start("program");
        sim.run_for(5 * SECOND);
        let (near, far) = ([a, program].map(|peer| sim.host(peer)), [sim.host(b)]);
        sim.split(&near, &far, is_cut_first);
        assert!(invalidate_and_leave(&mut sim, program).confirmed);
        if !is_cut_first {
            sim.run_for(30 * SECOND);
            sim.split(&near, &far, true);
        }
        sim.run_for(pause * SECOND);
        let mesh = sim.mesh(a);
        assert_eq!(sim.block_on(mesh.leave()).undelivered, is_cut_first, "after {pause} s");
    }
}

#[test]
fn member_that_has_left_is_not_blamed_for_isolation() {
    let (mut sim, [a, b]) = servers();
    sim.leave(a);
    sim.run_for(20 * SECOND);
    assert_eq!(sim.mesh(b).status().shut_out, None);
}

#[test]
fn leave_reports_recently_dropped_writes() {
    for (seconds, expected) in [(1, 1), (40, 0)] {
        let (mut sim, [peer, _]) = servers();
        let users = sim.cache::<u8>(peer, "users");
        drop(sim.block_on(users.begin_write("bob")).unwrap());
        sim.run_for(seconds * SECOND);
        assert_eq!(invalidate_and_leave(&mut sim, peer).writes_in_doubt, expected);
    }
}
