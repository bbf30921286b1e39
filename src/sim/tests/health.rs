//! Health names each lasting refusal of the library in time, and ignores passing ones.

use std::time::Duration;

use futures_util::FutureExt as _;
use weft_test_support::seeds::long_sweep;

use crate::sim::{PeerAt, Sim};
use crate::status::{Finding, Severity};
use crate::{Health, Mesh, MeshBuilder, Raw};

const SECOND: Duration = Duration::from_secs(1);
/// The time within which a finding must appear, and clear after the repair.
const NOTICE: Duration = Duration::from_secs(15);
const NAMES: [&str; 3] = ["a", "b", "c"];

fn member(name: &str) -> MeshBuilder {
    Mesh::builder("shop").name(name).seeds(NAMES.map(|seed| format!("{seed}:7946")))
}

fn fleet(seed: u64, builder: fn(&str) -> MeshBuilder) -> (Sim, [PeerAt; 3], Mesh) {
    let mut sim = Sim::new(seed);
    let peers = NAMES.map(|name| sim.start_mesh(builder(name)));
    sim.run_for(NOTICE);
    let mesh = sim.mesh(peers[0]);
    assert_eq!(mesh.health().findings, []);
    (sim, peers, mesh)
}

fn finding(mesh: &Mesh, code: &str) -> Option<Finding> {
    mesh.health().findings.into_iter().find(|finding| finding.code == code)
}

#[track_caller]
fn assert_names(sim: &mut Sim, mesh: &Mesh, (code, severity): (&str, Severity), remedy: &str) {
    sim.run_for(NOTICE);
    let found =
        finding(mesh, code).filter(|it| it.severity == severity && it.remedy.contains(remedy));
    assert!(found.is_some(), "no {code} in {:?}", mesh.health());
}

#[track_caller]
fn assert_clears(sim: &mut Sim, mesh: &Mesh) {
    sim.run_for(NOTICE);
    assert_eq!(mesh.health().findings, []);
}

#[test]
fn full_replica_is_critical_until_there_is_room() {
    let (mut sim, _, mesh) = fleet(1, member);
    let carts = sim.block_on(mesh.replicated("carts", Raw).limit_bytes(10_000).open()).unwrap();
    assert!(sim.block_on(carts.set("huge", &vec![0_u8; 20_000])).is_err());
    assert_clears(&mut sim, &mesh);
    assert!((0..20_u8).any(|key| sim.block_on(carts.set([key], &vec![0; 1_000])).is_err()));
    assert_names(&mut sim, &mesh, ("replica_full", Severity::Critical), "delete values");
    sim.block_on(carts.delete([0])).unwrap();
    assert_clears(&mut sim, &mesh);
    sim.block_on(carts.set("most", &vec![0; 700])).unwrap();
    assert!(sim.block_on(carts.set("huge", &vec![0; 5_000])).is_err());
    sim.block_on(carts.set("most", &vec![0; 800])).unwrap();
    assert_clears(&mut sim, &mesh);
}

#[test]
fn unfinished_writes_at_their_limit_are_critical() {
    let (mut sim, _, mesh) = fleet(1, member);
    let users = mesh.cache::<u8>("users").unwrap();
    let writes = Vec::from_iter(std::iter::from_fn(|| users.begin_write("ann").try_now().ok()));
    assert_eq!(mesh.health().status, Health::Healthy, "a burst may reach the limit");
    assert_names(&mut sim, &mesh, ("writes_exhausted", Severity::Critical), "finish or cancel");
    writes.into_iter().for_each(crate::Write::cancel);
    assert_clears(&mut sim, &mesh);
}

#[test]
fn waits_for_acknowledgements_at_their_limit_are_reported() {
    let (mut sim, [.., c], mesh) = fleet(1, member);
    sim.pause(c, true);
    let waits = std::iter::repeat_with(|| mesh.invalidate("users", "ann").acked(2).into_future());
    let waits =
        Vec::from_iter(waits.map_while(|mut it| (&mut it).now_or_never().is_none().then_some(it)));
    assert_names(&mut sim, &mesh, ("acks_exhausted", Severity::Warning), "restore the peers");
    drop(waits);
    sim.pause(c, false);
    assert_clears(&mut sim, &mesh);
}

#[test]
fn too_few_members_are_critical() {
    let (mut sim, ..) = fleet(1, member);
    let peer = sim.start_mesh(member("d").min_members(5));
    let mesh = sim.mesh(peer);
    assert_names(&mut sim, &mesh, ("not_ready", Severity::Critical), "check seeds");
    sim.start_mesh(member("e"));
    assert_clears(&mut sim, &mesh);
}

#[test]
fn sustained_loss_is_reported_but_an_outage_is_not() {
    let (mut sim, peers, mesh) = fleet(1, member);
    let meshes = peers.map(|peer| sim.mesh(peer));
    let is_reported = || meshes.iter().any(|mesh| finding(mesh, "packet_loss").is_some());
    for (loss, time, expected) in
        [(1.0, 2, false), (0.0, 3, false), (0.01, 30, false), (0.1, 15, true)]
    {
        sim.links_mut().loss = loss;
        sim.run_for(time * SECOND);
        assert_eq!(is_reported(), expected, "at a loss of {loss}");
    }
    sim.mend();
    assert_clears(&mut sim, &mesh);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn dead_peer_is_reported_after_it_has_left_the_member_list() {
    let (mut sim, [.., c], mesh) = fleet(1, member);
    sim.crash(c);
    sim.run_for(3_800 * SECOND);
    assert!(mesh.members().len() == 2 && mesh.horizon().among_reachable);
    assert_names(&mut sim, &mesh, ("member_down", Severity::Warning), "`weft forget c`");
    assert_eq!(sim.block_on(mesh.forget("c")).unwrap(), 1);
    assert_clears(&mut sim, &mesh);
}

#[test]
fn wrong_clock_of_an_idle_peer_is_reported() {
    let (mut sim, [.., c], mesh) = fleet(1, member);
    let wrong = sim.mesh(c);
    for (skew, is_behind, expected) in [
        (20, true, Some(Severity::Info)),
        (600, true, Some(Severity::Warning)),
        (600, false, Some(Severity::Warning)),
        (1, false, None),
    ] {
        sim.set_calendar_wrong(c, skew * SECOND, is_behind);
        sim.run_for(61 * SECOND);
        let found = finding(&mesh, "clock_skew");
        let found = found.map(|it| (it.severity, it.peer, it.message.contains("behind")));
        assert_eq!(found, expected.map(|it| (it, Some("c".to_owned()), is_behind)));
        assert_eq!(finding(&wrong, "clock_skew").map(|it| it.severity), expected);
    }
}

#[test]
fn reused_name_is_reported_only_if_its_earlier_process_may_run() {
    let (mut sim, [_, b, _], mesh) = fleet(1, member);
    sim.crash(b);
    sim.start_mesh(member("b"));
    assert_clears(&mut sim, &mesh);
    sim.split(&[0, 1, 3], &[2], true);
    sim.run_for(NOTICE);
    sim.start_mesh(member("c"));
    assert_names(&mut sim, &mesh, ("name_reused", Severity::Info), "has stopped");
}

#[cfg(feature = "strong")]
mod strong {
    use super::*;

    fn voter(name: &str) -> MeshBuilder {
        member(name).voters(NAMES).strong_dir("simulated")
    }

    #[test]
    fn missing_voter_is_a_warning_and_a_missing_majority_is_critical() {
        for stop in [Sim::leave, Sim::crash] {
            let (mut sim, [_, b, c], mesh) = fleet(1, voter);
            stop(&mut sim, b);
            assert_names(&mut sim, &mesh, ("voter_missing", Severity::Warning), "start it");
            assert_eq!(mesh.health().status, Health::Degraded);
            stop(&mut sim, c);
            assert_names(&mut sim, &mesh, ("strong_unavailable", Severity::Critical), "b, c");
            sim.start_mesh(voter("b"));
            sim.start_mesh(voter("c"));
            assert_clears(&mut sim, &mesh);
        }
    }

    #[test]
    fn calls_without_voters_are_reported_while_they_continue() {
        let (mut sim, _, mesh) = fleet(1, member);
        for attempt in 0..7 {
            assert!(sim.block_on(mesh.lock("job").acquire()).is_err());
            assert_eq!(finding(&mesh, "requests_refused").is_some(), attempt >= 5);
            sim.run_for(SECOND + SECOND / 10);
        }
        assert_clears(&mut sim, &mesh);
    }

    #[test]
    fn rolling_deployment_is_never_unhealthy() {
        for seed in long_sweep(5..7, 0..8) {
            let (mut sim, mut peers, _) = fleet(seed, voter);
            let open = |sim: &mut Sim, peer| sim.replicated(peer, "carts", 1 << 20);
            let mut replicas = peers.map(|peer| open(&mut sim, peer));
            sim.links_mut().loss = 0.02;
            for index in [0, 1, 2, 2, 0, 1] {
                [Sim::leave, Sim::crash][usize::from(seed % 8 >= 6)](&mut sim, peers[index]);
                let others = [1, 2].map(|step| peers[(index + step) % 3]);
                watch(&mut sim, &others, 4 + 3 * (seed % 3));
                peers[index] = sim.start_mesh(voter(NAMES[index]).min_members(2));
                replicas[index] = open(&mut sim, peers[index]);
                watch(&mut sim, &peers, 4);
                sim.block_on(replicas[index].set("ann", &vec![1])).unwrap();
            }
        }
    }

    fn watch(sim: &mut Sim, peers: &[PeerAt], seconds: u64) {
        for _ in 0..10 * seconds {
            sim.run_for(SECOND / 10);
            for &peer in peers {
                let health = sim.mesh(peer).health();
                assert_ne!(health.status, Health::Unhealthy, "{health:?}");
            }
        }
    }
}
