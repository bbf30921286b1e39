//! `weft doctor` with faults in the network.

use weft_test_support::wait_until;

use super::{GROUP, PORT, agent_on, seeded_mesh, seeded_mesh_with};
use crate::agents::Agent;
use crate::diagnosis::Diagnosis;
use crate::netns::{Direction, Host, Net};
use crate::support::{TIMEOUT, names_in_state, wait_for_agreement};

const FIRST_TO_SECOND: &str = "packets from host-10.77.0.1 do not reach host-10.77.0.2,";

#[test]
#[ignore = "needs root"]
fn doctor_names_the_direction_of_a_block_from_either_end_and_from_a_third_peer() {
    let net = Net::new(3);
    let agents = seeded_mesh(&net);
    net.partition(&[0], &[1], Direction::FirstToSecond);
    let diagnoses = std::thread::scope(|scope| {
        let runs = Vec::from_iter(agents.iter().map(|agent| scope.spawn(|| Diagnosis::of(agent))));
        Vec::from_iter(runs.into_iter().map(|run| run.join().unwrap()))
    });
    for diagnosis in &diagnoses {
        diagnosis.assert_finds("blocked_link", "failed", &[FIRST_TO_SECOND, "10.77.0.2:7946"]);
        assert_eq!(diagnosis.check("blocked_link")["detail"], "1 finding", "{}", diagnosis.0);
        assert_eq!(diagnosis.check("stopped_peer")["status"], "ok", "{}", diagnosis.0);
    }
    let words = ["no acknowledgement from host-10.77.0.1 reached host-10.77.0.2"];
    diagnoses[2].assert_finds("canary", "failed", &words);

    net.partition(&[1], &[0], Direction::FirstToSecond);
    let words = ["no packets pass between host-10.77.0.2 and host-10.77.0.1"];
    Diagnosis::of(&agents[0]).assert_finds("blocked_link", "failed", &words);
}

#[test]
#[ignore = "needs root"]
fn doctor_asks_through_the_only_peer_that_reaches_a_member() {
    let net = Net::new(5);
    let agents = seeded_mesh(&net);
    // As when the link between two hosts fails, and the first host has three peers.
    net.partition(&[0, 1, 2], &[3], Direction::Both);
    let diagnosis = Diagnosis::of(&agents[0]);
    assert_eq!(diagnosis.check("stopped_peer")["status"], "ok", "{}", diagnosis.0);
    diagnosis.assert_finds("blocked_link", "failed", &["no packets pass between host-10.77.0.4"]);
}

#[test]
#[ignore = "needs root"]
fn doctor_names_a_block_that_splits_two_peers() {
    let net = Net::new(2);
    let agents = seeded_mesh(&net);
    net.partition(&[0], &[1], Direction::FirstToSecond);
    wait_until("both peers are declared down", TIMEOUT, || {
        let is_down = |agent: &Agent| names_in_state(agent, "down").is_some_and(|n| n.len() == 1);
        agents.iter().all(is_down)
    });
    let diagnosis = Diagnosis::wait_for(&agents[0], "blocked_link");
    diagnosis.assert_finds("blocked_link", "failed", &[FIRST_TO_SECOND]);
    assert_eq!(diagnosis.check("stopped_peer")["status"], "ok", "{}", diagnosis.0);
    Diagnosis::of(&agents[1]).assert_finds("stopped_peer", "failed", &["cut off"]);

    net.heal();
    wait_for_agreement(&agents);
    wait_until("the fault clears", TIMEOUT, || Diagnosis::of(&agents[0]).faults().is_empty());
}

#[test]
#[ignore = "needs root"]
fn doctor_names_an_unreachable_advertised_address() {
    let net = Net::new(2);
    let seed = Agent::start(agent_on(&net, 0));
    let spec = agent_on(&net, 1).with("--seed", net.hosts()[0].addr(PORT));
    let _wrong = Agent::start(spec.with("--advertise", "10.77.0.99:7946"));
    let diagnosis = Diagnosis::wait_for(&seed, "advertised_address");
    let words = ["host-10.77.0.2", "10.77.0.99:7946", "`advertise`"];
    diagnosis.assert_finds("advertised_address", "failed", &words);
    assert_eq!(diagnosis.faults(), ["advertised_address"], "{}", diagnosis.0);
}

/// Repeats the run until a finding contains `text`. A narrow path affects both directions, and
/// either peer may notice first.
fn wait_for_narrow_path(agent: &Agent, text: &str) -> Diagnosis {
    let mut diagnosis = Diagnosis(serde_json::Value::Null);
    wait_until(&format!("doctor reports {text:?}"), TIMEOUT, || {
        diagnosis = Diagnosis::of(agent);
        diagnosis.check("path_mtu")["findings"].to_string().contains(text)
    });
    diagnosis
}

#[test]
#[ignore = "needs root"]
fn doctor_finds_a_silent_mtu_reduction_in_an_idle_mesh() {
    let net = Net::new(3);
    net.hosts().iter().for_each(Host::disable_gso);
    let agents = seeded_mesh(&net);
    net.set_port_mtu(1, 1_000);
    let words = ["1200 bytes do not reach host-10.77.0.2", "path MTU"];
    let diagnosis = wait_for_narrow_path(&agents[0], words[0]);
    diagnosis.assert_finds("path_mtu", "warning", &words);
}

#[test]
#[ignore = "needs root"]
fn doctor_fails_a_path_too_narrow_for_records() {
    let net = Net::new(2);
    net.hosts().iter().for_each(Host::disable_gso);
    let agents = seeded_mesh(&net);
    net.hosts().iter().for_each(|host| host.drop_longer_than(400));
    let words = ["do not reach host-10.77.0.2"];
    let diagnosis = wait_for_narrow_path(&agents[0], words[0]);
    diagnosis.assert_finds("path_mtu", "failed", &words);
    assert_eq!(diagnosis.faults(), ["path_mtu", "canary"], "{}", diagnosis.0);
}

#[test]
#[ignore = "needs root"]
fn doctor_names_the_peer_that_multicast_does_not_reach() {
    let net = Net::new(3);
    net.hosts()[2].drop_multicast();
    let agents = seeded_mesh_with(&net, |host| agent_on(&net, host).with("--multicast", GROUP));
    let diagnosis = Diagnosis::wait_for(&agents[0], "multicast");
    diagnosis.assert_finds("multicast", "warning", &["host-10.77.0.3 does not confirm"]);
    assert_eq!(diagnosis.check("multicast")["detail"], "1 finding", "{}", diagnosis.0);
}
